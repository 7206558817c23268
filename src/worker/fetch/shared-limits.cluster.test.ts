import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, JobId, MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { mountId, type TestCluster, testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { FaultyUnderStore } from "../../testing/under-stores/faulty.ts";
import type { WorkerLimits } from "../limits.ts";
import type { Worker } from "../worker.ts";

/** No read ends or yields its slot by itself while a test runs. */
const patient: WorkerLimits = {
  ...testLimits,
  origin: { ...testLimits.origin, quietMs: 600_000, stallTimeoutMs: 600_000 },
  peer: { ...testLimits.peer, blockTimeoutMs: 600_000 },
};
const hangingIds = [11, 12, 13, 14, 15, 16] as MountId[];

/** Adds workers for which the stores of `hangingIds` never respond. */
async function addWorkers(cluster: TestCluster, count: number, limits: Partial<WorkerLimits>) {
  const hanging = new FaultyUnderStore({ inner: cluster.memory, clock: cluster.clock });
  for (const operation of ["read", "write"] as const) hanging.inject({ operation, fault: { kind: "hang" } });
  const workers = await cluster.addWorkers(count, {
    limits: { ...patient, ...limits },
    worker: { openUnderStore: async ({ id }) => (id === mountId ? cluster.origin : hanging) },
  });
  const mounts = [mountId, ...hangingIds].map((id) => {
    return { id, path: `/m${id}` as Path, uri: "memory://test", readOnly: false, options: {} };
  });
  cluster.master.push({ kind: "mounts", mounts });
  return workers as readonly [Worker, ...Worker[]];
}

/** Starts a read of a new file in a hanging store. */
function readHanging(cluster: TestCluster, worker: Worker, id: MountId, sizeBytes: number): void {
  const file: FileDescriptor = { ...cluster.addFile(sizeBytes).file, mountId: id };
  cluster.master.descriptors.set(file.id, file);
  cluster.get(worker, file.id).catch(() => {});
}

async function assertReads(cluster: TestCluster, worker: Worker, blocks: number): Promise<void> {
  const { file, bytes } = cluster.addFile(blocks * testBlockBytes);
  let body: Buffer | undefined;
  cluster.getBytes(worker, file.id).then((read) => (body = read), assert.ifError);
  await cluster.until("the file is read", () => body !== undefined);
  assert.ok(body?.equals(bytes));
}

test("reads from six hanging stores leave buffers, peer reads, connections and streams to a healthy one", async () => {
  await withCluster(async (cluster) => {
    const limits = { surgeBlocksMax: 0, peerConnectionsMax: 4, peerStreamsMax: 6, readerStreamsMax: 12 };
    const [worker] = await addWorkers(cluster, 2, limits);
    for (const id of hangingIds) for (let i = 0; i < 2; i++) readHanging(cluster, worker, id, 16 * testBlockBytes);
    await cluster.until("they all wait", () => worker.status().openStreams >= 12 && worker.fetcher.activeFills >= 96);
    await assertReads(cluster, worker, 16);
  });
});

test("writes to a hanging store leave slots to a healthy one", async () => {
  await withCluster(async (cluster) => {
    const [worker] = await addWorkers(cluster, 1, { writesMax: 2 });
    const put = async (id: MountId | undefined, key: string): Promise<number> =>
      (await cluster.request(worker, "PUT", `/v1/objects/${id}?key=${key}`, {}, new Uint8Array(1))).status;
    assert.equal(await Promise.any(["a", "b", "c"].map((key) => put(hangingIds[0], key))), 429);
    assert.equal(await put(mountId, "d"), 200);
  });
});

test("a reader's miss does not wait for the origin reads of a load, also for a block of that load", async () => {
  await withCluster(async (cluster) => {
    const [worker] = await addWorkers(cluster, 1, {});
    const { originReadsMax } = patient.fetcher;
    const { file, bytes } = cluster.addFile(2 * originReadsMax * testBlockBytes);
    cluster.origin.inject({ operation: "read", times: originReadsMax, fault: { kind: "hang" } });
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 9, files: [file] });
    await cluster.until("the load has all slots, and waits for more", () => {
      const cached = worker.cache.get(file.id);
      const isQueued = cached && worker.fetcher.current(cached, (file.sizeBytes / testBlockBytes - 1) as BlockIndex);
      return isQueued !== undefined && cluster.origin.requests("read") === originReadsMax;
    });
    await assertReads(cluster, worker, 2);
    assert.ok((await cluster.getBytes(worker, file.id, { range: "bytes=-8" })).equals(bytes.subarray(-8)));
  });
});
