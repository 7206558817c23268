import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { silentLogger } from "../../io/logger.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { StreamPrefetcher, streamLimits } from "./stream-prefetcher.ts";

const blocks = 400;
const windowBlocks = streamLimits.aheadBytesMax / (4 * MiB);
const shards = ["09", "10"].map((number, i) => ({
  ...describeFile(i + 1, blocks * 4 * MiB, 4 * MiB),
  path: `/m/model-000${number}-of-00010.safetensors` as Path,
}));

/** Blocks are numbered across both shards. */
function prefetcher() {
  const clock = new ManualClock();
  const fetched: number[] = [];
  const runLengths: number[] = [];
  const streamed = new Map<number, number>();
  const streams = new StreamPrefetcher({
    clock,
    logger: silentLogger,
    limits: streamLimits,
    fetch: async (file, runs) => {
      fetched.push(...runs.flat().map((block) => block + blocks * shards.indexOf(file)));
      runLengths.push(...runs.map(({ length }) => length));
    },
    onStream: (file, bytes) => void streamed.set(shards.indexOf(file), bytes / (4 * MiB)),
  });
  streams.describe = async (path) => shards.find((shard) => shard.path === path) ?? assert.fail(path);
  const read = async (from: number, count: number, takesMs = 1): Promise<void> => {
    const [shard, first] = [shards[Math.floor(from / blocks)] ?? assert.fail(), from % blocks];
    streams.begin({ isFull: false, isPassThrough: false }, shard, first, first + count)?.reach(first + count);
    await clock.advance(takesMs);
  };
  return { fetched, runLengths, streamed, read };
}

test("the window stays ahead of parallel ranges, also into the next shard, and fetches no block twice", async () => {
  const { fetched, read } = prefetcher();
  const random = new Random(1);
  for (let at = 0; at < 2 * blocks; at += 16) {
    for (const part of random.shuffle([0, 2, 4, 6, 8, 10, 12, 14])) await read(at + part, 2);
    const end = at + 16;
    const windowEnd = Math.min(2 * blocks, end + Math.min(windowBlocks, end));
    const shortBy = windowEnd - (Math.max(...fetched) + 1);
    assert.ok(shortBy >= 0 && shortBy <= 2 + end / 10 && shortBy <= 12, `${shortBy} blocks short at ${end}`);
  }
  assert.equal(new Set(fetched).size, fetched.length);
});

test("headers, a rank's tensors and one long range cause no prefetch", async () => {
  const { fetched, read } = prefetcher();
  for (let i = 0; i < 100; i++) await read(0, 1);
  for (let at = 0; at < blocks; at += 40) await read(at, 10);
  await read(blocks, 100);
  assert.deepEqual(fetched, []);
});

test("a download of one shard fetches only a window of the next", async () => {
  const { fetched, read } = prefetcher();
  await read(0, blocks);
  assert.deepEqual([fetched[0], fetched.length], [blocks, windowBlocks]);
});

test("a slow stream gets a small window", async () => {
  const { fetched, read } = prefetcher();
  for (let at = 0; at < 100; at++) await read(at, 1, streamLimits.aheadMs / 4);
  assert.equal(Math.max(...fetched) + 1, 104);
});

test("a fast stream is fetched in runs, although it asks for two blocks at a time", async () => {
  const { runLengths, read } = prefetcher();
  for (let at = 0; at < 200; at += 2) await read(at, 2);
  assert.deepEqual(new Set(runLengths.slice(-8)), new Set([windowBlocks / streamLimits.runsAtOnce]));
});

test("a stream counts for its next shard, but not if the reader takes only that shard's header", async () => {
  const { streamed, read } = prefetcher();
  for (let at = 0; at < blocks + 4; at++) await read(at, 1);
  assert.equal(streamed.has(1), false);
  await read(blocks + 4, 12);
  assert.equal(streamed.get(1), blocks + 16);
});
