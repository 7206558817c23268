import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import type { DiskFile } from "../../io/disk/disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { BlockCache } from "./block-cache.ts";

const blockBytes = 128 * 1024;

/** A disk that hangs would hold up the whole worker at such a call: its readers, its peers, its heartbeats. */
function waitsForNone(file: DiskFile, hasPacks: boolean): DiskFile {
  return new Proxy(file, {
    get: (_, name) => {
      if (name === "punch" && !hasPacks) return () => false;
      if (name === "writeSync" || name === "readSync")
        assert.fail(`${file.path}: the worker's own thread waits for it`);
      const value: unknown = Reflect.get(file, name);
      return typeof value === "function" ? (value.bind(file) as unknown) : value;
    },
  });
}

for (const hasPacks of [true, false]) {
  test(`no file is written or read on the worker's main thread, ${hasPacks ? "with" : "without"} packs`, async () => {
    const disk = new MemoryDisk();
    const open = disk.open.bind(disk);
    disk.open = async (...given) => waitsForNone(await open(...given), hasPacks);
    const directories = [{ path: "/c", capacityBytes: 2 ** 40 }];
    const openCache = (): Promise<BlockCache> =>
      BlockCache.open({ disk, clock: new NodeClock(), logger: silentLogger, directories });
    const cache = await openCache();
    for (const [inode, sizeBytes] of [900, 0, 60_000, 3 * blockBytes + 5].entries()) {
      const file = await cache.open(describeFile(inode + 1, sizeBytes, blockBytes));
      for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
        const buffer = alignedBuffer(blockBytes);
        buffer.set(new Random(inode).bytes(file.blockLength(block)));
        await file.commit(block, buffer, xxh64(buffer.subarray(0, file.blockLength(block))));
      }
      file.setPinned(true);
      await file.flush();
      file.setPinned(false);
    }
    await cache.close();
    const again = await openCache();
    assert.equal(again.usage().files, 4);
    for (const file of again.list()) {
      for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
        await file.readBlock(block, alignedBuffer(blockBytes));
      }
    }
    await again.free([1, 2, 3, 4].map((inode) => `${inode}-1` as FileVersionId));
    assert.equal(again.usage().files, 0);
    await again.close();
  });
}
