import assert from "node:assert/strict";
import fs from "node:fs";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { flipBit, hasBytes } from "../../testing/faults/cached-files.ts";
import {
  RecordingLogger,
  type TestCluster,
  testBlockBytes,
  testLimits,
  withCluster,
} from "../../testing/fixtures/workers.ts";
import { CachedFile } from "../cache/cached-file.ts";
import { ChangeDetector } from "../cache/change-detector.ts";
import type { Worker } from "../worker.ts";

/** More than stays in memory. */
const sizeBytes = 80 * testBlockBytes + 777;
const watch = { ...testLimits.diskWatch, intervalMs: 10 };
const limits = { diskWatch: watch, repairs: { ...testLimits.repairs, retryMinMs: 10, retryMaxMs: 20 } };
const unwatched = { diskWatch: { ...watch, intervalMs: 3_600_000 } };

function isReady(cluster: TestCluster, worker: Worker, { id }: FileDescriptor): boolean {
  return cluster.master.holdings.get(worker.id)?.get(id)?.complete === true;
}

async function cached(cluster: TestCluster, worker: Worker, size = sizeBytes) {
  const added = cluster.addFile(size);
  await cluster.getBytes(worker, added.file.id);
  await cluster.until("it is READY", () => isReady(cluster, worker, added.file));
  const held = worker.cache.get(added.file.id) ?? assert.fail();
  return { ...added, held, path: held.dataPath };
}

/** Counts the blocks that are read back from the disk and hashed. */
function countChecks(context: TestContext): () => number {
  const single = context.mock.method(CachedFile.prototype, "readBlock");
  const ranges = context.mock.method(CachedFile.prototype, "checkBlocks");
  return () => ranges.mock.calls.reduce((sum, call) => sum + call.arguments[1], single.mock.callCount());
}

/** Damage below the file system changes no attribute. */
function hideChanges(context: TestContext): void {
  context.mock.method(ChangeDetector.prototype, "matches", () => true);
}

test("blocks that were verified on arrival are not hashed again when they are read", async (context) => {
  await withCluster(async (cluster) => {
    const checks = countChecks(context);
    const worker = await cluster.addWorker("w1", { limits });
    const { file, bytes } = await cached(cluster, worker);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    assert.equal(checks(), 0);
  });
});

test("a change that keeps size and mtime is noticed by the next read", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { limits: unwatched });
    const { file, bytes, path } = await cached(cluster, worker);
    await cluster.getBytes(worker, file.id);
    flipBit(path, 7 * testBlockBytes);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
  });
});

const faults: Record<string, (path: string) => void> = {
  changed: (path) => flipBit(path, 100),
  truncated: (path) => fs.truncateSync(path, 100),
  removed: (path) => fs.rmSync(path),
  replaced: (path) => {
    fs.writeFileSync(`${path}.other`, Buffer.alloc(fs.statSync(path).size));
    fs.renameSync(`${path}.other`, path);
  },
};

for (const [fault, cause] of Object.entries(faults)) {
  test(`a ${fault} data file or pack ends READY without a read, is reported, and is repaired`, async () => {
    await withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1", { limits });
      const large = await cached(cluster, worker, 3 * testBlockBytes);
      const small = await cached(cluster, worker, 60_000);
      const both = [large.file, small.file];
      const heal = cluster.origin.inject({
        operation: "read",
        fault: { kind: "error", error: new HeadpondError("denied", "the store refuses") },
      });
      cause(large.path);
      if (fault === "changed") flipBit(small.path, 30_000);
      else cause(small.path);
      await cluster.until("neither is READY", () => !both.some((file) => isReady(cluster, worker, file)));
      await cluster.until("it is a problem", () => /not yet repaired/.test(worker.status().problems.join()));
      heal();
      await cluster.until("both are READY", () => both.every((file) => isReady(cluster, worker, file)));
      assert.ok(hasBytes(large.path, large.bytes));
      assert.ok((await cluster.getBytes(worker, small.file.id)).equals(small.bytes));
    });
  });
}

