/** Caches on disks that others write to, too, in memory. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { loadConfig } from "../../base/config-loader.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId, InodeId, MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { KiB, MiB } from "../../base/units.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { recordingLogger } from "../../testing/rpc-test-service.ts";
import { BlockCache } from "./block-cache.ts";
import { divideSpace, SharedSpace } from "./shared-space.ts";

const blockBytes = 64 * KiB;
/** A tenth of it stays free. */
const diskBytes = 10 * MiB;

class Machine {
  readonly clock = new ManualClock();
  readonly disk = new MemoryDisk({ capacityBytes: diskBytes });
  sharedSpace = new SharedSpace(this.disk);
  readonly log = recordingLogger();
  #inode = 0;

  async cache(name: string, capacityBytes?: number): Promise<BlockCache> {
    await this.disk.makeDirectory(`/${name}`);
    const { clock, disk, sharedSpace } = this;
    const limits = { blockSizeBytesMax: blockBytes };
    return BlockCache.open({
      clock,
      disk,
      sharedSpace,
      logger: { ...this.log.logger, child: () => this.log.logger },
      limits,
      directories: [{ path: `/${name}`, capacityBytes }],
    });
  }

  /** A whole file in the cache, read later than all before it. */
  async fill(cache: BlockCache, sizeBytes: number): Promise<FileVersionId> {
    const inode = ++this.#inode;
    const file = await cache.open({
      ...{
        id: `${inode}-1` as FileVersionId,
        inodeId: inode as InodeId,
        contentVersion: 1,
        path: `/m/${inode}` as Path,
      },
      ...{
        sizeBytes,
        blockSizeBytes: blockBytes,
        mountId: 1 as MountId,
        key: "k",
        etag: "e",
        modifiedMs: 1,
        pinned: false,
      },
    } satisfies FileDescriptor);
    const buffer = alignedBuffer(blockBytes);
    for (let block = 0; block < file.blockCount; block++) await file.commit(block as BlockIndex, buffer, xxh64(buffer));
    await file.flush();
    await this.clock.advance(1);
    return file.id;
  }

  async write(path: string, sizeBytes: number): Promise<void> {
    const file = await this.disk.open(path, "open-or-create");
    await file.write(Buffer.alloc(sizeBytes), 0);
    await file.close();
  }
}

function held(cache: BlockCache): string[] {
  return [...cache.list()].map(({ id }) => id);
}

test("space is divided: configured capacities first, the rest evenly", () => {
  assert.deepEqual(divideSpace(100, [undefined]), [100]);
  assert.deepEqual(divideSpace(100, [undefined, undefined]), [50, 50]);
  assert.deepEqual(divideSpace(100, [60, undefined, undefined]), [60, 20, 20]);
  assert.deepEqual(divideSpace(100, [200]), [100]);
  assert.deepEqual(divideSpace(100, [200, 30, undefined]), [70, 30, 0]);
  assert.deepEqual(divideSpace(0, [undefined, 5]), [0, 0]);
});

test("worker.reserve keeps a share or a size of the disk free, also beside a configured capacity", async () => {
  for (const [text, givenBytes, capacityBytes] of [
    ["30%", undefined, 5 * MiB],
    ["30 %", 9 * MiB, 5 * MiB],
    ["4MiB", undefined, 4 * MiB],
  ] as const) {
    const machine = new Machine();
    const { config } = loadConfig({ flags: { "worker.reserve": text } });
    machine.sharedSpace = new SharedSpace(machine.disk, config["worker.reserve"]);
    await machine.write("/others", 2 * MiB);
    const found = (await machine.cache("a", givenBytes)).usage().capacityBytes;
    assert.ok(found <= capacityBytes && found > capacityBytes - 100 * KiB, `${text}: ${found}`);
  }
  assert.throws(() => loadConfig({ flags: { "worker.reserve": "120%" } }), /a percentage below 100/);
});

test("caches on one disk together reserve no more than it has, and find their files after a restart", async () => {
  const machine = new Machine();
  await machine.write("/others", 2 * MiB);
  let caches = [await machine.cache("a"), await machine.cache("b")];
  const sum = (): number => caches.reduce((bytes, cache) => bytes + cache.usage().capacityBytes, 0);
  assert.ok(sum() <= 7 * MiB && sum() > 6.9 * MiB, String(sum()));
  for (const cache of caches) {
    assert.ok(cache.usage().capacityBytes < 3.6 * MiB);
    for (let n = 0; n < 3; n++) await machine.fill(cache, MiB);
  }
  for (const cache of caches) await cache.close();
  caches = [await machine.cache("a"), await machine.cache("b")];
  assert.ok(sum() <= 7 * MiB && sum() > 6.8 * MiB, String(sum()));
  assert.deepEqual(
    caches.map((cache) => held(cache).length),
    [3, 3],
  );
  for (const cache of caches) await cache.close();
});

