/**
 * Publishes, starts and prunes 5,000 versions of one model, of which about twenty exist at a time. Reports by tenths of the run
 * what the master and each worker hold after a garbage collection, and what a version costs. Neither should rise in the second half.
 * A policy follows the model. The loop waits for its alias only after each tenth, so it skips versions.
 */

import { randomFillSync } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { WorkerId } from "../src/base/ids.ts";
import { KiB, MiB } from "../src/base/units.ts";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import { safetensors } from "../src/testing/fixtures/weight-files.ts";
import { measureMemory, memoryProbeEnvironment } from "../src/testing/processes/memory-probe.ts";
import { type Benchmark, type BenchmarkContext, bySize, round } from "./lib/benchmark.ts";
import { cpuSeconds, residentBytes, startMaster, startWorker, withDirectory } from "./lib/processes.ts";

const model = "/models/acme/rl";
const workers = ["w1", "w2"] as WorkerId[];
const keptVersions = 17;
const prunedAtOnce = 10;
/** Too large to be packed with other files. */
const weightBytes = 128 * KiB;
/** A larger cache keeps deleted versions for ten minutes, so its contents would depend on the speed of the loop. */
const cacheCapacity = "4MiB";
const rolloutTimeoutMs = 120_000;

export const versionChurn: Benchmark = {
  name: "version-churn",
  description: "memory and time per version over 5,000 rounds of publish, start and prune, by tenths",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const perTenth = bySize(size, { full: 500, quick: 75, smoke: 1 });
  const environment = { ...process.env, ...memoryProbeEnvironment };
  await using closing = new AsyncDisposableStack();
  const master = await startMaster(directory, environment);
  const servers = new Map([["master", master.process]]);
  closing.defer(async () => void (await Promise.all(Array.from(servers.values(), (each) => each.stop()))));
  for (const id of workers) {
    const settings = { files: "ready", dirs: [{ path: join(directory, id), capacity: cacheCapacity }] };
    servers.set(id, (await startWorker(directory, master.address, {}, id, environment, settings)).process);
  }
  const client = closing.use(connect({ masters: [master.address] }));
  const [store, saved] = [join(directory, "store"), join(directory, "saved")];
  for (const each of [store, saved]) await mkdir(each);
  await writeFile(join(saved, "config.json"), "{}");
  await client.mount("/models", `file://${store}`);
  await client.policies.set("rl", { match: [model], to: "all", keep: 2, alias: "prod" });

  const atHalf = new Map<string, number>();
  for (let tenth = 1, version = 1; tenth <= 10; tenth++) {
    const conditions = `versions ${version} to ${tenth * perTenth}`;
    const report = (system: string, metric: string, unit: string, value: number): void => {
      const earlier = atHalf.get(`${system} ${metric}`);
      if (tenth === 5) atHalf.set(`${system} ${metric}`, value);
      const compared = earlier === undefined ? {} : { ratio: round(value / earlier), against: "the fifth tenth" };
      emit({ system, metric: `${metric}_${tenth}`, value: round(value), unit, runs: 1, conditions, ...compared });
    };
    note(conditions);
    const cpuBefore = new Map(Array.from(servers, ([name, server]) => [name, cpuSeconds(server)]));
    const beganMs = performance.now();
    for (; version <= tenth * perTenth; version++) await cycle(client, saved, version);
    report("cluster", "version_ms", "ms", (performance.now() - beganMs) / perTenth);
    await untilRolledOut(client, version - 1);
    for (const [name, server] of servers) {
      report(name, "version_cpu_ms", "ms", (1000 * (cpuSeconds(server) - (cpuBefore.get(name) ?? 0))) / perTenth);
      // Before the collection, as an operator sees it.
      report(name, "rss", "MiB", residentBytes(server) / MiB);
      report(name, "heap", "MiB", (await measureMemory(server.pid)).liveBytes / MiB);
    }
  }
}

async function cycle(client: HeadpondClient, saved: string, version: number): Promise<void> {
  const weights = safetensors([weightBytes], 0);
  await writeFile(join(saved, "model.safetensors"), randomFillSync(weights, weights.length - weightBytes));
  const published = await client.publish(saved, "acme/rl");
  const worker = workers[version % workers.length] as WorkerId;
  await (await client.acquireModel(`acme/rl@${published.version}`, { holder: "benchmark", worker })).release();
  if (version % prunedAtOnce !== 0) return;
  const plan = [];
  for await (const old of client.policies.planPrune(model, { keep: keptVersions })) plan.push(old);
  for await (const _ of client.policies.prune(plan));
}

async function untilRolledOut(client: HeadpondClient, version: number): Promise<void> {
  const signal = AbortSignal.timeout(rolloutTimeoutMs);
  while ((await client.aliases.list({ signal }))[0]?.target.path !== `${model}/v${version}`) await sleep(50);
}
