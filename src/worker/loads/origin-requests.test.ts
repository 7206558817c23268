/** How many requests a load makes of its under store: one for blocks that follow each other, as far as one worker reads them. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobId } from "../../base/ids.ts";
import { type TestCluster, testBlockBytes, withCluster } from "../cluster.test-support.ts";
import { workerLimits } from "../limits.ts";

const limits = { claims: { ...workerLimits.claims, isOn: true } };

/** Makes the store stream ranges, as HTTP stores do, and counts its reads. */
function countRequests(cluster: TestCluster): () => number {
  const { memory, origin } = cluster;
  const read = memory.read.bind(memory);
  let requests = 0;
  Object.assign(origin.traits, { streamsRanges: true });
  memory.read = (key, options) => {
    requests++;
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
