import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { BlockCache } from "./block-cache.ts";

/** A full cache with one pinned file. The deletion of the last other file hangs until `resume`. */
async function fullCache(otherCount: number) {
  const clock = new ManualClock();
  const disk = new FaultyDisk({ disk: new MemoryDisk(), clock });
  const block = alignedBuffer(2 ** 17);
  const sizeBytes = 2 * block.length;
  const directories = [{ path: "/c", capacityBytes: (1 + otherCount) * sizeBytes }];
  const cache = await BlockCache.open({ disk, clock, logger: silentLogger, directories });
  const load = async (inode: number) => {
    const file = await cache.open(describeFile(inode, sizeBytes, block.length));
    for (const index of [0, 1]) await file.commit(index as BlockIndex, block, xxh64(block));
    await file.flush();
    return file;
  };
  (await load(1)).setPinned(true);
  const others = [];
  for (let i = 0; i < otherCount; i++) others.push(await load(2 + i));
  const victim = others.at(-1) ?? assert.fail();
  const { promise: until, resolve: resume } = Promise.withResolvers<void>();
  disk.inject({ operation: "unlink", path: victim.dataPath, effect: { kind: "hang", until } });
  return { cache, clock, load, others, victim, resume, sizeBytes };
}

test("the space of files that are being freed is not reported as unevictable", async () => {
  const { cache, clock, others, resume, sizeBytes } = await fullCache(2);
  const freed = cache.free(others.map(({ id }) => id));
  await clock.advance(1);
  assert.deepEqual([cache.usage().reservedBytes, cache.keptBytes()], [2 * sizeBytes, sizeBytes]);
  resume();
  await freed;
  assert.equal(cache.keptBytes(), sizeBytes);
  await cache.close();
});

test("the space of a file that is being evicted is not reported as unevictable", async () => {
  const { cache, clock, load, victim, resume, sizeBytes } = await fullCache(1);
  const next = load(3);
  await clock.advance(1);
  const during = [cache.get(victim.id), cache.usage().reservedBytes, cache.keptBytes()];
  assert.deepEqual(during, [undefined, 2 * sizeBytes, sizeBytes]);
  resume();
  await next;
  assert.equal(cache.keptBytes(), sizeBytes);
  await cache.close();
});
