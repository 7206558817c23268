import assert from "node:assert/strict";
import { test } from "node:test";
import { restoredClusterId } from "../../base/cluster-lineage.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, ClusterId, FileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { digestHex, xxh64 } from "../../io/hash/hash.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { askNobody, RecordingLogger } from "../../testing/fixtures/workers.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { ClusterBinding } from "../masters/cluster-binding.ts";
import { BlockCache } from "./block-cache.ts";
import type { CachedFile } from "./cached-file.ts";

const clock = new NodeClock();
const blockSizeBytes = 128 * 1024;
const first = "first" as ClusterId;
const restored = restoredClusterId("3a8b5f60-0c8e-4d65-9a43-9d5c0d1f2b11", first);

function contentOf({ inodeId, sizeBytes }: FileDescriptor): Uint8Array {
  return new Random(inodeId).bytes(sizeBytes);
}

function describe(inode: number, sizeBytes: number): FileDescriptor {
  return describeFile(inode, sizeBytes, blockSizeBytes);
}

/** Describes a file as `workers://` does. */
function workerStorageFile(inode: number, sizeBytes: number): FileDescriptor {
  const file = describe(inode, sizeBytes);
  const value = digestHex("sha256", contentOf(file));
  return { ...file, etag: value, digest: { algorithm: "sha256", value }, pinned: true };
}

async function open(
  disk: Disk,
  paths: readonly string[] = ["/c"],
  isTrusted = false,
): Promise<{ readonly cache: BlockCache; readonly logger: RecordingLogger }> {
  const logger = new RecordingLogger();
  const directories = paths.map((path) => ({ path, capacityBytes: 2 ** 40 }));
  return { cache: await BlockCache.open({ disk, clock, logger, directories, trustsCluster: () => isTrusted }), logger };
}

async function store(cache: BlockCache, descriptor: FileDescriptor): Promise<void> {
  const file = await cache.open(descriptor);
  if (descriptor.pinned) file.setPinned(true);
  const content = contentOf(descriptor);
  for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
    const bytes = content.subarray(block * blockSizeBytes, (block + 1) * blockSizeBytes);
    const buffer = alignedBuffer(blockSizeBytes);
    buffer.set(bytes);
    await file.commit(block, buffer, xxh64(bytes));
  }
  await file.flush();
}

async function bytesOf(file: CachedFile): Promise<Buffer> {
  const blocks: Uint8Array[] = [];
  for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
    blocks.push(Uint8Array.from(await file.readBlock(block, alignedBuffer(blockSizeBytes))));
  }
  return Buffer.concat(blocks);
}

async function readAll(disk: Disk, path: string): Promise<Buffer> {
  const file = await disk.open(path, "read");
  const buffer = Buffer.alloc((await file.stat()).sizeBytes);
  await file.read(buffer, 0);
  await file.close();
  return buffer;
}

function bind(cache: BlockCache, clusterId: ClusterId, known: ReadonlyMap<string, FileDescriptor> | "away") {
  const describeKnown = async (id: FileVersionId): Promise<{ readonly file: FileDescriptor }> => {
    if (known === "away") throw new HeadpondError("unavailable", "no master can be reached");
    // Nothing of an id is given out before it is known whose it is.
    assert.equal(cache.get(id), undefined);
    const file = known.get(id);
    if (file === undefined) throw new HeadpondError("not-found", `no file version ${id}`);
    return { file };
  };
  const binding = new ClusterBinding({ cache, descriptors: { forgetAll: () => {} }, onRestored: askNobody });
  return binding.bind(clusterId, { describe: describeKnown, hasOthers: false });
}

const large = 3 * blockSizeBytes + 77;
const small = 900;

const known = [describe(1, large), describe(2, small), workerStorageFile(3, large)];
/** Made after the backup: the restored masters know nothing of the first two, and mean another content by the ids of the others. */
const later = [describe(11, large), describe(12, small), describe(13, large), describe(14, small)];
const alone = [workerStorageFile(21, large), workerStorageFile(22, small)];
const reused = later.slice(2).map((file) => ({ ...file, etag: '"other"' }));
const remembered = new Map([...known, ...reused].map((file) => [file.id, file]));

async function cacheOfFirst(): Promise<MemoryDisk> {
  const disk = new MemoryDisk();
  await disk.makeDirectory("/c");
  await disk.syncDirectory("/");
  const { cache } = await open(disk);
  await cache.bindCluster(first, askNobody);
  for (const file of [...known, ...later, ...alone]) await store(cache, file);
  await cache.close();
  return disk;
}

