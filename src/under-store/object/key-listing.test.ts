import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { testSeed } from "../../testing/seed.ts";
import { underStoreMetrics } from "../metrics.ts";
import { entryOrderKey } from "../under-store.ts";
import { KeyListing } from "./key-listing.ts";

/** Lists `stored` in that order. A name that ends in `/` is a directory, and the objects in `empty` have no content. */
async function list(stored: readonly string[], pageSize: number, empty: readonly string[] = []): Promise<string[]> {
  const metrics = underStoreMetrics(new Metrics());
  const listing = new KeyListing<number>({ uri: "s3://b", logger: silentLogger, metrics });
  const found: string[] = [];
  let continuation: string | undefined;
  do {
    const position = listing.resume(continuation);
    const from = position.from ?? (continuation === undefined ? 0 : stored.length);
    const end = from + pageSize;
    const names = stored.slice(from, end);
    const files = names
      .filter((name) => !name.endsWith("/"))
      .map((objectKey) => ({ objectKey, sizeBytes: empty.includes(objectKey) ? 0 : 1, etag: "e", modifiedMs: 0 }));
    const directories = names.filter((name) => name.endsWith("/"));
    const listed = { files, directories, next: end < stored.length ? end : undefined };
    const hasNames = async (key: string) => stored.includes(`${key}/`);
    const page = await listing.page({ directoryKey: "", prefix: "", limit: pageSize }, listed, position, hasNames);
    assert.ok(page.entries.length <= pageSize);
    found.push(...page.entries.map(entryOrderKey));
    continuation = page.next;
  } while (continuation !== undefined);
  return found;
}

const name = fc.string({ unit: fc.constantFrom(..."a-0"), minLength: 1, maxLength: 3 });
const names = fc.uniqueArray(name, { maxLength: 12 });
const pageSize = fc.integer({ min: 1, max: 5 });
const options = { seed: testSeed(7), numRuns: 500 };

test("a directory outranks an empty object of its name, and no other, wherever a page ends", () =>
  fc.assert(
    fc.property(names, names, names, pageSize, async (files, directories, empty, size) => {
      const expected = [
        ...files.filter((file) => !(empty.includes(file) && directories.includes(file))),
        ...directories.filter((each) => !files.includes(each) || empty.includes(each)).map((each) => `${each}/`),
      ];
      const stored = [...files, ...directories.map((each) => `${each}/`)].sort();
      assert.deepEqual(await list(stored, size, empty), expected.sort());
    }),
    options,
  ));

test("a store that sorts directories without their slash is listed whole and in order", () =>
  fc.assert(
    fc.property(names, names, pageSize, async (all, directories, size) => {
      const stored = all.toSorted().map((each) => (directories.includes(each) ? `${each}/` : each));
      assert.deepEqual(await list(stored, size), stored.toSorted());
    }),
    options,
  ));

test("unsorted pages fail, and one unsorted page is sorted", async () => {
  await assert.rejects(list(["a", "d", "b", "c"], 2), { code: "unsupported", message: /lists "b" after "d"/ });
  assert.deepEqual(await list(["a", "d", "b", "c"], 4), ["a", "b", "c", "d"]);
});
