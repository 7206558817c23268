/** Decides which test files share a process, and in which order the processes start. */

import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { root } from "./setup.mjs";

/** Kinds of tests by file suffix; all other files are unit tests. */
const suffixes = {
  unit: undefined,
  simulation: ".sim.test.ts",
  smoke: ".smoke.test.ts",
  cluster: ".cluster.test.ts",
  "long-simulation": ".long-sim.test.ts",
  integration: ".integration.test.ts",
  e2e: ".e2e.test.ts",
  system: ".system.test.ts",
  browser: ".browser.test.ts",
  kubernetes: ".kube.test.ts",
  soak: ".soak.test.ts",
};
export const testKinds = Object.keys(suffixes);

/** Multi-process tests, which are idle for about half of their time. */
const waitingFiles = /\.(smoke|integration|e2e|system)\.test\.ts$/;
/** Small files that run longest; for the others, file size predicts run time. */
const longFiles =
  /\.(sim|long-sim|smoke)\.test\.ts$|(masters-faults|integrity|drives|mixed-workers|mounts|engines|install)\.system\.test\.ts$/;
/** Sources that change or measure their process, such as its environment or its memory. */
const needsOwnProcess = /\bprocess\.(env|memoryUsage|cpuUsage|getActive)|\bliveMemory\(|"node:v8"|\/proc\/self/;
/** Source bytes of one batch, by kind: enough to make loading the product a small part, and few enough to spread over the CPUs. */
const batchBytesMax = { unit: 150_000, cluster: 75_000 };

export function kindOf(file) {
  return testKinds.find((kind) => suffixes[kind] !== undefined && file.endsWith(suffixes[kind])) ?? "unit";
}

/** Returns the jobs for `test-runner.mjs`. `files` are relative to the root, and sorted within each kind. */
export function planJobs(files) {
  return inOrder(inBatches(files));
}

/** Batches neighbouring files of one kind, which load the same modules. */
function inBatches(files) {
  const jobs = [];
  let batch;
  for (const file of files) {
    const kind = kindOf(file);
    if (!(kind in batchBytesMax) || needsOwnProcess.test(readFileSync(join(root, file), "utf8"))) jobs.push(file);
    else if (batch !== undefined && kindOf(batch[0]) === kind && sizeOf(batch) < batchBytesMax[kind]) batch.push(file);
    else {
      batch = [file];
      jobs.push(batch);
    }
  }
  return jobs;
}

/** Interleaves idle and CPU-bound jobs, longest first, so that no long job runs alone at the end. */
function inOrder(jobs) {
  const matches = (pattern, job) => !Array.isArray(job) && pattern.test(job);
  const sizes = new Map(jobs.map((job) => [job, matches(longFiles, job) ? Infinity : sizeOf(job)]));
  const positions = new Map();
  for (const waits of [true, false]) {
    const alike = jobs
      .filter((job) => matches(waitingFiles, job) === waits)
      .sort((a, b) => sizes.get(b) - sizes.get(a) || 0);
    // Idle jobs start earlier: a free CPU at the end would not speed them up.
    for (const [i, job] of alike.entries()) positions.set(job, ((i + 0.5) / alike.length) * (waits ? 0.85 : 1));
  }
  return jobs.sort((a, b) => positions.get(a) - positions.get(b));
}

function sizeOf(job) {
  return [job].flat().reduce((sum, file) => sum + statSync(join(root, file)).size, 0);
}