async function assertKnownOnly(cache: BlockCache): Promise<void> {
  const ids = (files: Iterable<{ readonly id: string }>): string[] => Array.from(files, ({ id }) => id).sort();
  assert.deepEqual(ids(cache.list()), ids(known));
  for (const descriptor of known) {
    const file = cache.get(descriptor.id) ?? assert.fail(`${descriptor.id} is gone`);
    assert.ok((await bytesOf(file)).equals(contentOf(descriptor)));
  }
}

async function assertSetAside(disk: Disk): Promise<void> {
  for (const descriptor of alone) {
    // After a power failure there may be a second copy, with its id behind the name.
    const names = (await disk.list("/c/set-aside/m")).filter(
      (name) => name.split(".")[0] === String(descriptor.inodeId),
    );
    const contents = await Promise.all(names.map((name) => readAll(disk, `/c/set-aside/m/${name}`)));
    assert.ok(
      contents.some((bytes) => bytes.equals(contentOf(descriptor))),
      `${descriptor.path} is lost`,
    );
  }
}

test("a restored cluster keeps the cached files that it knows, and sets aside possible last copies", async () => {
  const disk = await cacheOfFirst();
  const { cache, logger } = await open(disk);
  await assert.rejects(bind(cache, restored, "away"), (error) => isHeadpondError(error, "unavailable"));
  assert.equal(cache.usage().files, remembered.size + 4);
  // A client that got an id from the restored masters may already ask for it.
  assert.equal(cache.get("1-1" as FileVersionId), undefined);
  await assert.rejects(cache.open(known[0] as FileDescriptor), (error) => isHeadpondError(error, "unavailable"));
  await bind(cache, restored, remembered);
  await assertKnownOnly(cache);
  await assertSetAside(disk);
  assert.match(cache.problems().join(), /\/c\/set-aside has files that restored or new masters did not know/);
  for (const { path } of alone) assert.ok(logger.lines.some((line) => line.includes(`/c/set-aside${path}`)));
  for (const descriptor of reused) assert.equal((await cache.open(descriptor)).heldBytes, 0);
  await cache.free(reused.map(({ id }) => id));
  await cache.close();

  const again = await open(disk);
  await again.cache.bindCluster(restored, askNobody);
  await assertKnownOnly(again.cache);
  assert.equal(again.cache.problems().length, 1);
  await again.cache.close();
  await disk.removeTree("/c/set-aside");
  // The former cluster does not get back files that have joined the restored one.
  const back = await open(disk);
  await assert.rejects(back.cache.bindCluster(first, askNobody), /belongs to first. Nothing was erased/);
  await back.cache.close();
  const astray = await open(disk);
  assert.deepEqual(astray.cache.problems(), []);
  await assert.rejects(astray.cache.bindCluster("stranger", askNobody), /belongs to stranger. Nothing was erased/);
  await astray.cache.close();
});

test("a power failure while the caches are reconciled leaves none of the other cluster's files behind", async () => {
  for (let seed = 1; seed <= 12; seed++) {
    const disk = await cacheOfFirst();
    const { cache } = await open(disk);
    const binding = bind(cache, restored, remembered).catch(() => {});
    for (let turn = 0; turn < seed * 4; turn++) await clock.nextTurn();
    disk.crash({ random: new Random(seed) });
    await binding;
    await cache.close().catch(() => {});
    const after = await open(disk);
    await bind(after.cache, restored, remembered);
    await assertKnownOnly(after.cache);
    await assertSetAside(disk);
    await after.cache.close();
  }
});

test("a power failure right after the caches were reconciled revives no removed file", async () => {
  for (let seed = 1; seed <= 6; seed++) {
    const disk = await cacheOfFirst();
    const { cache } = await open(disk);
    await bind(cache, restored, remembered);
    disk.crash({ random: new Random(seed) });
    await cache.close().catch(() => {});
    const after = await open(disk);
    await after.cache.bindCluster(restored, askNobody);
    await assertKnownOnly(after.cache);
    await after.cache.close();
  }
});