test("a repair whose source stays wrong ends and is reported, until a read gets the file", async () => {
  await withCluster(async (cluster) => {
    const repairs = { ...limits.repairs, wrongMsMax: 50 };
    const worker = await cluster.addWorker("w1", { limits: { ...limits, repairs } });
    const { file, bytes, path } = await cached(cluster, worker, 3 * testBlockBytes);
    const problems = (): string => worker.status().problems.join();
    const error = new HeadpondError("corrupt", "its layer fails its digest", { retryable: false });
    const heal = cluster.origin.inject({ operation: "read", fault: { kind: "error", error } });
    fs.rmSync(path);
    await cluster.until("it is named", () => problems().includes(`${file.path}: its store keeps sending`));
    assert.doesNotMatch(problems(), /not yet repaired/);
    heal();
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    await cluster.until("it is no longer named", () => !problems().includes("keeps sending"));
  });
});

test("the repair of an unused file neither exceeds the capacity nor evicts a newer model", async () => {
  await withCluster(async (cluster) => {
    const capacityBytes = 10 * testBlockBytes;
    const worker = await cluster.addWorker("w1", { limits, capacityBytes });
    const isRepairing = (): boolean => /not yet repaired/.test(worker.status().problems.join());
    const lost = await cached(cluster, worker, 8 * testBlockBytes);
    const error = new HeadpondError("denied", "the store refuses");
    const heal = cluster.origin.inject({ operation: "read", key: lost.file.key, fault: { kind: "error", error } });
    fs.rmSync(lost.path);
    await cluster.until("the repair has failed", isRepairing);
    await cluster.until("its space is free", () => worker.cache.usage().reservedBytes < testBlockBytes);
    const { file } = cluster.addFile(8 * testBlockBytes, { path: "/m/new/model.safetensors" });
    // Each attempt of the repair reserves the space for a moment.
    let model: CachedFile | undefined;
    while (model === undefined)
      model = await worker.cache.open(file).catch(() => cluster.clock.sleep(1) as Promise<undefined>);
    model.protect();
    await cluster.getBytes(worker, file.id);
    await cluster.until("the new model is READY", () => isReady(cluster, worker, file));
    model.unprotect();
    heal();
    await cluster.until("the repair has ended", () => !isRepairing());
    assert.ok(worker.cache.usage().reservedBytes <= capacityBytes);
    assert.equal(worker.cache.get(file.id)?.isComplete, true);
  });
});

test("a file that is replaced by a true copy is verified, and not fetched again", async () => {
  await withCluster(async (cluster) => {
    const logger = new RecordingLogger();
    const worker = await cluster.addWorker("w1", { limits, logger });
    const { file, path } = await cached(cluster, worker);
    fs.copyFileSync(path, `${path}.other`);
    fs.renameSync(`${path}.other`, path);
    await cluster.until("it is verified", () => logger.lines.some((line) => line.includes("intact again")));
    await cluster.until("it is READY", () => isReady(cluster, worker, file));
    assert.equal(cluster.origin.originBytes(), sizeBytes);
  });
});

test("a removed cache directory is set up again with its lock and identity, and only wanted files return", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", {
      limits: { ...limits, repairs: { ...limits.repairs, wantedForMs: 0 } },
    });
    const [pinned, other] = [await cached(cluster, worker), await cached(cluster, worker)];
    pinned.held.setPinned(true);
    await pinned.held.flush();
    const directory = `${cluster.directory}/w1`;
    const identity = fs.readFileSync(`${directory}/headpond-cache.json`);
    fs.rmSync(directory, { recursive: true });
    await cluster.until("the pinned file is back", () => hasBytes(pinned.path, pinned.bytes));
    await cluster.until("the other is gone", () => !isReady(cluster, worker, other.file));
    await cluster.until("the identity is back", () => hasBytes(`${directory}/headpond-cache.json`, identity));
    assert.equal(worker.cache.get(pinned.file.id)?.isPinned, true);
    assert.equal(worker.cache.get(other.file.id), undefined);
    assert.equal(await new NodeDisk().lock(`${directory}/lock`), undefined);
    assert.match(worker.status().problems.join(), /2 cached files have vanished/);
  });
});

test("a cache directory that is emptied again while it is set up is set up once more", async (context) => {
  await withCluster(async (cluster) => {
    const [directory = assert.fail()] = (await cluster.addWorker("w1", { limits: unwatched })).cache.directories;
    const removeVersions = (): void => fs.rmSync(directory.versionsPath, { recursive: true });
    const makeDirectory = directory.disk.makeDirectory.bind(directory.disk);
    const racing = (path: string): Promise<void> => makeDirectory(path).then(removeVersions);
    context.mock.method(directory.disk, "makeDirectory", racing, { times: 1 });
    removeVersions();
    assert.deepEqual([await directory.restoreLayout(), await directory.restoreLayout()], [true, true]);
    assert.ok(fs.existsSync(directory.versionsPath));
    assert.equal(await directory.restoreLayout(), false);
  });
});

