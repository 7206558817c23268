import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { closeAfter } from "../../io/disk/disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { BlockCache } from "./block-cache.ts";

const blockBytes = MiB / 2;
const descriptor = describeFile(1, MiB, blockBytes);
const [first, second] = [0 as BlockIndex, 1 as BlockIndex];
const bytesOf = (block: BlockIndex): Buffer => alignedBuffer(blockBytes).fill(block + 1);

/** A cache with space for the file, and no more. */
async function opened() {
  const clock = new ManualClock();
  const disk = new FaultyDisk({ disk: new MemoryDisk(), clock });
  const options = { disk, clock, logger: silentLogger, limits: { blockSizeBytesMax: blockBytes } };
  const cache = await BlockCache.open({ ...options, directories: [{ path: "/c", capacityBytes: MiB }] });
  const store = async (block: BlockIndex) =>
    (await cache.scratch.store(bytesOf(block), { ...descriptor, block })) ?? assert.fail("no space");
  const scratchFiles = async () => (await disk.list("/c/versions")).filter((name) => name.startsWith("scratch"));
  return {
    ...{ cache, disk, scratchFiles },
    unpack: async () => [await store(first), await store(second)] as const,
    admit: async () => (await Promise.all([cache.open(descriptor), clock.advance(1)]))[0],
    /** The reserved bytes, the part of them for scratch files, and the number of those. */
    usage: async () => {
      await clock.advance(1);
      return [cache.usage().reservedBytes, cache.directories[0]?.scratchBytes, (await scratchFiles()).length];
    },
  };
}

test("an unpacked file becomes the cached file, which notices damage from the time between", async () => {
  const { cache, disk, unpack, admit, usage, scratchFiles } = await opened();
  const [, block] = await unpack();
  await cache.scratch.offer(descriptor, undefined);
  await closeAfter(await disk.open(`/c/versions/${(await scratchFiles())[0]}`, "write"), (file) =>
    file.write(Uint8Array.of(9), 0),
  );
  const file = await admit();
  assert.deepEqual([file.isComplete, file.isChecked(first), await usage()], [true, false, [MiB, 0, 0]]);
  assert.deepEqual(await block.read(7, 1), Uint8Array.of(2));
  await file.readBlock(second, alignedBuffer(blockBytes));
  await assert.rejects(file.readBlock(first, alignedBuffer(blockBytes)), { code: "corrupt" });
});

for (const fault of ["no offer", "a lost block", "datasync", "rename"] as const) {
  test(`an unpacked file does not enter the cache, and gives up its space (fault: ${fault})`, async () => {
    const { cache, disk, unpack, admit, usage } = await opened();
    if (fault === "datasync" || fault === "rename")
      disk.inject({ operation: fault, effect: { kind: "error", code: "EIO" } });
    const [block] = await unpack();
    if (fault !== "no offer") await cache.scratch.offer(descriptor, undefined);
    if (fault === "a lost block") await block.drop();
    assert.deepEqual([(await admit()).heldBytes, await usage()], [0, [MiB, 0, 0]]);
  });
}

test("blocks borrow a load's space until the cached file has them, or the load ends", async () => {
  const { unpack, admit, usage } = await opened();
  const file = await admit();
  file.protect();
  const [copied, left] = await unpack();
  assert.deepEqual(await usage(), [MiB, 0, 2]);
  await file.commit(first, bytesOf(first), xxh64(bytesOf(first)));
  assert.deepEqual([await usage(), await copied.read(0, 1)], [[MiB, 0, 1], Uint8Array.of(1)]);
  file.unprotect();
  assert.deepEqual(await usage(), [MiB, blockBytes, 1]);
  await left.drop();
  assert.deepEqual(await usage(), [blockBytes, 0, 0]);
});
