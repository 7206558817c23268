import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, JobId } from "../../base/ids.ts";
import { type TestCluster, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import type { Worker } from "../worker.ts";

const sizes = [1, 300, 2000, 9999, testBlockBytes];
const first = 0 as BlockIndex;

function addFiles(
  cluster: TestCluster,
  count: number,
): { readonly file: FileDescriptor; readonly bytes: Uint8Array }[] {
  return Array.from({ length: count }, (_, i) => cluster.addFile(sizes[i % sizes.length] ?? 1));
}

async function untilLoaded(cluster: TestCluster, files: readonly FileDescriptor[], on: readonly Worker[]) {
  await cluster.until("all files are loaded", () =>
    on.every((worker) => files.every(({ id }) => worker.cache.get(id)?.isComplete === true)),
  );
}

async function assertRight(files: ReturnType<typeof addFiles>, worker: Worker): Promise<void> {
  for (const { file, bytes } of files) {
    const held = worker.cache.get(file.id) ?? assert.fail(`${file.id} is not held`);
    assert.ok(Buffer.from(await held.readBlock(first, Buffer.alloc(testBlockBytes))).equals(bytes));
  }
}

function load(cluster: TestCluster, added: ReturnType<typeof addFiles>, on: readonly Worker[], jobId = 1): void {
  const files = added.map(({ file }) => file);
  const workers = on.map(({ id }) => id);
  cluster.master.push({ kind: "load", jobId: jobId as JobId, priority: 5, files }, workers);
}

test("small files of a load leave the under store once, and no master is asked about each", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(3);
    const added = addFiles(cluster, 400);
    load(cluster, added, workers);
    await untilLoaded(
      cluster,
      added.map(({ file }) => file),
      workers,
    );
    for (const worker of workers) await assertRight(added, worker);
    assert.equal(
      cluster.origin.originBytes(),
      added.reduce((sum, { bytes }) => sum + bytes.length, 0),
    );
    assert.equal(cluster.origin.requests("read"), added.length);
    assert.ok(cluster.master.describes < 10, `${cluster.master.describes} requests`);
    await cluster.until("every file is reported by every worker", () => {
      const reported = cluster.master.loadReports.flatMap(({ files, workerId }) =>
        files.filter(({ ok }) => ok).map(({ id }) => `${workerId} ${id}`),
      );
      return new Set(reported).size === workers.length * added.length;
    });
  });
});

test("files that one worker caches are fetched from it, not read again", async () => {
  await withCluster(async (cluster) => {
    const [a = assert.fail(), b = assert.fail()] = await cluster.addWorkers(2);
    const added = addFiles(cluster, 50);
    const files = added.map(({ file }) => file);
    load(cluster, added, [a]);
    await untilLoaded(cluster, files, [a]);
    await cluster.until("the master knows it", () =>
      files.every(({ id }) => cluster.master.holdings.get(a.id)?.get(id)?.complete === true),
    );
    cluster.origin.resetCounts();
    load(cluster, added, [b], 2);
    await untilLoaded(cluster, files, [b]);
    await assertRight(added, b);
    assert.equal(cluster.origin.originBytes(), 0);
  });
});

test("small files that miss their group are fetched alone, and a failure is reported with its reason", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(2);
    const added = addFiles(cluster, 30);
    const [once = assert.fail(), gone = assert.fail()] = added.map(({ file }) => file);
    const error = new Error("broken");
    cluster.origin.inject({ operation: "read", key: once.key, times: 1, fault: { kind: "error", error } });
    cluster.memory.put(gone.key, Buffer.from("another content"));
    load(cluster, added, workers);
    const rest = added.filter(({ file }) => file !== gone);
    await untilLoaded(
      cluster,
      rest.map(({ file }) => file),
      workers,
    );
    for (const worker of workers) await assertRight(rest, worker);
    await cluster.until("both say what is wrong", () => {
      const failed = cluster.master.loadReports.flatMap(({ files }) => files.filter(({ ok }) => !ok));
      return failed.length === 2 && failed.every(({ id, code }) => id === gone.id && code === "version-mismatch");
    });
  });
});

test("a reader of a small file that a load is fetching causes no second read", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(2);
    const added = addFiles(cluster, 20);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 100 } });
    load(cluster, added, workers);
    await cluster.until("it has begun", () => cluster.origin.requests("read") > 0);
    const got = await Promise.all(
      added.flatMap(({ file, bytes }) =>
        workers.map(async (worker) => (await cluster.getBytes(worker, file.id)).equals(bytes)),
      ),
    );
    assert.ok(got.every((isRight) => isRight));
    assert.equal(cluster.origin.requests("read"), added.length);
  });
});

test("a group request lists versions, and the response omits those that are not cached", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    for (const body of ["{}", "[1]", '["x"]', JSON.stringify(Array(257).fill("1-1"))]) {
      const response = await cluster.request(worker, "POST", "/v1/groups", {}, Buffer.from(body));
      assert.equal(response.status, 400, body);
      response.destroy();
    }
    const response = await cluster.request(worker, "POST", "/v1/groups", {}, Buffer.from('["77-1","78-1"]'));
    assert.deepEqual(await response.bytes(100), Buffer.alloc(8));
  });
});