test("when other programs fill the disk, the cache evicts the least recently read files, down to the reserve and no further", async () => {
  const machine = new Machine();
  const cache = await machine.cache("a");
  const files = [];
  for (let n = 0; n < 8; n++) files.push(await machine.fill(cache, MiB));
  await machine.clock.advance(60_000);
  assert.deepEqual(held(cache), files);
  await machine.write("/others", 1.5 * MiB);
  await machine.clock.advance(60_000);
  assert.deepEqual(held(cache), files.slice(1));
  assert.ok((await machine.disk.space("/")).freeBytes >= MiB);
  assert.ok(cache.usage().capacityBytes < 7.6 * MiB);
  await machine.disk.unlink("/others");
  await machine.clock.advance(60_000);
  assert.ok(cache.usage().capacityBytes > 8.9 * MiB);
  await cache.close();
});

test("a file system that reports freed space late does not empty the cache", async () => {
  const machine = new Machine();
  const cache = await machine.cache("a");
  const files = [];
  for (let n = 0; n < 8; n++) files.push(await machine.fill(cache, MiB));
  await machine.write("/others", 1.5 * MiB);
  // A removed file keeps its space for a while under another name.
  const unlink = machine.disk.unlink.bind(machine.disk);
  const late: string[] = [];
  machine.disk.unlink = async (path) => {
    late.push(`${path}.late`);
    await machine.disk.rename(path, `${path}.late`);
  };
  await machine.clock.advance(25_000);
  machine.disk.unlink = unlink;
  for (const path of late) await machine.disk.unlink(path);
  await machine.clock.advance(60_000);
  assert.deepEqual(held(cache), files.slice(1));
  await cache.close();
});

test("a lowered capacity applies from the start, and one that does not fit is reported", async () => {
  const machine = new Machine();
  const before = await machine.cache("a", 8 * MiB);
  for (let n = 0; n < 6; n++) await machine.fill(before, MiB);
  await before.close();
  const lowered = await machine.cache("a", 2.5 * MiB);
  assert.equal(lowered.usage().files, 2);
  assert.equal(lowered.usage().capacityBytes, 2.5 * MiB);
  assert.deepEqual(lowered.problems(), []);
  await lowered.close();
  const raised = await machine.cache("a", 100 * MiB);
  assert.ok(raised.usage().capacityBytes <= 9 * MiB);
  assert.match(raised.problems().join(), /has room for [89].* MiB of a capacity of 100 MiB/);
  await raised.close();
});

test("a disk with less free space than the reserve is logged once each time, with the setting to change", async () => {
  const machine = new Machine();
  await machine.write("/others", 9.5 * MiB);
  const cache = await machine.cache("a");
  await machine.clock.advance(60_000);
  assert.equal(machine.log.lines.length, 1);
  assert.match(machine.log.lines.join(), /has room for 0 B.*worker\.reserve/);
  await machine.disk.unlink("/others");
  await machine.clock.advance(60_000);
  assert.deepEqual([cache.problems(), machine.log.lines.length], [[], 1]);
  await machine.write("/others", 9.5 * MiB);
  await machine.clock.advance(60_000);
  assert.equal(machine.log.lines.length, 2);
  await cache.close();
});

test("a disk that fills up between two checks makes the cache evict, and fills continue", async () => {
  const machine = new Machine();
  const cache = await machine.cache("a");
  const files = [];
  for (let n = 0; n < 6; n++) files.push(await machine.fill(cache, MiB));
  const { freeBytes } = await machine.disk.space("/");
  await machine.write("/others", Math.floor(freeBytes / 4096) * 4096);
  await assert.rejects(machine.fill(cache, MiB), { code: "no-space" });
  await machine.clock.advance(1000);
  const last = await machine.fill(cache, MiB / 2);
  assert.ok(held(cache).includes(last));
  assert.ok(!held(cache).includes(files[0] as string));
  assert.ok(held(cache).length > 3);
  await cache.close();
});

test("on a file system that reports no size, the configured capacity applies", async (t) => {
  const machine = new Machine();
  t.mock.method(machine.disk, "space", async () => ({ freeBytes: 0, totalBytes: 0 }));
  const cache = await machine.cache("a", 2 * MiB);
  const [first, second] = [await machine.fill(cache, 2 * MiB), await machine.fill(cache, MiB)];
  assert.deepEqual([cache.get(first), cache.get(second)?.isComplete], [undefined, true]);
  await cache.close();
});
