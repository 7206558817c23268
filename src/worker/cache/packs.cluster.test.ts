import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { askNobody, RecordingLogger } from "../../testing/fixtures/workers.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { testSeed } from "../../testing/seed.ts";
import { BlockCache } from "./block-cache.ts";
import type { CachedFile } from "./cached-file.ts";

const seed = testSeed(5);
const clock = new PausingClock();
const only = 0 as BlockIndex;
const packPath = "/c/packs/1.pack";

function describe(inode: number, sizeBytes = 1 + ((inode * 977) % 20_000)): FileDescriptor {
  return describeFile(inode, sizeBytes, MiB);
}

function content({ inodeId, sizeBytes }: FileDescriptor): Uint8Array {
  return new Random(inodeId).bytes(sizeBytes);
}

async function add(cache: BlockCache, inodes: readonly number[]): Promise<readonly CachedFile[]> {
  const files = await Promise.all(inodes.map((inode) => cache.open(describe(inode))));
  await Promise.all(
    files.map((file) => {
      const bytes = content(file.descriptor);
      return file.commit(only, bytes, xxh64(bytes));
    }),
  );
  return files;
}

async function open(disk: Disk, logger = new RecordingLogger()): Promise<BlockCache> {
  return BlockCache.open({ disk, clock, logger, directories: [{ path: "/c", capacityBytes: 2 ** 40 }] });
}

/** Checks that every file that the cache reports has the right bytes. */
async function assertRight(cache: BlockCache): Promise<Set<string>> {
  const ids = new Set<string>();
  for (const file of cache.list()) {
    if (!file.has(only)) continue;
    const bytes = await file.readBlock(only, Buffer.alloc(MiB));
    assert.ok(Buffer.from(bytes).equals(content(file.descriptor)), `${file.id} is wrong`);
    ids.add(file.id);
  }
  return ids;
}

function range(from: number, to: number): number[] {
  return Array.from({ length: to - from }, (_, i) => from + i);
}

async function newDisk(): Promise<MemoryDisk> {
  const disk = new MemoryDisk();
  await disk.makeDirectory("/c");
  await disk.syncDirectory("/");
  return disk;
}

async function change(disk: Disk, path: string, position: number): Promise<void> {
  const file = await disk.open(path, "write");
  const byte = Buffer.alloc(1);
  await file.read(byte, position);
  byte[0] = (byte[0] as number) ^ 4;
  await file.write(byte, position);
  await file.datasync();
  await file.close();
}

test("many small files share one file on disk, are complete at once, and survive a restart", async () => {
  const disk = await newDisk();
  const first = await open(disk);
  const files = await add(first, range(1, 300));
  assert.ok(files.every(({ isComplete }) => isComplete));
  assert.deepEqual(await disk.list("/c/packs"), ["1.pack"]);
  assert.deepEqual(await disk.list("/c/versions"), []);
  const [pinned = assert.fail(), verified = assert.fail(), stale = assert.fail()] = files;
  pinned.setPinned(true);
  await verified.setDigestVerified();
  stale.setStale(true);
  await pinned.flush();
  await first.close();
  const second = await open(disk);
  assert.equal((await assertRight(second)).size, 299);
  const state = [...second.list()].map((file) => [file.id, file.isPinned, file.digestVerified, file.isStale]);
  assert.deepEqual(
    state.filter((flags) => flags.includes(true)),
    [
      [pinned.id, true, false, false],
      [verified.id, false, true, false],
      [stale.id, false, false, true],
    ],
  );
  await second.close();
});

test(`after a power failure every stored small file exists, and none is corrupt (seed ${seed})`, async () => {
  const random = new Random(seed);
  for (let round = 0; round < 40; round++) {
    const disk = await newDisk();
    const stored = new Set<string>();
    let next = 1;
    let cache = await open(disk);
    for (let life = 0; life < 3; life++) {
      for (let step = random.between(0, 4); step > 0; step--) {
        const count = random.between(1, 20);
        for (const { id } of await add(cache, range(next, next + count))) stored.add(id);
        next += count;
        const gone = [...stored].filter(() => random.chance(0.3)) as FileVersionId[];
        for (const id of gone) stored.delete(id);
        await cache.free(gone);
        if (random.chance(0.5)) await clock.nextTurn();
      }
      // Some are just being written.
      const writing = add(cache, range(next, next + random.between(0, 9))).catch(() => {});
      next += 10;
      for (let turns = random.between(0, 12); turns > 0; turns--) await Promise.resolve();
      disk.crash({ random });
      await writing;
      const logger = new RecordingLogger();
      const recovered = await open(disk, logger);
      const ids = await assertRight(recovered);
      for (const id of stored) assert.ok(ids.has(id), `round ${round}: ${id} is lost: ${logger.lines.join("\n")}`);
      assert.ok(!logger.lines.some((line) => line.includes("damaged")));
      await cache.close().catch(() => {});
      cache = recovered;
      for (const id of ids) stored.add(id);
    }
    await cache.close();
  }
});

test("each removed file frees its space, and a pack is deleted with its last file", async () => {
  const disk = await newDisk();
  const cache = await open(disk);
  const files = await add(cache, range(1, 100));
  const full = disk.usedBytes;
  await cache.free(files.slice(0, 50).map(({ id }) => id));
  await clock.sleep(5);
  assert.ok(disk.usedBytes < full * 0.6, `${disk.usedBytes} of ${full}`);
  assert.equal((await assertRight(cache)).size, 49);
  await cache.free(files.map(({ id }) => id));
  await cache.close();
  assert.deepEqual(await disk.list("/c/packs"), []);
});

