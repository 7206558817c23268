import assert from "node:assert/strict";
import { test } from "node:test";
import { compareCodePoints } from "../../base/compare.ts";
import { Random } from "../../base/random.ts";
import { testSeed } from "../../testing/seed.ts";
import type { ListEntry } from "../under-store.ts";
import { TreeListing } from "./tree-listing.ts";

const listed = (objectKey: string) => ({ objectKey, sizeBytes: 1, etag: "e", modifiedMs: 0 });
const textOf = (entry: ListEntry): string => (entry.kind === "file" ? entry.info.key : `${entry.key}/`);

test("each directory is returned once and whole, wherever the pages end and wherever the store sorts the slash", () => {
  const random = new Random(testSeed());
  for (let round = 0; round < 200; round++) {
    const drawKey = () =>
      Array.from({ length: random.between(1, 4) }, () => random.pick(["a", "a-b", "a0", "é"])).join("/");
    const keys = [...new Set(Array.from({ length: random.between(0, 30) }, drawKey))].sort(compareCodePoints);
    const expected = new Map([["", new Set<string>()]]);
    for (const names of keys.map((key) => key.split("/"))) {
      for (let depth = 0; depth < names.length; depth++) {
        const directory = names.slice(0, depth).join("/");
        const entry = names.slice(0, depth + 1).join("/") + (depth + 1 < names.length ? "/" : "");
        expected.set(directory, (expected.get(directory) ?? new Set<string>()).add(entry));
      }
    }
    const prefix = random.pick(["", "mount/"]);
    const listing = new TreeListing(prefix, prefix);
    const found = [];
    const slash = random.pick(["/", "\0"]);
    keys.sort((a, b) => compareCodePoints(a.replaceAll("/", slash), b.replaceAll("/", slash)));
    for (const rest = keys.map((key) => listed(prefix + key)); ;) {
      const page = rest.splice(0, random.between(0, 5));
      found.push(...(listing.page(page, rest.length === 0) ?? assert.fail("the keys are sorted")));
      if (rest.length === 0) break;
    }
    assert.deepEqual(
      found.map(({ key, entries }) => `${key}: ${entries.map(textOf).join()}`).sort(),
      [...expected].map(([key, entries]) => `${key}: ${[...entries].join()}`).sort(),
    );
  }
});

test("a store that does not sort its keys has no recursive listing", () => {
  // In the second, each pair is in one of the two orders.
  for (const other of ["b/1", "a-b/1"])
    assert.equal(new TreeListing("", "").page(["a/1", other, "a/2"].map(listed), true), undefined);
});
