/** How many requests a load makes of its under store: one for blocks that follow each other, as far as one worker reads them. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, JobId } from "../../base/ids.ts";
import { type TestCluster, testBlockBytes, withCluster } from "../cluster.test-support.ts";
import { workerLimits } from "../limits.ts";
import { readerPriority } from "../slots.ts";

const limits = { claims: { ...workerLimits.claims, isOn: true } };

/** Reads that a store whose answers go on had to be asked for. */
function countRequests(cluster: TestCluster): () => number {
  const { memory } = cluster;
  const read = memory.read.bind(memory);
  const open = new Set<number>();
  let requests = 0;
  memory.read = (key, options) => {
    const { position, length, aheadBytes = 0 } = options;
    if (!open.delete(position)) requests++;
    if (aheadBytes > 0) open.add(position + length);
    return read(key, options);
  };
  return () => requests;
}

async function requestsOfLoad(workerCount: number, blocks: number, delayMs: number): Promise<number> {
  let count = 0;
  await withCluster(async (cluster) => {
    const requests = countRequests(cluster);
    const workers = await cluster.addWorkers(workerCount, { limits });
    const { file, bytes } = cluster.addFile(blocks * testBlockBytes - 5);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: delayMs } });
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] });
    const isDone = (): boolean => workers.every(({ cache }) => cache.get(file.id)?.isComplete === true);
    await cluster.until("all have it", isDone, 60_000);
    for (const worker of workers) assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    count = requests();
  });
  return count;
}

test("a worker alone asks its under store once for eight blocks, and for each block of a short file", async () => {
  assert.equal(await requestsOfLoad(1, 400, 1), 50);
  assert.equal(await requestsOfLoad(1, 40, 1), 40);
});

test("where blocks come fast, workers that share a file out ask for several at once", async () => {
  const blocks = 600;
  const requests = await requestsOfLoad(3, blocks, 2);
  assert.ok(requests < 0.7 * blocks, `${requests} requests for ${blocks} blocks`);
});

test("the store is not asked for a block that a reader has taken out of its turn", async () => {
  await withCluster(async (cluster) => {
    const { memory } = cluster;
    const read = memory.read.bind(memory);
    const ahead = new Map<number, number>();
    memory.read = (key, options) => {
      ahead.set(options.position / testBlockBytes, (options.aheadBytes ?? 0) / testBlockBytes);
      return read(key, options);
    };
    const worker = await cluster.addWorker("alone", { limits });
    const { file } = cluster.addFile(150 * testBlockBytes);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 60 } });
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] });
    const isRunning = (): boolean => worker.fetcher.activeFills > 2;
    await cluster.until("the first run has begun", isRunning);
    const cached = worker.cache.get(file.id) ?? assert.fail();
    worker.fetcher.start(cached, 2 as BlockIndex, { priority: readerPriority });
    await cluster.until("all is there", () => cached.isComplete, 60_000);
    assert.equal(ahead.get(0), 2);
    assert.equal(ahead.get(1), 0);
  });
});