test("a cache directory that was offline restores no content whose id has changed", async () => {
  for (const sizeBytes of [large, small]) {
    for (const isAlone of [false, true]) {
      const disk = new MemoryDisk();
      const before = await open(disk, ["/b"]);
      await before.cache.bindCluster(first, askNobody);
      const old = isAlone ? workerStorageFile(13, sizeBytes) : describe(13, sizeBytes);
      await store(before.cache, old);
      await before.cache.close();
      const without = await open(disk, ["/a"]);
      await without.cache.bindCluster(first, askNobody);
      await store(without.cache, describe(1, large));
      await without.cache.close();
      const joined = await open(disk, ["/a"]);
      await bind(joined.cache, restored, new Map([["1-1", describe(1, large)]]));
      const present = { ...describe(13, sizeBytes), etag: '"other"' };
      await store(joined.cache, present);
      await joined.cache.close();

      for (const paths of [
        ["/b", "/a"],
        ["/a", "/b"],
        ["/b", "/a"],
      ]) {
        const { cache } = await open(disk, paths);
        await bind(cache, restored, new Map([["1-1", describe(1, large)]]));
        assert.equal(cache.get(present.id)?.descriptor.etag, present.etag);
        assert.equal(cache.get(present.id)?.directory.path, "/a");
        await cache.close();
      }
      assert.deepEqual(await disk.list("/b/versions"), []);
      if (isAlone) assert.ok((await readAll(disk, "/b/set-aside/m/13")).equals(contentOf(old)));
    }
  }
});

test("a file is set aside whatever its name has become", async () => {
  const disk = new MemoryDisk();
  const { cache } = await open(disk);
  await cache.bindCluster(first, askNobody);
  const named = (inode: number, path: string): FileDescriptor => ({
    ...workerStorageFile(inode, large),
    path: path as Path,
  });
  // It was a file, and then a folder; and one that came twice.
  const files = [named(1, "/runs/latest"), named(2, "/runs/latest/model"), named(3, "/runs/latest")];
  for (const file of files) await store(cache, file);
  await cache.close();
  const joined = await open(disk);
  await bind(joined.cache, restored, new Map());
  assert.equal(joined.cache.usage().files, 0);
  const places = joined.logger.lines.flatMap((line) => /"file":"([^"]*)"/.exec(line)?.[1] ?? []);
  const contents = await Promise.all(places.map((place) => readAll(disk, place)));
  for (const file of files)
    assert.ok(
      contents.some((bytes) => bytes.equals(contentOf(file))),
      file.path,
    );
  await joined.cache.close();
});

test("a file is set aside also where the disk has no hard links", async () => {
  const memory = await cacheOfFirst();
  const disk = new FaultyDisk({ disk: memory, clock });
  disk.inject({ operation: "link", effect: { kind: "error", code: "EPERM" } });
  const { cache, logger } = await open(disk);
  await bind(cache, restored, remembered);
  await assertKnownOnly(cache);
  const places = logger.lines.flatMap((line) => /"file":"([^"]*)"/.exec(line)?.[1] ?? []);
  const contents = await Promise.all(places.map((place) => readAll(memory, place)));
  for (const file of alone)
    assert.ok(
      contents.some((bytes) => bytes.equals(contentOf(file))),
      file.path,
    );
  await cache.close();
});

test("a disk that fails meanwhile does not keep the others out of the restored cluster", async () => {
  for (const operation of ["rename", "link"] as const) {
    const memory = new MemoryDisk();
    for (const [path, file] of [
      ["/a", describe(1, large)],
      ["/b", workerStorageFile(2, large)],
    ] as const) {
      const { cache } = await open(memory, [path]);
      await cache.bindCluster(first, askNobody);
      await store(cache, file);
      await cache.close();
    }
    const disk = new FaultyDisk({ disk: memory, clock });
    const { cache } = await open(disk, ["/a", "/b"]);
    disk.inject({ operation, path: /^\/b/, effect: { kind: "error", code: "EIO" } });
    const present = new Map([["1-1", describe(1, large)]]);
    // Only a last copy that cannot be set aside ends the attempt.
    if (operation === "link") await assert.rejects(bind(cache, restored, present));
    await bind(cache, restored, present);
    assert.deepEqual(
      [...cache.list()].map(({ id }) => id),
      ["1-1"],
    );
    assert.match(cache.problems().join(), /\/b: failed \(EIO\)/);
    await cache.close();
  }
});

const fresh = "fresh" as ClusterId;

/** The same file as a new cluster describes it. */
function renumbered(file: FileDescriptor, inode = file.inodeId + 100): FileDescriptor {
  const { id, inodeId } = describe(inode, file.sizeBytes);
  return { ...file, id, inodeId };
}