test("a round checks a bounded number of files, and the kernel's reports find a change among the others", async (context) => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { limits: { ...limits, diskWatch: { ...watch, filesPerRound: 0 } } });
    const [changed, other] = [await cached(cluster, worker), await cached(cluster, worker)];
    const inspect = context.mock.method(other.held, "inspect");
    flipBit(changed.path, 5);
    await cluster.until("it is repaired", () => hasBytes(changed.path, changed.bytes));
    assert.ok(inspect.mock.callCount() <= 1, "at most for the worker's own last write");
  });
});

test("damage that changes no attribute is found once the verification has expired", async (context) => {
  await withCluster(async (cluster) => {
    hideChanges(context);
    const cache = { ...testLimits.cache, verifiedForMs: 200 };
    const worker = await cluster.addWorker("w1", { limits: { ...unwatched, cache } });
    const { file, bytes, path, held } = await cached(cluster, worker);
    flipBit(path, 5);
    await cluster.until("it has expired", () => !held.isChecked(0 as BlockIndex));
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
  });
});

test("a file in use is verified again in the background, and stays servable meanwhile", async (context) => {
  await withCluster(async (cluster) => {
    const diskWatch = { ...watch, refreshAheadMs: testLimits.cache.verifiedForMs - 50 };
    const worker = await cluster.addWorker("w1", { limits: { ...limits, diskWatch } });
    const { held } = await cached(cluster, worker, 4 * testBlockBytes);
    const fills = context.mock.method(worker.fetcher, "start");
    const sinceMs = cluster.clock.monotonicMs();
    await cluster.until("all blocks were checked again", () => {
      assert.ok(held.isFullyVerified());
      return held.isFullyVerified(sinceMs);
    });
    assert.equal(fills.mock.callCount(), 0);
  });
});

test("with verifyReads: always, damage that changes no attribute is never served", async (context) => {
  await withCluster(async (cluster) => {
    hideChanges(context);
    const worker = await cluster.addWorker("w1", { limits: unwatched, worker: { verifyReads: "always" } });
    const { file, bytes, path } = await cached(cluster, worker);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    flipBit(path, 7 * testBlockBytes);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    await cluster.until("it is repaired", () => hasBytes(path, bytes) && isReady(cluster, worker, file));
    const held = worker.heldFiles.keep(file.id) ?? assert.fail();
    assert.equal(await held.withCompleteFile(async () => "passthrough"), undefined);
    held.release();
  });
});

test("a peer that receives a damaged block makes the sender verify and repair it", async (context) => {
  await withCluster(async (cluster) => {
    hideChanges(context);
    const sender = await cluster.addWorker("w1", { limits: unwatched });
    const { file, bytes, path } = await cached(cluster, sender);
    flipBit(path, 7 * testBlockBytes);
    const receiver = await cluster.addWorker("w2", { limits: unwatched });
    await cluster.until("both know each other", () => sender.members.version === cluster.master.list.version);
    assert.ok((await cluster.getBytes(receiver, file.id)).equals(bytes));
    await cluster.until("the sender has repaired it", () => hasBytes(path, bytes));
  });
});

test("a foreign write between two writes of a running load is noticed", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { limits: unwatched });
    const held = await worker.cache.open(cluster.addFile(2 * testBlockBytes).file);
    const block = alignedBuffer(testBlockBytes);
    await held.withWriteHandle(0, async (handle, writes) => {
      const write = async (at: number): Promise<void> => {
        await writes?.run(handle.descriptor ?? -1, () => handle.write(block, at * testBlockBytes));
        held.adopt(at as BlockIndex, xxh64(block));
      };
      await write(0);
      await held.inspect();
      assert.ok(held.isChecked(0 as BlockIndex), "an own write is no foreign one");
      flipBit(held.dataPath, 5);
      await write(1);
    });
    assert.equal(held.isChecked(0 as BlockIndex), false);
  });
});
