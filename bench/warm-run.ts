/**
 * The time from `headpond run` until its engine starts, for a cached model of a bucket that answers after 40 ms.
 * `--only restarted` compares `load --path` just after a restart of the worker with the same command a moment later.
 */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../src/base/units.ts";
import { type TestCluster, withCluster } from "../src/testing/processes/cluster.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { emitTurns } from "./lib/in-turns.ts";
import { withDirectory } from "./lib/processes.ts";
import { headpond, startBucket, startNode, timeScript, writeShards } from "./lib/start-rig.ts";

export const warmRun: Benchmark = {
  name: "warm-run",
  description: "time until `run` starts the engine of a cached model",
  run: (context) => withDirectory((directory) => (context.only === "restarted" ? restarted : run)(context, directory)),
};

/** The previous run's helper process ends in this time. */
const pauseMs = 700;

async function restarted({ size, emit }: BenchmarkContext, directory: string): Promise<void> {
  await mkdir(join(directory, "acme"));
  await writeShards(join(directory, "acme/model"), 8 * MiB);
  const times = { headpond: [] as number[], running: [] as number[] };
  const measure = async (cluster: TestCluster): Promise<void> => {
    const start = async (): Promise<number> => {
      const beganMs = performance.now();
      const { code, stderr } = await cluster.run("load", "acme/model", "--path");
      if (code !== 0) throw new Error(stderr);
      return performance.now() - beganMs;
    };
    await cluster.run("mount", "/models", `file://${directory}`);
    await start();
    for (let turn = 0; turn < bySize(size, { full: 9, quick: 3, smoke: 1 }); turn++) {
      await cluster.restartWorker(0, "SIGTERM");
      times.headpond.push(await start());
      await sleep(3 * pauseMs);
      times.running.push(await start());
    }
  };
  await withCluster(1, measure, { worker: () => ({ files: "ready" }) });
  const row = { metric: "restarted_start_ms", unit: "ms", conditions: "4 cached shards" } as const;
  emitTurns(emit, row, new Map(Object.entries(times)), ["running"]);
}

async function run({ size, emit }: BenchmarkContext, directory: string): Promise<void> {
  await writeShards(join(directory, "model"), 8 * MiB);
  await using bucket = await startBucket(join(directory, "model"), ["none"]);
  await using node = await startNode(join(directory, "node"), { bucket, digest: "none" });
  const environment = { ...node.environment, XDG_CACHE_HOME: join(directory, "cache") };
  // The helper outlives the engine, and would keep the pipes open.
  const time = () =>
    sleep(pauseMs).then(() => timeScript(`${headpond} run acme/model -- true &> /dev/null`, environment));
  // The first run loads the model, and fills the compile cache.
  await time();
  const times: number[] = [];
  while (times.length < bySize(size, { full: 9, quick: 3, smoke: 1 })) times.push(1000 * (await time()));
  emitTurns(
    emit,
    { metric: "warm_run_ms", unit: "ms", conditions: "4 cached shards" },
    new Map([["headpond", times]]),
    [],
  );
}
