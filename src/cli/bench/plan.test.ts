import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { GiB, MiB } from "../../base/units.ts";
import { testSeed } from "../../testing/seed.ts";
import { loadProblems, rangeBytes, ringLinks, shareRanges, sum } from "./plan.ts";

test("links form a ring in each region, and only those between priced zones are capped and charged", () => {
  const places = ["aws/r1/a/1", "aws/r1/a/2", "aws/r1/b/3", "aws/r2/a/4"];
  const workers = places.map((place, i) => ({
    id: `w${i + 1}` as WorkerId,
    place: place as Place,
    zoneDollarsPerGb: 0.02,
  }));
  assert.deepEqual(ringLinks(workers, { durationMs: 1000, bytesMax: 1e9 }), [
    { from: "w3", to: "w1", bytesMax: 1e9, dollars: 0.02 },
    { from: "w1", to: "w2", bytesMax: 50e9, dollars: 0 },
    { from: "w2", to: "w3", bytesMax: 1e9, dollars: 0.02 },
  ]);
});

test("origin ranges stay within their files and the byte limit, and never overlap", async () => {
  const size = fc.integer({ min: 1, max: 2 * GiB - 1 });
  await fc.assert(
    fc.property(fc.array(size, { maxLength: 8 }), fc.integer({ min: 1, max: 9 }), size, (sizes, count, half) => {
      const files = sizes.map((sizeBytes, i) => ({ id: `${i}-1` as FileVersionId, sizeBytes }));
      const ranges = shareRanges(files, Array.from({ length: count }), 2 * half).flatMap((share) => share.ranges);
      assert.equal(rangeBytes(ranges), Math.min(2 * half, sum(sizes)));
      for (const { id, sizeBytes } of files) {
        let end = 0;
        for (const range of ranges.filter((each) => each.id === id)) {
          assert.equal(range.position, end);
          end += range.length;
        }
        assert.ok(end <= sizeBytes);
      }
    }),
    { seed: testSeed(34) },
  );
});

test("one worker reads the origin for every 512 MiB, while there are workers", () => {
  const files = [{ id: "1-1" as FileVersionId, sizeBytes: 8 * GiB }];
  const readers = (mebibytes: number): number => shareRanges(files, ["a", "b", "c"], mebibytes * MiB).length;
  assert.deepEqual([1, 512, 1024, 1536, 4096].map(readers), [1, 1, 2, 3, 3]);
});

test("a load is refused if it does not fit into the unused space of a single worker", async () => {
  const client = { planLoad: async () => ({ cachedBytes: 0 }) };
  const load = { path: "/m/a", bytes: 100, workers: ["w1", "w2", "w3"], problems: [] };
  const problems = async (...free: number[]): Promise<string> => {
    const workers = free.map((freeBytes, i) => ({ id: `w${i + 1}` as WorkerId, freeBytes }));
    return (await loadProblems(client as never, load as never, workers, new AbortController().signal)).join();
  };
  assert.equal(await problems(100, 100, 100), "");
  assert.match(await problems(100, 99, 100), /^worker w2 has 99 B unused/);
});
