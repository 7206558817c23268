/** The number of under store requests in a load: one per run of consecutive blocks that one worker reads. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { JobId } from "../../base/ids.ts";
import { type TestCluster, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { workerLimits } from "../limits.ts";

const { claims, origin } = workerLimits;
const runBlocks = claims.service.table.runBlocksMax;
/** Neither a timeout nor the machine's speed decides about a request: any measured throughput makes runs of full length. */
const limits = {
  claims: { ...claims, service: { ...claims.service, table: { ...claims.service.table, runMs: 1e9 } } },
  origin: { ...origin, stallTimeoutMs: 600_000, restartsMax: 0 },
};

/** `pause` is awaited before the store serves a request. */
async function requestsOfLoad(
  workerCount: number,
  blocks: number,
  pause?: (cluster: TestCluster, file: FileDescriptor) => Promise<void>,
): Promise<number> {
  let requests = 0;
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(workerCount, { limits });
    const { file, bytes } = cluster.addFile(blocks * testBlockBytes - 5);
    const read = cluster.memory.read.bind(cluster.memory);
    // As HTTP stores do.
    Object.assign(cluster.origin.traits, { streamsRanges: true });
    cluster.memory.read = async (key, options) => {
      requests++;
      await pause?.(cluster, file);
      return read(key, options);
    };
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] });
    const isDone = (): boolean => workers.every(({ cache }) => cache.get(file.id)?.isComplete === true);
    await cluster.until("all have it", isDone, 60_000);
    for (const worker of workers) assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
  });
  return requests;
}

test("a worker alone asks its under store once for several blocks, and for each block of a short file", async () => {
  const requests = await requestsOfLoad(1, 1600);
  assert.ok(requests < 1600 / 4, `${requests} requests`);
  assert.equal(await requestsOfLoad(1, 32), 32);
});

test("once they have measured their throughput, workers that share a file ask for several blocks at once", async () => {
  const blocks = 600;
  // Until the claims are runs, the store is paced, so that the file cannot end before the first measurement.
  const requests = await requestsOfLoad(3, blocks, async ({ workers, clock }, { id }) => {
    const hasRuns = workers.some(({ claims }) => (claims.service.table(id)?.runBlocks ?? 0) >= runBlocks / 4);
    if (!hasRuns) await clock.sleep(workerLimits.scheduler.tickMs);
  });
  assert.ok(requests < 0.7 * blocks, `${requests} requests for ${blocks} blocks`);
});
