/** Blocks that are written through the page cache and synced in the background, and verification across restarts. */

import assert from "node:assert/strict";
import { mkdtemp, open, rm, stat, utimes, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { sharedBuffer } from "../../io/system/shared-buffers.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { backgroundSyncLimits } from "./background-sync.ts";
import { BlockCache } from "./block-cache.ts";
import type { CachedFile } from "./cached-file.ts";
import { driveReturnMs } from "./drive-returns.ts";
import { refusedSyncsMax } from "./durable-marks.ts";

const blockBytes = 32 * 1024;
const fileBytes = 4 * blockBytes;
const { quietMs, delayMsMax } = backgroundSyncLimits;
const buffer = alignedBuffer(blockBytes);
const descriptorOf = (inode: number) => describeFile(inode, fileBytes, blockBytes);
const blocksOf = (file: CachedFile): BlockIndex[] => Array.from({ length: file.blockCount }, (_, i) => i as BlockIndex);

/** A process with its own clock. To kill it, stop using it. */
async function start(storage: Disk, { bootId = "first", spareBytes = 2 ** 30, path = "/c", wallMs = 1e12 } = {}) {
  const clock = new ManualClock({ wallMs });
  const disk = new FaultyDisk({ disk: storage, clock });
  disk.lock = async () => ({ release: async () => {} });
  const cache = await BlockCache.open({
    disk,
    clock,
    logger: silentLogger,
    directories: [{ path, capacityBytes: 2 ** 24 }],
    buffersWrites: true,
    spareMemoryBytes: () => spareBytes,
    boot: { id: bootId, atMs: 0 },
  });
  const load = async (inode: number): Promise<CachedFile> => {
    const file = await cache.open(descriptorOf(inode));
    for (const block of blocksOf(file)) await write(file, block);
    await file.flush();
    return file;
  };
  return { cache, clock, disk, load, get: (inode: number) => cache.get(descriptorOf(inode).id) };
}

async function write(file: CachedFile, block: BlockIndex): Promise<void> {
  if (!file.has(block)) await file.commit(block, buffer.fill(`${file.id}/${block}`), xxh64(buffer));
}

test("a file is complete and verified while its disk syncs nothing", async () => {
  const { disk, load } = await start(new MemoryDisk());
  disk.inject({ operation: "datasync", effect: { kind: "hang", until: new Promise(() => {}) } });
  const file = await load(1);
  await file.setDigestVerified();
  assert.deepEqual([file.isFullyVerified(), file.digestVerified, file.unsyncedBytes], [true, true, fileBytes]);
});

for (const spareBytes of [2 ** 30, 0]) {
  const isBuffered = spareBytes > 0;
  test(`an upload is verified without a read, and ${isBuffered ? "durable only after its sync" : "durable at once without spare memory"}`, async () => {
    const storage = new MemoryDisk();
    const { cache, clock } = await start(storage, { spareBytes });
    const { blockSizeBytes } = cache.staging;
    const bytes = sharedBuffer(blockSizeBytes + 5000).fill("weights");
    const upload = async (inode: number): Promise<CachedFile> => {
      const digest = { algorithm: "sha256", value: String(inode).repeat(64) } as const;
      const descriptor = { ...describeFile(inode, bytes.length, blockSizeBytes), digest };
      const written = (await cache.staging.receive(descriptor.id, descriptor.path, bytes.length)) ?? assert.fail();
      await written.add(bytes);
      const follower = written.follow();
      const followed = Buffer.alloc(100);
      await follower.read(followed, 0);
      await follower.close();
      assert.ok(followed.equals(bytes.subarray(0, 100)));
      written.confirm({ ...descriptor, sha256: digest.value });
      await written.end();
      await cache.staging.adopt(descriptor);
      const file = cache.get(descriptor.id) ?? assert.fail();
      assert.deepEqual([file.isComplete, file.isFullyVerified(), file.digestVerified], [true, true, true]);
      assert.equal(file.hasUnsyncedBlocks, isBuffered);
      return file;
    };
    await upload(1);
    await clock.advance(delayMsMax);
    await upload(2);
    storage.crash({ random: new Random(1) });
    const { get } = await start(storage, { bootId: "second" });
    assert.deepEqual([get(1)?.digestVerified, get(2)?.isComplete === true], [true, !isBuffered]);
    const block = await get(1)?.readBlock(0 as BlockIndex, alignedBuffer(blockSizeBytes));
    assert.ok(block !== undefined && bytes.subarray(0, blockSizeBytes).equals(block));
  });
}

test("a file is complete and verified while its disk is too busy to free blocks", async (t) => {
  const { disk, clock, load } = await start(new MemoryDisk());
  const file = await load(1);
  const never = new Promise<void>(() => {});
  const isIndex = (path: string): boolean => path.endsWith(".unsynced");
  const openFile = disk.open.bind(disk);
  const unlink = disk.unlink.bind(disk);
  let isOpen = false;
  // Blocks are freed by the unlink or by the last close, whichever comes later.
  t.mock.method(disk, "open", async (...args: Parameters<Disk["open"]>) => {
    const opened = await openFile(...args);
    if (!isIndex(args[0])) return opened;
    isOpen = true;
    return Object.assign(opened, { close: () => never });
  });
  t.mock.method(disk, "unlink", (path: string) => (isIndex(path) && !isOpen ? never : unlink(path)));
  let isVerified = false;
  void file.setDigestVerified().then(() => (isVerified = true));
  await clock.advance(0);
  assert.ok(isVerified);
});

test("syncs wait for a pause in the transfers, but not for ever", async () => {
  const { clock, load } = await start(new MemoryDisk());
  const first = await load(1);
  for (let inode = 2; inode < 2 + delayMsMax / (0.75 * quietMs); inode++) {
    assert.ok(first.hasUnsyncedBlocks);
    await load(inode);
    await clock.advance(0.75 * quietMs);
  }
  assert.ok(!first.hasUnsyncedBlocks);
});

test("a killed worker keeps its unsynced files, and syncs them", async () => {
  const storage = new MemoryDisk();
  await (await (await start(storage)).load(1)).setDigestVerified();
  const second = await start(storage);
  assert.deepEqual([second.get(1)?.isComplete, second.get(1)?.isFullyVerified()], [true, false]);
  await second.clock.advance(quietMs);
  assert.deepEqual([...(await storage.list("/c/versions"))].sort(), ["1-1.data", "1-1.index"]);
  storage.crash({ random: new Random(1) });
  const file = (await start(storage, { bootId: "second" })).get(1);
  assert.deepEqual([file?.isComplete, file?.digestVerified], [true, true]);
});

test("a worker that is killed while it replaces an unsynced index keeps the file", async () => {
  const storage = new MemoryDisk();
  const { disk, clock, load } = await start(storage);
  const file = await load(1);
  disk.inject({ operation: "rename", effect: { kind: "hang", until: new Promise(() => {}) } });
  void file.setDigestVerified();
  await clock.advance(0);
  assert.deepEqual([...(await storage.list("/c/versions"))].sort(), ["1-1.data", "1-1.first.unsynced.new"]);
  assert.equal((await start(storage)).get(1)?.isComplete, true);
});

test("files without an under store, and those beyond spare memory, are durable when they are complete", async () => {
  const storage = new MemoryDisk();
  const { cache, load } = await start(storage, { spareBytes: fileBytes });
  cache.listen({ hasNoUnderStore: ({ id }) => id === descriptorOf(1).id });
  for (const inode of [1, 2, 3]) await load(inode);
  storage.crash({ random: new Random(1) });
  const { get } = await start(storage, { bootId: "second" });
  assert.deepEqual(
    [1, 2, 3].map((inode) => get(inode)?.isComplete),
    [true, undefined, true],
  );
});

test("through kills and power cuts, every recovered block is right, and no kill loses a complete file", async () => {
  for (let seed = 1; seed <= 20; seed++) {
    const [random, storage] = [new Random(seed), new MemoryDisk()];
    let [bootId, complete] = ["first", [] as CachedFile[]];
    for (let life = 0; life < 5; life++) {
      const { cache, clock } = await start(storage, { bootId });
      for (const { id } of complete) assert.ok(cache.get(id)?.isComplete, `seed ${seed}: ${id} is lost`);
      for (const file of cache.list()) {
        for (const block of blocksOf(file).filter((each) => file.has(each))) {
          await assert.doesNotReject(file.readBlock(block, buffer), `seed ${seed}`);
        }
      }
      for (let step = 0; step < 12; step++) {
        const file = await cache.open(descriptorOf(random.between(1, 3)));
        const block = random.pick(blocksOf(file));
        if (random.between(0, 7) === 0) file.drop(block);
        else await write(file, block);
        await clock.advance(random.pick([0, 0, 900, 900, quietMs]));
      }
      complete = [...cache.list()].filter((file) => file.isComplete);
      if (random.between(0, 1) === 0) continue;
      complete = complete.filter((file) => !file.hasUnsyncedBlocks);
      storage.crash({ random });
      bootId = `after-${life}`;
    }
  }
});

const failingSync = { operation: "datasync", path: ".data", effect: { kind: "error", code: "EIO" } } as const;

test("after a failed background sync, a file stays complete and its pages are written again", async () => {
  const storage = new MemoryDisk();
  const { clock, disk, load } = await start(storage);
  const file = await load(1);
  let writes = 0;
  const open = disk.open.bind(disk);
  disk.open = async (path, ...rest) => {
    const opened = await open(path, ...rest);
    const write = opened.write.bind(opened);
    if (path.endsWith(".data")) opened.write = (...given) => write(...given).then(() => void writes++);
    return opened;
  };
  await file.closeHandles();
  disk.inject({ ...failingSync, times: 1 });
  await clock.advance(quietMs);
  assert.deepEqual([file.isFullyVerified(), file.hasUnsyncedBlocks, writes], [true, true, file.blockCount]);
  await clock.advance(quietMs);
  assert.equal(file.hasUnsyncedBlocks, false);
  assert.match(file.directory.problem ?? "", /a background write has failed/);
  storage.crash({ random: new Random(1) });
  const recovered = (await start(storage, { bootId: "second" })).get(1) ?? assert.fail();
  for (const block of blocksOf(recovered)) await recovered.readBlock(block, buffer);
});

for (const cause of ["its syncs keep failing", "its pages are gone", "its directory fails"] as const) {
  test(`a reader of an unsynced file gets no zeros but its end when ${cause}`, async () => {
    const storage = new MemoryDisk();
    const { clock, disk, load, get } = await start(storage);
    const file = await load(1);
    file.wasExported = true;
    const reader = await storage.open(file.dataPath, "write");
    disk.inject(failingSync);
    if (cause === "its pages are gone") await reader.write(new Uint8Array(4096), blockBytes);
    if (cause === "its directory fails") file.directory.fail(new Error("a test"));
    await clock.advance(cause === "its syncs keep failing" ? (refusedSyncsMax + 1) * quietMs : quietMs);
    assert.deepEqual([get(1), await reader.read(buffer, 0)], [undefined, 0]);
  });
}

test("a reader keeps an unsynced file whose pages reach the drive, although its directory fails", async () => {
  const storage = new MemoryDisk();
  const { clock, load } = await start(storage);
  const file = await load(1);
  file.wasExported = true;
  file.directory.fail(new Error("a test"));
  await clock.advance(quietMs);
  assert.equal((await storage.stat(file.dataPath)).sizeBytes, file.descriptor.sizeBytes);
});

test("a failed directory returns with its files once it takes writes, and later if it has failed again", async () => {
  const { cache, clock, disk, load, get } = await start(new MemoryDisk());
  const { directory } = await load(1);
  const usage = cache.usage();
  const heal = disk.inject({ ...failingSync, path: "probe" });
  directory.fail(new Error("a test"));
  await clock.advance(3 * driveReturnMs);
  assert.match(cache.problems().join(), /out of service \(last check: EIO\)/);
  heal();
  await clock.advance(driveReturnMs);
  assert.deepEqual([cache.usage(), cache.problems()], [usage, []]);
  const file = get(1) ?? assert.fail();
  assert.ok(file.isSuspect, "it is not READY before it is verified");
  for (const block of blocksOf(file)) await file.readBlock(block, buffer);
  directory.fail(new Error("a test"));
  for (const state of ["failed", "healthy"]) {
    await clock.advance(driveReturnMs);
    assert.equal(directory.state, state);
  }
});

test("a file with lost pages does not return with a drive that had refused its truncation", async () => {
  const storage = new MemoryDisk();
  const { clock, disk, load, get } = await start(storage);
  const file = await load(1);
  const reader = await storage.open(file.dataPath, "read");
  const heals = [disk.inject(failingSync), disk.inject({ ...failingSync, operation: "open" })];
  file.directory.fail(new Error("a test"));
  await clock.advance(quietMs);
  for (const heal of heals) heal();
  await clock.advance(driveReturnMs);
  assert.deepEqual([file.directory.state, get(1), await reader.read(buffer, 0)], ["healthy", undefined, 0]);
});

test("a failed directory stays out if the worker has joined another cluster meanwhile", async () => {
  const { cache, clock, load } = await start(new MemoryDisk());
  await cache.bindCluster("first", async () => true);
  (await load(1)).directory.fail(new Error("a test"));
  await cache.bindCluster("second", async () => true);
  await clock.advance(driveReturnMs);
  assert.match(cache.problems().join(), /not those of this cluster: restart the worker/);
});

test("rare read errors never fail a directory, and buffered writes resume after a failed sync", async () => {
  const { clock, disk, load } = await start(new MemoryDisk());
  const { directory } = await load(1);
  disk.inject({ ...failingSync, times: 1 });
  await clock.advance(2 * quietMs);
  assert.equal((await load(2)).hasUnsyncedBlocks, false);
  for (let error = 0; error < 4; error++) {
    directory.readFailed(new Error("a test"));
    await clock.advance(backgroundSyncLimits.directAfterFailureMs);
  }
  assert.deepEqual(
    [directory.failureCount, directory.problem, (await load(3)).hasUnsyncedBlocks],
    [0, undefined, true],
  );
});

test("verification survives clean restarts for 24 hours, but no change of the file and no crash", async (t) => {
  const path = await mkdtemp(`${tmpdir()}/headpond-verified-`);
  t.after(() => rm(path, { recursive: true, force: true }));
  const startAt = (hour: number) => start(new NodeDisk(), { path, wallMs: 1e12 + hour * 3_600_000 });
  const verifiedAt = async (hour: number, inodes: readonly number[]): Promise<unknown[]> => {
    const { cache, get } = await startAt(hour);
    const verified = inodes.map((inode) => get(inode)?.isFullyVerified());
    await cache.close();
    return verified;
  };
  const loadAt = async (hour: number, inode: number): Promise<string> => {
    const { cache, load } = await startAt(hour);
    const { dataPath } = await load(inode);
    await cache.close();
    return dataPath;
  };
  await loadAt(0, 1);
  const changed = await loadAt(0, 2);
  const before = await stat(changed);
  // The kernel's clock may not have ticked yet.
  while ((await stat(changed)).ctimeMs === before.ctimeMs) {
    await using data = await open(changed, "r+");
    await data.write("x");
    await utimes(changed, before.atime, before.mtime);
  }
  assert.deepEqual(await verifiedAt(1, [1, 2]), [true, false]);
  assert.deepEqual(await verifiedAt(23, [1]), [true]);
  assert.deepEqual(await verifiedAt(25, [1]), [false]);
  await loadAt(30, 3);
  assert.deepEqual(await verifiedAt(29, [3]), [false], "the clock was set back");
  await loadAt(30, 4);
  await startAt(31);
  assert.deepEqual(await verifiedAt(31, [4]), [false], "after a crash");
  await loadAt(32, 5);
  await writeFile(`${path}/verified.json`, '{"format":1,"files":[{');
  assert.deepEqual(await verifiedAt(32, [5]), [false], "with a damaged record");
});

test("a foreign write is noticed even if it directly follows the worker's last change of the file", async (t) => {
  const path = await mkdtemp(`${tmpdir()}/headpond-stamp-`);
  t.after(() => rm(path, { recursive: true, force: true }));
  const storage = new NodeDisk();
  const { cache, disk, load } = await start(storage, { path });
  disk.open = async (...given) => {
    const file = await storage.open(...given);
    const setModified = file.setModified?.bind(file);
    file.setModified = async (modifiedMs) => {
      await setModified?.(modifiedMs);
      await file.write(Buffer.from("x"), 0);
    };
    return file;
  };
  assert.ok((await load(1)).isSuspect);
  await cache.close();
});
