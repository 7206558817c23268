/** Exports and leases on drives that sync late, hang, fail or are too small. */

import assert from "node:assert/strict";
import {
  closeSync,
  existsSync,
  fstatSync,
  lstatSync,
  openSync,
  readFileSync,
  realpathSync,
  unlinkSync,
  writeSync,
} from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import type { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, JobId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import {
  addModel,
  Catalogue,
  commits,
  contentOf,
  exported,
  followed,
  idsOf,
  load,
  quick,
  rightContent,
  sizeBytes,
} from "../../testing/fixtures/models.ts";
import { type TestCluster, type TestWorkerOptions, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { type Fault, FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { wholePages } from "../cache/pack-format.ts";
import { modelFilesLimits } from "./model-files.ts";

const largeBytes = wholePages(sizeBytes);

async function setUp(cluster: TestCluster, options: TestWorkerOptions = {}, capacityBytes = 2 ** 30) {
  const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
  const directories = ["a", "b"].map((name) => ({ path: `${cluster.directory}/${name}`, capacityBytes }));
  const given = { ...quick, directories, ...options, worker: { disk, ...options.worker } };
  const worker = await cluster.addWorker("w1", given);
  const catalogue = new Catalogue();
  worker.showModels(catalogue);
  /** Returns the function that ends the hang. */
  const hang = (operation: "datasync" | "syncDirectory" | "open", path: string): (() => void) => {
    const { promise, resolve } = Promise.withResolvers<void>();
    disk.inject({ operation, path, effect: { kind: "hang", until: promise } });
    return resolve;
  };
  return { worker, files: worker.files ?? assert.fail(), catalogue, hang, disk };
}

test("before its sync a model has no name, and a directory only for a start", async () => {
  await withCluster(async (cluster) => {
    const buffered = { buffersWrites: true, spareMemoryBytes: () => 2 ** 30, boot: { id: "boot", atMs: 0 } };
    const { worker, files, catalogue, hang } = await setUp(cluster, { worker: buffered });
    const model = addModel(cluster, "/models/org/name");
    const resume = hang("datasync", `${idsOf(model)[0]}.data`);
    try {
      await load(cluster, worker, model);
      catalogue.models.push(model);
      await followed(cluster, catalogue);
      assert.deepEqual(files.shown(), []);
      const path = model.path as Path;
      while ((await files.awaitExport(path, "")) === "");
      const directory = files.shown()[0]?.directory ?? "";
      const root = directory.slice(0, directory.indexOf("/.versions"));
      const names = ["org/name", `.hub/models--org--name/snapshots/${commits[0]}`].map((name) => join(root, name));
      const request = { path, directory, holder: "a test", durationMs: 600_000 };
      await files.lease({ ...request, key: "of a start", kind: "renewed" });
      let isGranted = false;
      const timed = files.lease({ ...request, key: "of load --path", kind: "timed", endsWithBoot: true }).then(
        () => (isGranted = true),
        (error: Error) => assert.match(error.message, /waiting for the drive/),
      );
      await followed(cluster, catalogue);
      assert.deepEqual([...names.map((name) => existsSync(name)), isGranted], [false, false, false]);
      resume();
      await timed;
      await cluster.until("it has its names", () => names.every((name) => existsSync(name)));
    } finally {
      resume();
    }
  });
});

test("a start on a drive that hangs holds up no start on another", async () => {
  await withCluster(async (cluster) => {
    const { worker, files, catalogue, hang } = await setUp(cluster);
    const first = await exported(cluster, worker, catalogue, addModel(cluster, "/models/org/first"));
    const second = await exported(cluster, worker, catalogue, addModel(cluster, "/models/org/second"));
    const [hung, healthy] = [first, second].map(({ directory }) => directory.split("/files/")[0] ?? "");
    assert.notEqual(hung, healthy);
    const resume = hang("open", `${hung}/leases`);
    const waiting = files.lease(first).catch(() => {});
    await files.lease(second).finally(resume);
    await waiting;
  });
});

test("a start that waits behind the sync of another model's name gets the drive's progress", async () => {
  await withCluster(async (cluster) => {
    const directories = [{ path: `${cluster.directory}/a`, capacityBytes: 2 ** 30 }];
    const { worker, files, catalogue, hang } = await setUp(cluster, { directories });
    const [first, second] = [addModel(cluster, "/models/org/first"), addModel(cluster, "/models/org/second")];
    for (const model of [first, second]) await load(cluster, worker, model);
    const resume = hang("datasync", "/files/");
    try {
      catalogue.models.push(first, second);
      await followed(cluster, catalogue);
      const message = /second: verifying its files: waiting for the drive/;
      await assert.rejects(files.awaitExport(second.path as Path, ""), { message });
    } finally {
      resume();
    }
  });
});

test("the model of a failed drive is exported from another, and the holder of its lease is named", async () => {
  await withCluster(async (cluster) => {
    const { worker, files, catalogue } = await setUp(cluster);
    const model = addModel(cluster, "/models/org/name");
    const before = await exported(cluster, worker, catalogue, model);
    await files.lease({ ...before, holder: "pod team/chat" });
    const failed = worker.cache.directories.find(({ path }) => before.directory.startsWith(path)) ?? assert.fail();
    failed.fail(new Error("a test"));
    await assert.rejects(files.lease({ ...before, key: "another" }), { code: "not-found" });
    catalogue.models.pop();
    const after = await exported(cluster, worker, catalogue, model);
    await files.lease(after);
    assert.ok(!after.directory.startsWith(failed.path));
    assert.deepEqual(contentOf(after.directory), rightContent(cluster, model));
    assert.match(worker.status().problems.join(), /pod team\/chat \(lease \w+\) has lost its files/);
    await files.leases.release(before.key);
    assert.doesNotMatch(worker.status().problems.join(), /pod team/);
  });
});

const eio = { kind: "error", code: "EIO" } as const;
const hung = { kind: "hang", until: new Promise<void>(() => {}) } as const;
const driveFaults: readonly [claim: string, fault: Pick<Fault, "effect" | "times">, isDead: boolean][] = [
  ["a dead drive fails before a lease on it is granted, and its model is fetched again", { effect: eio }, true],
  ["a drive with a single read error stays in service", { effect: eio, times: 1 }, false],
  ["a drive whose reads stall keeps its leases, and gets new ones", { effect: hung }, false],
  ["a worker without free descriptors keeps its drive", { effect: { kind: "error", code: "EMFILE" } }, false],
];

for (const [claim, fault, isDead] of driveFaults)
  test(claim, async () => {
    await withCluster(async (cluster) => {
      const limits = { files: { ...modelFilesLimits, ...quick.limits?.files, ...(isDead && { probeWaitMs: 60_000 }) } };
      const { worker, files, catalogue, disk } = await setUp(cluster, { limits });
      const model = addModel(cluster, "/models/org/name");
      const request = await exported(cluster, worker, catalogue, model);
      await files.lease(request);
      const drive = worker.cache.directories.find(({ path }) => request.directory.startsWith(path)) ?? assert.fail();
      disk.inject({ operation: "read", path: `${drive.path}/headpond-cache.json`, ...fault });
      const outcome = await files.lease({ ...request, key: "of a new pod" }).then(
        () => "granted",
        (error: HeadpondError) => error.code,
      );
      const hasLostFiles = /has lost its files/.test(worker.status().problems.join());
      const expected = isDead ? ["not-found", "failed", true] : ["granted", "healthy", false];
      assert.deepEqual([outcome, drive.state, hasLostFiles], expected);
      if (!isDead) return;
      catalogue.models.pop();
      const { directory } = await files.lease({ ...(await exported(cluster, worker, catalogue, model)), key: "again" });
      assert.deepEqual([directory.startsWith(drive.path), contentOf(directory)], [false, rightContent(cluster, model)]);
    });
  });

test("a holder that takes its lease again with the same key, on another drive, is no longer named", async () => {
  await withCluster(async (cluster) => {
    const { worker, files, catalogue } = await setUp(cluster);
    const model = addModel(cluster, "/models/org/name");
    const before = await exported(cluster, worker, catalogue, model);
    await files.lease(before);
    worker.cache.directories.find(({ path }) => before.directory.startsWith(path))?.fail(new Error("a test"));
    assert.match(worker.status().problems.join(), /has lost its files/);
    catalogue.models.pop();
    await files.lease({ ...(await exported(cluster, worker, catalogue, model)), key: before.key });
    assert.doesNotMatch(worker.status().problems.join(), /has lost its files/);
  });
});

test("a model goes to the drive that can hold all of it, although another has more free space", async () => {
  await withCluster(async (cluster) => {
    const { worker, files, catalogue } = await setUp(cluster, {}, 3 * largeBytes + 8192);
    await files.lease(await exported(cluster, worker, catalogue, addModel(cluster, "/models/org/used")));
    const loadShards = async (jobId: number): Promise<Set<unknown>> => {
      const paths = [1, 2, 3].map((shard) => `/models/org/m${jobId}/${shard}.safetensors`);
      const shards = paths.map((path) => cluster.addFile(sizeBytes, { path }).file);
      cluster.master.push({ kind: "load", jobId: jobId as JobId, priority: 5, files: shards }, [worker.id]);
      await cluster.until("it is loaded", () => shards.every(({ id }) => worker.cache.get(id)?.isComplete === true));
      cluster.master.push({ kind: "cancel-load", jobId: jobId as JobId }, [worker.id]);
      await cluster.until("its job has ended", () => shards.every(({ id }) => !worker.cache.get(id)?.isProtected));
      return new Set(shards.map(({ id }) => worker.cache.get(id)?.directory));
    };
    assert.deepEqual([(await loadShards(1)).size, (await loadShards(2)).size], [1, 1]);
  });
});

test("a load that is resumed keeps what has arrived, although another drive has more free space", async () => {
  await withCluster(async (cluster) => {
    const directories = [1, 2].map((n) => ({ path: `${cluster.directory}/${n}`, capacityBytes: n * 2 ** 30 }));
    const { file } = cluster.addFile(sizeBytes, { path: "/models/org/name/model.safetensors" });
    const first = await cluster.startWorker("w1", { ...quick, directories });
    const partial = await first.cache.open(file, first.cache.directories[0]);
    for (const block of [0, 1, 2]) await first.fetcher.start(partial, block as BlockIndex, { priority: 0 }).stored;
    const other = cluster.addFile(sizeBytes, { path: "/models/org/name/other.safetensors" }).file;
    const header = await first.cache.open(other, first.cache.directories[1]);
    await first.fetcher.start(header, 0 as BlockIndex, { priority: 0 }).stored;
    await first.close();
    const second = await cluster.addWorker("w1", { ...quick, directories });
    const homes = second.cache.homesOf([file, other]);
    const resumed = await Promise.all([file, other].map((each) => second.cache.open(each, homes.get(each.id))));
    assert.deepEqual(
      resumed.map(({ heldBytes, descriptor }) => heldBytes / descriptor.blockSizeBytes),
      [3, 1],
    );
  });
});

test("a leased file that cannot be repaired is emptied and unlinked, and its holder is named", async () => {
  await withCluster(async (cluster) => {
    const { worker, files, catalogue } = await setUp(cluster);
    const model = addModel(cluster, "/models/org/name");
    const request = await exported(cluster, worker, catalogue, model);
    await files.lease(request);
    const path = join(request.directory, "onnx/model.safetensors");
    const large = model.files.get("onnx/model.safetensors") ?? assert.fail();
    await cluster.memory.remove(large.key);
    const reader = openSync(path, "r+");
    writeSync(reader, "damaged", 100);
    await worker.cache.get(large.id)?.inspect();
    await cluster.until("its readers fail", () => fstatSync(reader).size === 0 && !existsSync(path));
    closeSync(reader);
    assert.match(
      worker.status().problems.join(),
      /a test \(lease \w+\) has lost its files, .* could not be made whole/,
    );
  });
});

test("a repair that a restart interrupts still writes no wrong block into a leased file", async () => {
  await withCluster(async (cluster) => {
    const options = { ...quick, limits: { ...quick.limits, repairs: { ...testLimits.repairs, retryMinMs: 10 } } };
    const first = await cluster.startWorker("w1", options);
    const catalogue = new Catalogue();
    first.showModels(catalogue);
    const model = addModel(cluster, "/models/org/name");
    const request = await exported(cluster, first, catalogue, model);
    await first.files?.lease(request);
    const path = realpathSync(join(request.directory, "onnx/model.safetensors"));
    const isRefused = ({ problems }: { readonly problems: readonly string[] }): boolean =>
      /differs/.test(problems.join());
    cluster.origin.inject({ operation: "read", fault: { kind: "flip", atByte: 1 } });
    const writer = openSync(path, "r+");
    writeSync(writer, "damaged", 100);
    closeSync(writer);
    await cluster.until("the repair has failed", () => isRefused(first.status()));
    await first.close();
    const second = await cluster.addWorker("w1", options);
    await cluster.until("it has failed again", () => isRefused(second.status()));
    assert.ok(readFileSync(path).subarray(0, 100).equals(model.bytes.subarray(0, 100)));
  });
});

test("a restart keeps the other blocks of an open file that may be the only copy", async () => {
  await withCluster(async (cluster) => {
    const first = await cluster.startWorker("w1", quick);
    const catalogue = new Catalogue();
    first.showModels(catalogue);
    const model = addModel(cluster, "/models/org/name");
    const request = await exported(cluster, first, catalogue, model);
    await first.files?.lease(request);
    const file = first.cache.get(idsOf(model)[0] ?? assert.fail()) ?? assert.fail();
    file.setPinned(true);
    // The index of a `workers://` file records a lost block, as that of a file that is not exported does.
    file.wasExported = false;
    cluster.origin.inject({ operation: "read", fault: { kind: "flip", atByte: 1 } });
    const reader = openSync(join(request.directory, "onnx/model.safetensors"), "r");
    file.drop(1 as BlockIndex);
    await first.close();
    const second = await cluster.addWorker("w1", quick);
    const found = [second.cache.get(file.id)?.has(0 as BlockIndex), fstatSync(reader).size];
    closeSync(reader);
    assert.deepEqual(found, [true, sizeBytes]);
  });
});

test("a restart leaves a leased file alone while its vanished cache file is being fetched again", async () => {
  await withCluster(async (cluster) => {
    const first = await cluster.startWorker("w1", quick);
    const catalogue = new Catalogue();
    first.showModels(catalogue);
    const model = addModel(cluster, "/models/org/name");
    const request = await exported(cluster, first, catalogue, model);
    await first.files?.lease(request);
    const lost = first.cache.get(idsOf(model)[0] ?? assert.fail()) ?? assert.fail();
    const readStore = cluster.origin.read.bind(cluster.origin);
    cluster.origin.read = (_key, { signal }) => untilAborted(new Promise(() => {}), signal);
    unlinkSync(lost.dataPath);
    await lost.inspect();
    const again = await first.cache.open(lost.descriptor);
    const block = model.bytes.subarray(0, lost.descriptor.blockSizeBytes);
    const buffer = alignedBuffer(block.length);
    buffer.set(block);
    await again.commit(0 as BlockIndex, buffer, xxh64(block));
    await first.close();
    await cluster.addWorker("w1", quick);
    assert.deepEqual(contentOf(request.directory), rightContent(cluster, model));
    cluster.origin.read = readStore;
  });
});

test("a model whose lost file is linked again for a start has no name before the sync, also if it is open", async () => {
  await withCluster(async (cluster) => {
    const buffered = { buffersWrites: true, spareMemoryBytes: () => 2 ** 30, boot: { id: "boot", atMs: 0 } };
    const { worker, files, catalogue, hang } = await setUp(cluster, { worker: buffered });
    const model = addModel(cluster, "/models/org/name");
    const request = await exported(cluster, worker, catalogue, model);
    await files.lease(request);
    const name = `${request.directory.split("/.versions")[0]}/org/name`;
    await cluster.until("it has its name", () => existsSync(name));
    const path = join(request.directory, "onnx/model.safetensors");
    const reader = openSync(path, "r");
    const resume = hang("datasync", `${idsOf(model)[0]}.data`);
    try {
      await cluster.until("it is in use", () => files.shown()[0]?.inUse === "open");
      const lost = worker.cache.get(idsOf(model)[0] ?? assert.fail()) ?? assert.fail();
      unlinkSync(lost.dataPath);
      await lost.inspect();
      await cluster.until("it is linked again", () => lstatSync(path).ino !== fstatSync(reader).ino);
      assert.equal(existsSync(name), false);
      resume();
      await cluster.until("it has its name again", () => existsSync(name));
    } finally {
      resume();
      closeSync(reader);
    }
  });
});

test("when a failed drive returns, a model that has moved keeps its directory, and is cached once", async () => {
  await withCluster(async (cluster) => {
    const directories = ["a", "b"].map((name) => ({ path: `${cluster.directory}/${name}`, capacityBytes: 2 ** 30 }));
    const first = await cluster.startWorker("w1", { ...quick, directories });
    const catalogue = new Catalogue();
    first.showModels(catalogue);
    const model = addModel(cluster, "/models/org/name");
    await first.files?.lease(await exported(cluster, first, catalogue, model));
    const former = first.cache.get(idsOf(model)[0] ?? assert.fail()) ?? assert.fail();
    former.directory.fail(new Error("a test"));
    catalogue.models.pop();
    const moved = await exported(cluster, first, catalogue, model);
    await first.files?.lease(moved);
    await first.close();
    const second = await cluster.addWorker("w1", { ...quick, directories });
    second.showModels(catalogue);
    await followed(cluster, catalogue);
    await cluster.until("it is exported", () => second.files?.shown()[0]?.directory === moved.directory);
    assert.ok(lstatSync(join(moved.directory, "onnx/model.safetensors")).isFile());
    assert.equal(existsSync(former.dataPath), false);
  });
});

/** A worker with a lease on a drive that has then failed, and takes no removals. */
async function withFailedLease(cluster: TestCluster) {
  const directories = ["a", "b"].map((name) => ({ path: `${cluster.directory}/${name}`, capacityBytes: 2 ** 30 }));
  const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
  const worker = await cluster.startWorker("w1", { ...quick, directories, worker: { disk } });
  const catalogue = new Catalogue();
  worker.showModels(catalogue);
  const model = addModel(cluster, "/models/org/name");
  const lease = { ...(await exported(cluster, worker, catalogue, model)), kind: "permanent" } as const;
  await worker.files?.lease(lease);
  const { directory, dataPath } = worker.cache.get(idsOf(model)[0] ?? assert.fail()) ?? assert.fail();
  const effect = { kind: "hang", until: new Promise<void>(() => {}) } as const;
  disk.inject({ operation: "unlink", path: `${directory.path}/leases`, effect });
  directory.fail(new Error("a test"));
  return { worker, model, lease, directories, failedPath: directory.path, dataPath };
}

test("a lease that ends while its drive is out of service does not return with the drive", async () => {
  await withCluster(async (cluster) => {
    const { worker, lease, directories } = await withFailedLease(cluster);
    await worker.files?.leases.release(lease.key);
    await worker.close();
    const second = await cluster.addWorker("w1", { ...quick, directories });
    assert.deepEqual(second.files?.leases.all, []);
  });
});

test("a leased directory keeps its own files when its model moves to another drive, and goes with its lease", async () => {
  await withCluster(async (cluster) => {
    const { worker: first, model, lease, directories, failedPath, dataPath } = await withFailedLease(cluster);
    const { ino } = lstatSync(dataPath);
    await first.close();
    unlinkSync(dataPath);
    // Its weights no longer fit there.
    const shrunk = directories.map((each) => (each.path === failedPath ? { ...each, capacityBytes: 65_536 } : each));
    const { worker, files, catalogue } = await setUp(cluster, { directories: shrunk });
    const { directory } = await exported(cluster, worker, catalogue, model);
    assert.ok(!directory.startsWith(failedPath));
    assert.equal(lstatSync(join(lease.directory, "onnx/model.safetensors")).ino, ino);
    await files.leases.release(lease.key);
    await cluster.until("it is removed", () => !existsSync(lease.directory));
    assert.deepEqual(contentOf(directory), rightContent(cluster, model));
  });
});