test("a reader of a file that is being removed gets its bytes or none, never others", async () => {
  const disk = new FaultyDisk({ disk: await newDisk(), clock });
  const first = await open(disk);
  const [file = assert.fail()] = await add(first, [1, 2]);
  await first.close();
  const cache = await open(disk);
  const held = cache.get(file.id) ?? assert.fail();
  const until = Promise.withResolvers<void>();
  disk.inject({ operation: "read", path: ".pack", times: 1, effect: { kind: "hang", until: until.promise } });
  const bytes = Buffer.alloc(file.descriptor.sizeBytes);
  const reading = held.readAt(bytes, 0);
  await cache.free([file.id]);
  await clock.sleep(5);
  until.resolve();
  assert.equal(await reading, bytes.length);
  assert.ok(bytes.equals(content(file.descriptor)));
  assert.equal(await held.readAt(bytes, 0), 0);
  assert.deepEqual(await disk.list("/c/versions"), []);
  await cache.close();
});

test("a corrupt byte loses only its file, a damaged table only its group, and neither is served", async () => {
  const disk = await newDisk();
  const first = await open(disk);
  await add(first, [1, 2, 3]);
  await add(first, [4, 5]);
  await add(first, [6]);
  await first.close();
  // The first file begins at the second page.
  await change(disk, packPath, 4096);
  const rotten = await open(disk);
  await assert.rejects(rotten.get("1-1" as FileVersionId)?.readBlock(only, Buffer.alloc(MiB)) ?? assert.fail());
  assert.deepEqual([...(await assertRight(rotten))].sort(), ["2-1", "3-1", "4-1", "5-1", "6-1"]);
  await add(rotten, [1]);
  assert.equal((await assertRight(rotten)).size, 6);
  await rotten.close();
  await change(disk, packPath, 100);
  const torn = await open(disk);
  assert.deepEqual([...(await assertRight(torn))], ["1-1"]);
  await torn.close();
});

test("a pack of another release is left alone, and files of another cluster are dropped", async () => {
  const disk = await newDisk();
  const first = await open(disk);
  await first.bindCluster("one", askNobody);
  await add(first, [1, 2]);
  await first.close();
  const pack = await disk.open(packPath, "write");
  await pack.write(Buffer.from("HPBLKPK2"), 0);
  const logger = new RecordingLogger();
  const second = await open(disk, logger);
  assert.equal(second.usage().files, 0);
  assert.ok(logger.lines.some((line) => /1\.pack: another release/.test(line)));
  // Simulates a release that does not know packs.
  await second.bindCluster("two", askNobody);
  await second.close();
  await pack.write(Buffer.from("HPBLKPK1"), 0);
  await pack.close();
  const third = await open(disk, logger);
  assert.equal(third.usage().files, 0);
  assert.ok(logger.lines.some((line) => /1\.pack: files of cluster one were dropped/.test(line)));
  await third.close();
  assert.deepEqual(await disk.list("/c/packs"), []);
});

test("on a full disk small files are refused, and accepted when it has space again", async () => {
  const disk = await newDisk();
  const cache = await open(disk);
  await add(cache, [1, 2, 3]);
  const { capacityBytes } = disk;
  disk.capacityBytes = disk.usedBytes + 8192;
  await assert.rejects(add(cache, range(10, 30)), /file system is full/);
  assert.equal((await assertRight(cache)).size, 3);
  disk.capacityBytes = capacityBytes;
  await cache.free(["1-1" as FileVersionId]);
  await add(cache, range(40, 60));
  assert.equal((await assertRight(cache)).size, 22);
  await cache.close();
});

test("a small file that is pinned between its damage and its return can be read", async () => {
  const disk = await newDisk();
  const cache = await open(disk);
  const [file = assert.fail()] = await add(cache, [1]);
  file.drop(only);
  file.setPinned(true);
  await file.flush();
  await add(cache, [1]);
  assert.deepEqual([...(await assertRight(cache))], ["1-1"]);
  await cache.close();
  const second = await open(disk);
  assert.deepEqual([...(await assertRight(second))], ["1-1"]);
  await second.close();
});

test("a small file that is dropped while it is being marked costs no other", async () => {
  const cache = await open(await newDisk());
  const [file = assert.fail()] = await add(cache, [1, 2]);
  file.setPinned(true);
  file.drop(only);
  await clock.sleep(5);
  assert.deepEqual(cache.problems(), []);
  assert.deepEqual([...(await assertRight(cache))], ["2-1"]);
  await cache.close();
});

test("too many open files refuse a new pack, and leave the directory in service", async () => {
  const disk = new FaultyDisk({ disk: await newDisk(), clock });
  const cache = await open(disk);
  disk.inject({ operation: "open", path: ".pack", times: 1, effect: { kind: "error", code: "EMFILE" } });
  await assert.rejects(add(cache, [1]), /too many open files/);
  assert.deepEqual(cache.problems(), []);
  await add(cache, [1]);
  assert.deepEqual([...(await assertRight(cache))], ["1-1"]);
  await cache.close();
});