test("trusted masters of a new cluster get every file whose content they describe, also after a restart", async () => {
  const disk = await cacheOfFirst();
  const joined = await open(disk, ["/c"], true);
  await joined.cache.bindCluster(fresh, askNobody);
  assert.deepEqual([...joined.cache.list()], []);
  await assertSetAside(disk);
  await joined.cache.close();
  const { cache } = await open(disk);
  await cache.bindCluster(fresh, askNobody);
  const others = [
    { ...describe(1, large), etag: '"other"' },
    { ...workerStorageFile(21, large), path: "/elsewhere/21" as Path },
  ];
  for (const other of others) assert.equal((await cache.open(other)).heldBytes, 0);
  for (const before of [...known, ...later, ...alone]) {
    const file = await cache.open(renumbered(before));
    assert.ok(file.isComplete && (await bytesOf(file)).equals(contentOf(before)), before.path);
  }
  assert.deepEqual(cache.problems(), []);
  await cache.close();
});

test("another version gets a leftover by its digest only while access control is off", async () => {
  const at = (version: string) => `/models/acme/m/${version}/model.safetensors` as Path;
  const held = { ...workerStorageFile(1, large), pinned: false, path: at("v1") };
  for (const isOn of [false, true]) {
    const disk = new MemoryDisk();
    await disk.makeDirectory("/c");
    const directories = [{ path: "/c", capacityBytes: 2 ** 40 }];
    const rules = { trustsCluster: () => true, hasAccessControl: () => isOn };
    const cache = await BlockCache.open({ disk, clock, logger: new RecordingLogger(), directories, ...rules });
    await cache.bindCluster(first, askNobody);
    await store(cache, held);
    await cache.get(held.id)?.setDigestVerified();
    await cache.bindCluster(fresh, askNobody);
    assert.equal((await cache.open({ ...renumbered(held), path: at("v2") })).isComplete, !isOn);
    if (isOn) assert.ok((await cache.open({ ...renumbered(held, 7), etag: '"copied"' })).isComplete);
    await cache.close();
  }
});

test("a power failure while ids change hands never gives a file another's bytes, or loses a last copy", async () => {
  const [one, two] = [describe(11, large), describe(13, large)];
  const swapped = new Map([
    [one, renumbered(one, 13)],
    [two, renumbered(two, 11)],
  ]);
  for (let seed = 1; seed <= 20; seed++) {
    const disk = await cacheOfFirst();
    const { cache } = await open(disk, ["/c"], true);
    const work = bind(cache, fresh, new Map())
      .then(() => Promise.all([...swapped.values()].map((file) => cache.open(file))))
      .catch(() => {});
    for (let turn = 0; turn < seed * 6; turn++) await clock.nextTurn();
    disk.crash({ random: new Random(seed) });
    await work;
    await cache.close().catch(() => {});
    const after = await open(disk, ["/c"], true);
    await bind(after.cache, fresh, new Map());
    await assertSetAside(disk);
    for (const [before, now] of swapped) {
      const file = await after.cache.open(now);
      assert.ok(file.heldBytes === 0 || (await bytesOf(file)).equals(contentOf(before)), `seed ${seed}`);
    }
    await after.cache.close();
  }
});

test("leftovers are evicted for new files", async () => {
  const directories = [{ path: "/c", capacityBytes: 6 * large }];
  const disk = await cacheOfFirst();
  const cache = await BlockCache.open({
    disk,
    clock,
    logger: new RecordingLogger(),
    directories,
    trustsCluster: () => true,
  });
  await cache.bindCluster(fresh, askNobody);
  assert.ok(cache.usage().usedBytes >= 5 * large);
  await store(cache, describe(50, 5 * large));
  await assertSetAside(disk);
  await cache.close();
});

test("trust lets a cache return from a wrong cluster, but never to masters that a restore has replaced", async () => {
  const disk = await cacheOfFirst();
  const join = async (clusterId: ClusterId): Promise<void> => {
    const { cache } = await open(disk, ["/c"], true);
    try {
      await bind(cache, clusterId, new Map());
    } finally {
      await cache.close();
    }
  };
  for (const clusterId of [fresh, first, first, restored]) await join(clusterId);
  await assert.rejects(join(first), /A restore has replaced those masters/);
});

test("last copies of several clusters with the same path and id do not replace each other", async () => {
  const disk = new MemoryDisk();
  const files = [0, 1, 2].map((more) => workerStorageFile(1, large + more));
  const places: string[] = [];
  for (const [i, file] of [...files, undefined].entries()) {
    const { cache, logger } = await open(disk, ["/c"], true);
    await cache.bindCluster(`cluster-${i}`, askNobody);
    if (file !== undefined) await store(cache, file);
    await cache.close();
    places.push(...logger.lines.flatMap((line) => /"file":"([^"]*)"/.exec(line)?.[1] ?? []));
  }
  for (const [i, file] of files.entries()) assert.ok((await readAll(disk, places[i] ?? "")).equals(contentOf(file)));
});
