import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId, InodeId, MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { loadPriority } from "../../base/urgency.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { polling } from "../../testing/until.ts";
import { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { BackgroundScrub, scrubPriority } from "./background-scrub.ts";
import { DamageLog } from "./damage-log.ts";

const clock = new NodeClock();
const blockBytes = 8192;
const blocks = 4;

function describe(inode: number): FileDescriptor {
  return {
    id: `${inode}-1` as FileVersionId,
    inodeId: inode as InodeId,
    contentVersion: 1,
    path: `/m/${inode}` as Path,
    sizeBytes: blocks * blockBytes,
    blockSizeBytes: blockBytes,
    mountId: 1 as MountId,
    key: String(inode),
    etag: '"e"',
    modifiedMs: 5,
    pinned: false,
  };
}

function openCache(disk: MemoryDisk): Promise<BlockCache> {
  return BlockCache.open({
    disk,
    clock,
    logger: silentLogger,
    directories: [{ path: "/c", capacityBytes: 2 ** 30 }],
    limits: { blockSizeBytesMax: blockBytes, markDelayMs: 5, markBlocks: 4 },
  });
}

async function commit(file: CachedFile, block: BlockIndex): Promise<void> {
  const buffer = alignedBuffer(blockBytes);
  buffer.fill(file.descriptor.inodeId * 16 + block);
  await file.commit(block, buffer, xxh64(buffer));
}

/** A cache filled by an earlier run, in which one byte of file 2 has been flipped since. */
async function damagedCache(): Promise<BlockCache> {
  const disk = new MemoryDisk();
  await disk.makeDirectory("/c");
  const before = await openCache(disk);
  for (const inode of [1, 2, 3]) {
    const file = await before.open(describe(inode));
    for (let block = 0 as BlockIndex; block < blocks; block++) await commit(file, block);
    await file.flush();
  }
  await before.close();
  const data = await disk.open("/c/versions/2-1.data", "write");
  await data.write(Buffer.from([255]), blockBytes + 77);
  await data.datasync();
  await data.close();
  return openCache(disk);
}

const limits = { bytesPerSecond: 1e9, firstAfterMs: 0, againAfterMs: 3_600_000, checkMs: 5 };
const buffers = { take: async () => alignedBuffer(blockBytes), give: () => {} };
const until = polling({ timeoutMs: 60_000, intervalMs: 5 });

test("damage between two runs is found, never served, fetched again at the lowest priority, and reported", async () => {
  const cache = await damagedCache();
  const damage = new DamageLog();
  const dropped: string[] = [];
  cache.listen({
    onDamaged: (file, block) => damage.note(file, block),
    onChange: (file, change) => {
      if (!("gone" in change) && change.removed !== undefined) dropped.push(`${file.id}/${change.removed}`);
    },
  });
  const asked: unknown[] = [];
  const fetcher = {
    activeFills: 0,
    start: (file: CachedFile, block: BlockIndex, { priority }: { priority: number }) => {
      asked.push([file.id, block, priority]);
      return { stored: commit(file, block) };
    },
  };
  const scrub = new BackgroundScrub({ cache, buffers, fetcher: fetcher as never, clock, logger: silentLogger, limits });
  await until(() => scrub.roundCount > 0);
  await scrub.close();
  assert.deepEqual(dropped, ["2-1/1"]);
  assert.deepEqual(asked, [["2-1", 1, scrubPriority]]);
  assert.ok(scrubPriority > loadPriority(0));
  assert.equal(scrub.scrubbedBytes, 3 * blocks * blockBytes);
  assert.equal(cache.get("2-1" as FileVersionId)?.isFull, true);
  assert.match(damage.problems().join(), /^\/c: 1 damaged block since the start, the last of \/m\/2 \(block 1\)/);
  await cache.close();
});

test("the scrub reads nothing during transfers, and no newly filled block before it is due", async () => {
  const cache = await damagedCache();
  const fetcher = { activeFills: 1, start: () => ({ stored: Promise.resolve() }) };
  const scrub = new BackgroundScrub({ cache, buffers, fetcher: fetcher as never, clock, logger: silentLogger, limits });
  const added = await cache.open(describe(4));
  for (let block = 0 as BlockIndex; block < blocks; block++) await commit(added, block);
  await clock.sleep(50);
  assert.equal(scrub.scrubbedBytes, 0);
  fetcher.activeFills = 0;
  await until(() => scrub.roundCount > 0);
  assert.equal(scrub.scrubbedBytes, 3 * blocks * blockBytes, "of the three old files");
  await scrub.close();
  await cache.close();
});

test("one pass over the files finds all that are due", async () => {
  const cache = await damagedCache();
  let lists = 0;
  const counted = {
    get: (id: FileVersionId) => cache.get(id),
    list: () => {
      lists++;
      return cache.list();
    },
  };
  const fetcher = { activeFills: 0, start: (file: CachedFile, block: BlockIndex) => ({ stored: commit(file, block) }) };
  const scrub = new BackgroundScrub({
    ...{ cache: counted, buffers, fetcher: fetcher as never, clock, logger: silentLogger },
    limits: { ...limits, checkMs: 10_000 },
  });
  await until(() => scrub.roundCount > 0);
  await scrub.close();
  assert.equal(scrub.scrubbedBytes, 3 * blocks * blockBytes);
  assert.equal(lists, 3, "at the start, when all were due, and when none was");
  await cache.close();
});
