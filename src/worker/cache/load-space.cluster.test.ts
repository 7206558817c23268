/**
 * The resources that loads take on a worker: space is reserved before bytes are fetched, and reads are ordered by
 * priority.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, JobId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { WorkerOrder } from "../../base/worker-messages.ts";
import { type TestCluster, testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { scrubPriority } from "../verify/background-scrub.ts";

const [first, second] = [1 as JobId, 2 as JobId];
const slow = { operation: "read", fault: { kind: "delay", durationMs: 20 } } as const;

function reportsOf(cluster: TestCluster, jobId: JobId): Map<string, string> {
  const outcomes = new Map<string, string>();
  for (const report of cluster.master.loadReports) {
    if (report.jobId !== jobId) continue;
    for (const { id, ok, code } of report.files) outcomes.set(id, ok ? "ok" : (code ?? "none"));
  }
  return outcomes;
}

test("a load reserves space for all its files first: a later one fails with no-space, and does not disturb it", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { capacityBytes: 100 * testBlockBytes });
    const mine = [1, 2, 3, 4, 5, 6].map(() => cluster.addFile(10 * testBlockBytes).file);
    const [theirs, small] = [cluster.addFile(60 * testBlockBytes).file, cluster.addFile(20 * testBlockBytes).file];
    const removeFault = cluster.origin.inject(slow);
    cluster.master.push({ kind: "load", jobId: first, priority: 5, files: mine });
    cluster.master.push({ kind: "load", jobId: second, priority: 9, files: [theirs, small] });
    await cluster.until("the second failed in part", () => reportsOf(cluster, second).size === 2);
    const outcomes = reportsOf(cluster, second);
    assert.deepEqual([outcomes.get(small.id), outcomes.get(theirs.id)], ["ok", "no-space"]);
    assert.equal(worker.cache.get(theirs.id), undefined, "nothing of it has come");
    removeFault();
    await cluster.until("the first has ended", () => reportsOf(cluster, first).size === mine.length);
    assert.deepEqual([...new Set(reportsOf(cluster, first).values())], ["ok"]);
    // The total may be slightly out of date.
    await cluster.until("all is kept until the jobs are over", () => worker.cache.keptBytes() === 80 * testBlockBytes);
    // The first load has ended everywhere, so its files may be evicted now.
    cluster.master.push({ kind: "cancel-load", jobId: first });
    cluster.master.push({ kind: "cancel-load", jobId: second });
    cluster.master.loadReports.length = 0;
    cluster.master.push({ kind: "load", jobId: second, priority: 5, files: [theirs] });
    await cluster.until("the second has space", () => reportsOf(cluster, second).get(theirs.id) === "ok");
  });
});

for (const [what, path] of [
  ["a model", "/tuned"],
  ["an earlier version", "/base"],
] as const) {
  test(`a load reserves its space by evicting ${what} with which it shares a file`, async () => {
    await withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1", { capacityBytes: 100 * testBlockBytes });
      const add = (blocks: number) => cluster.addFile(blocks * testBlockBytes).file;
      const at = (folder: string, files: FileDescriptor[]): FileDescriptor[] =>
        files.map((file, i) => ({ ...file, path: `${folder}/${i}.safetensors` as Path }));
      const [shared, replaced] = [add(10), add(89)];
      cluster.master.push({ kind: "load", jobId: first, priority: 5, files: at("/base", [shared, replaced]) });
      await cluster.until("the first has ended", () => reportsOf(cluster, first).size === 2);
      cluster.master.push({ kind: "cancel-load", jobId: first });
      cluster.origin.inject({ operation: "read", fault: { kind: "hang" } });
      // More files than are fetched at once.
      const files = at(path, [shared, ...Array.from({ length: 40 }, () => add(2))]);
      cluster.master.push({ kind: "load", jobId: second, priority: 5, files });
      await cluster.until("all files have their space", () =>
        files.every(({ id }) => worker.cache.get(id) !== undefined),
      );
      assert.deepEqual([worker.cache.get(replaced.id), worker.cache.get(shared.id)?.isComplete], [undefined, true]);
    });
  });
}

test("a load does not evict its own cached files along with the earlier version", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { capacityBytes: 100 * testBlockBytes });
    const add = (name: string, blocks: number) =>
      cluster.addFile(blocks * testBlockBytes, { path: `/base/${name}.safetensors` }).file;
    const [before, replaced, after] = [add("a", 10), add("b", 70), add("c", 10)];
    cluster.master.push({ kind: "load", jobId: first, priority: 5, files: [before, replaced, after] });
    await cluster.until("the first has ended", () => reportsOf(cluster, first).size === 3);
    cluster.master.push({ kind: "cancel-load", jobId: first });
    const cached = worker.cache.get(after.id) ?? assert.fail();
    cluster.master.push({ kind: "load", jobId: second, priority: 5, files: [before, add("b", 70), after] });
    await cluster.until("the second has ended", () => reportsOf(cluster, second).size === 3);
    assert.deepEqual([...new Set(reportsOf(cluster, second).values())], ["ok"]);
    assert.deepEqual([worker.cache.get(replaced.id), cached.isGone], [undefined, false]);
  });
});

test("a cancelled load releases the space of the blocks that have not arrived", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { capacityBytes: 200 * testBlockBytes });
    const files = Array.from({ length: 12 }, () => cluster.addFile(12 * testBlockBytes).file);
    cluster.origin.inject({ operation: "read", fault: { kind: "hang" } });
    cluster.master.push({ kind: "load", jobId: first, priority: 5, files });
    await cluster.until("it reads", () => cluster.origin.readsActiveMax > 0);
    assert.equal(worker.cache.usage().reservedBytes, 144 * testBlockBytes);
    cluster.master.push({ kind: "cancel-load", jobId: first });
    await cluster.until("its turns are over", () => worker.status().loading === 0);
    // Requested blocks still pin their files, four at a time.
    await cluster.until("the rest is given back", () => {
      return worker.cache.usage().reservedBytes <= testLimits.loads.filesMax * 12 * testBlockBytes;
    });
  });
});

test("origin reads are ordered: readers, urgent loads, other loads, then the scrub", async () => {
  await withCluster(async (cluster) => {
    const one = { ...testLimits.fetcher, originReadsMax: 1 };
    const worker = await cluster.addWorker("w1", { limits: { fetcher: one } });
    const blocks = 6;
    const add = (): FileDescriptor => cluster.addFile(blocks * testBlockBytes).file;
    const [scrubbed, load, urgent, read] = [add(), add(), add(), add()];
    const order: string[] = [];
    const gate = Promise.withResolvers<void>();
    const originRead = cluster.memory.read.bind(cluster.memory);
    cluster.memory.read = async (key, options) => {
      order.push(key);
      if (order.length === 1) await gate.promise;
      await originRead(key, options);
    };
    // One read holds the only slot until all others wait.
    const holder = await worker.cache.open(add());
    const held = worker.fetcher.start(holder, 0 as BlockIndex, { priority: 0 });
    await cluster.until("the slot is taken", () => order.length === 1);
    const damaged = await worker.cache.open(scrubbed);
    const repairs = Array.from({ length: blocks }, (_, block) =>
      worker.fetcher.start(damaged, block as BlockIndex, { priority: scrubPriority }),
    );
    cluster.master.push({ kind: "load", jobId: first, priority: 2, files: [load] });
    await cluster.until("the load waits", () => worker.fetcher.activeFills === 1 + 2 * blocks);
    cluster.master.push({ kind: "load", jobId: second, priority: 9, files: [urgent] });
    await cluster.until("the urgent load waits", () => worker.fetcher.activeFills === 1 + 3 * blocks);
    const body = cluster.getBytes(worker, read.id);
    await cluster.until("the reader waits", () => worker.fetcher.activeFills > 1 + 3 * blocks);
    gate.resolve();
    await Promise.all([held.stored, body, ...repairs.map(({ stored }) => stored)]);
    await cluster.until("the loads have ended", () => cluster.master.loadReports.length >= 2);
    const keys = [...new Set(order.slice(1))];
    assert.deepEqual(
      keys,
      [read, urgent, load, scrubbed].map(({ key }) => key),
    );
  });
});

test("an urgent load does not wait for other loads' files to complete", async () => {
  await withCluster(async (cluster) => {
    await cluster.addWorker("w1");
    const large = Array.from({ length: testLimits.loads.filesMax }, () => cluster.addFile(100 * testBlockBytes).file);
    const urgent = cluster.addFile(2 * testBlockBytes).file;
    const removeFault = cluster.origin.inject(slow);
    cluster.master.push({ kind: "load", jobId: first, priority: 1, files: large });
    await cluster.until("it reads", () => cluster.origin.readsActiveMax > 0);
    cluster.master.push({ kind: "load", jobId: second, priority: 9, files: [urgent] });
    await cluster.until("a file has ended", () => cluster.master.loadReports.length > 0);
    removeFault();
    assert.equal(cluster.master.loadReports[0]?.jobId, second);
  });
});

test("a load that is ordered again while its cancelled run is still ending completes", async () => {
  await withCluster(async (cluster) => {
    await cluster.addWorker("w1");
    const { file } = cluster.addFile(20 * testBlockBytes);
    cluster.origin.inject(slow);
    const order: WorkerOrder = { kind: "load", jobId: first, priority: 5, files: [file] };
    cluster.master.push(order);
    await cluster.until("it reads", () => cluster.origin.readsActiveMax > 0);
    cluster.master.push({ kind: "cancel-load", jobId: first });
    cluster.master.push(order);
    await cluster.until("it is reported", () => cluster.master.loadReports.length > 0);
    assert.deepEqual([...reportsOf(cluster, first).values()], ["ok"]);
  });
});

test("of two files that do not fit together, the one opened first stays", async () => {
  await withCluster(async (cluster) => {
    const { cache } = await cluster.addWorker("w1", { capacityBytes: 10 * testBlockBytes });
    const files = [8, 8].map((blocks) => cluster.addFile(blocks * testBlockBytes).file);
    const opened = await Promise.allSettled(
      files.map(async (descriptor) => {
        const file = await cache.open(descriptor);
        file.protect();
        return file;
      }),
    );
    assert.deepEqual(
      opened.map((result) => (result.status === "fulfilled" ? result.value.isGone : (result.reason as Error).message)),
      [
        false,
        `/m/${files[1]?.key} needs 512 KiB: the cache has 128 KiB free in ${cluster.directory}/w1 and nothing more may be evicted`,
      ],
    );
  });
});

test("a file that was to be freed when its reader had left stays if it was loaded since", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const { file } = cluster.addFile(5 * testBlockBytes);
    await cluster.getBytes(worker, file.id);
    const held = worker.cache.get(file.id) ?? assert.fail();
    await cluster.until("all of it is kept", () => held.isComplete && !held.isProtected);
    held.acquire();
    assert.equal(await worker.cache.free([file.id]), 0);
    cluster.master.push({ kind: "load", jobId: first, priority: 5, files: [file] });
    await cluster.until("it is loaded", () => reportsOf(cluster, first).get(file.id) === "ok");
    cluster.master.push({ kind: "cancel-load", jobId: first });
    await cluster.until("the job is over", () => !held.isProtected);
    held.release();
    assert.equal(worker.cache.get(file.id), held);
  });
});

test("the report of a file that is larger than the cache has a problem code", async () => {
  await withCluster(async (cluster) => {
    await cluster.addWorker("w1", { capacityBytes: 10 * testBlockBytes });
    const { file } = cluster.addFile(20 * testBlockBytes);
    cluster.master.push({ kind: "load", jobId: first, priority: 5, files: [file] });
    await cluster.until("it is reported", () => cluster.master.loadReports.length > 0);
    assert.equal(cluster.master.loadReports[0]?.files[0]?.problem, "file-too-large");
  });
});
