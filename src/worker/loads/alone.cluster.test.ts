/** A worker that loads or reads a file by itself, among idle workers. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import { type TestCluster, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { coordinatorBlock } from "../claims/service.ts";
import { workerLimits } from "../limits.ts";
import type { Worker } from "../worker.ts";

const hourMs = 3_600_000;
const { claims } = workerLimits;
const table = { ...claims.service.table, settleMs: hourMs, unsettledMs: hourMs, succeedMs: hourMs };
/** Any wait for other workers would outlast the test. */
const limits = {
  claims: { ...claims, service: { ...claims.service, table }, session: { ...claims.session, giveUpMs: hourMs } },
};

function load(cluster: TestCluster, worker: Worker, file: FileDescriptor, isShared = false): Promise<void> {
  cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file], isShared }, [worker.id]);
  return cluster.until("it has the file", () => worker.cache.get(file.id)?.isComplete === true);
}

function assertUntouched(workers: readonly Worker[], { id }: FileDescriptor): void {
  for (const worker of workers) assert.deepEqual([worker.cache.get(id), worker.status().originBytes], [undefined, 0]);
}

test("a load waits for no other worker, also if a departed coordinator's address has been reused", async () => {
  await withCluster(async (cluster) => {
    const [worker = assert.fail(), ...idle] = await cluster.addWorkers(3, { limits });
    const { list } = cluster.master;
    const gone = { ...(list.workers[1] ?? assert.fail()), id: "gone" as WorkerId };
    cluster.master.announce({ version: list.version + 1, workers: [...list.workers, gone] });
    await cluster.until("they list it", () => cluster.workers.every(({ members }) => members.version > list.version));
    for (const coordinator of [worker.id, idle[1]?.id, gone.id]) {
      let added = cluster.addFile(40 * testBlockBytes);
      while (worker.members.coordinatorOrder(added.file.id, coordinatorBlock)[0] !== coordinator)
        added = cluster.addFile(40 * testBlockBytes);
      await load(cluster, worker, added.file);
      assert.equal(cluster.origin.originBytes(added.file.key), added.bytes.length);
      assertUntouched(idle, added.file);
    }
  });
});

test("a second worker takes what the first has or is reading, and the origin sends nothing twice", async () => {
  await withCluster(async (cluster) => {
    const [first = assert.fail(), second = assert.fail()] = await cluster.addWorkers(2, { limits });
    const { file, bytes } = cluster.addFile(200 * testBlockBytes);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 20 } });
    const loading = load(cluster, first, file);
    await cluster.until("it has begun", () => cluster.origin.originBytes() > 0);
    await Promise.all([loading, load(cluster, second, file, true)]);
    assert.ok((await cluster.getBytes(second, file.id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(), bytes.length);
  });
});

test("what one worker reads passes through no other cache, and a later reader gets it from there", async () => {
  await withCluster(async (cluster) => {
    const [first = assert.fail(), second = assert.fail(), ...idle] = await cluster.addWorkers(4);
    const { file, bytes } = cluster.addFile(40 * testBlockBytes);
    const half = await cluster.getBytes(first, file.id, { range: `bytes=0-${bytes.length / 2 - 1}` });
    assert.ok(half.equals(bytes.subarray(0, bytes.length / 2)));
    assertUntouched([second, ...idle], file);
    assert.ok((await cluster.getBytes(second, file.id)).equals(bytes));
    assertUntouched(idle, file);
    assert.equal(cluster.origin.originBytes(), bytes.length);
  });
});

test("a load does not look for a file on the worker that has just loaded and freed it", async () => {
  await withCluster(async (cluster) => {
    const quick = { ...claims.service, table: { ...table, quietMs: 500 }, idleMs: hourMs };
    const options = { limits: { claims: { ...limits.claims, service: quick } } };
    const [first = assert.fail(), second = assert.fail()] = await cluster.addWorkers(3, options);
    const { file } = cluster.addFile(40 * testBlockBytes);
    await load(cluster, first, file);
    cluster.master.push({ kind: "cancel-load", jobId: 1 as JobId });
    await cluster.until("it is freed", () => {
      cluster.master.push({ kind: "free", versions: [file.id] });
      return first.cache.get(file.id) === undefined;
    });
    await cluster.clock.sleep(3 * quick.table.quietMs);
    await load(cluster, second, file);
    const [count] = cluster.workers.flatMap((each) => each.claims.service.table(file.id)?.participantCount ?? []);
    assert.equal(count, 1);
  });
});
