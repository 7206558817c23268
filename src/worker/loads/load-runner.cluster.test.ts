import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobId } from "../../base/ids.ts";
import { testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { EgressReporter } from "../egress/reporter.ts";
import { loadRunnerLimits } from "./load-runner.ts";

test("a load syncs its small files before the weights, and its egress report after them", async (t) => {
  const reportNow = t.mock.method(EgressReporter.prototype, "reportNow");
  await withCluster(async (cluster) => {
    const [worker] = await cluster.addWorkers(1, { limits: { loads: { ...loadRunnerLimits, filesMax: 1 } } });
    const shards = [1, 2].map(() => cluster.addFile(8 * testBlockBytes).file);
    const small = cluster.addFile(100).file;
    const weights = Promise.withResolvers<void>();
    const read = cluster.memory.read.bind(cluster.memory);
    cluster.memory.read = async (key, options) => {
      if (key !== small.key) await weights.promise;
      return read(key, options);
    };
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [...shards, small] });
    try {
      await cluster.until("the small file is complete", () => worker?.cache.get(small.id)?.isComplete === true);
    } finally {
      weights.resolve();
    }
    await cluster.until("the egress is reported", () => reportNow.mock.callCount() > 0);
    assert.ok(shards.every(({ id }) => worker?.cache.get(id)?.isComplete));
  });
});

test("weights do not wait behind more small files than one group takes", async () => {
  await withCluster(async (cluster) => {
    const loads = { ...loadRunnerLimits, groupFilesMax: 2, groupsMax: 1 };
    const worker = await cluster.addWorker("w1", { limits: { loads } });
    const shard = cluster.addFile(8 * testBlockBytes).file;
    const small = [1, 2, 3].map(() => cluster.addFile(100).file);
    const gate = Promise.withResolvers<void>();
    const read = cluster.memory.read.bind(cluster.memory);
    cluster.memory.read = async (key, options) => {
      if (key !== shard.key) await gate.promise;
      return read(key, options);
    };
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [shard, ...small] });
    await cluster
      .until("the weights are complete", () => worker.cache.get(shard.id)?.isComplete === true)
      .finally(gate.resolve);
  });
});
