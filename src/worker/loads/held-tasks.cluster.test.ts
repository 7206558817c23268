import assert from "node:assert/strict";
import { test } from "node:test";
import type { EgressBudget } from "../../base/egress/budget.ts";
import type { JobId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { WorkerOrder } from "../../base/worker-messages.ts";
import { mountId, testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";

const budget: EgressBudget = {
  ...{ name: "lab", path: "/m/lab" as Path, from: "*", to: "*", per: "month", unit: "bytes", limit: 1 },
  ...{ hard: true, readers: "refuse" },
};

test("files whose budget is spent block no others, and load as soon as it is raised", async () => {
  await withCluster(async (cluster) => {
    const allowances = { ...testLimits.allowances, waitMsMax: 20 };
    const loads = { ...testLimits.loads, budgetRetryMs: 50 };
    const worker = await cluster.addWorker("w1", { limits: { allowances, loads } });
    const mount = { id: mountId, path: "/m" as Path, uri: "memory://test", readOnly: false, options: {} };
    const setBudgets = (budgets: EgressBudget[]): void =>
      cluster.master.push({ kind: "mounts", mounts: [mount], budgets });
    setBudgets([budget]);
    const add = (directory: string, sizeBytes: number) =>
      cluster.addFile(sizeBytes, { path: `/m/${directory}/${crypto.randomUUID()}` }).file;
    // More than are loaded at once, large ones and small ones.
    const expensive = Array.from({ length: 12 }, (_, i) => add("lab", i < 6 ? 3 * testBlockBytes : 1000));
    const others = [add("free", 3 * testBlockBytes), add("free", 1000)];
    const load = (jobId: number, files: Extract<WorkerOrder, { kind: "load" }>["files"]): void =>
      cluster.master.push({ kind: "load", jobId: jobId as JobId, priority: 5, files });
    const isLoaded = ({ id }: (typeof expensive)[number]): boolean => worker.cache.get(id)?.isComplete === true;
    load(1, expensive);
    load(2, others);
    await cluster.until("the others are loaded", () => others.every(isLoaded));
    assert.ok(!expensive.some(isLoaded));
    setBudgets([]);
    await cluster.until("all are loaded", () => expensive.every(isLoaded));
  });
});
