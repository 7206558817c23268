/**
 * Benchmark of `client.acquireModel` among many adapters: two clusters, one with 10 cached adapters and one with 5,000,
 * take turns. Acquiring a cached adapter may take at most 1.5 times as long in the large one.
 */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { WorkerId } from "../src/base/ids.ts";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, runOutstanding } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { startMaster, startWorker, withDirectory } from "./lib/processes.ts";

type Cluster = { readonly client: HeadpondClient; readonly store: string; readonly count: number };

const few = 10;
const setUpTimeoutMs = 600_000;

export const adapters: Benchmark = {
  name: "adapters",
  description: "acquiring a cached and a new adapter by name among 5,000, vs. among 10",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const many = bySize(size, { full: 5000, quick: 1000, smoke: 20 });
  const turns = bySize(size, { full: 10, quick: 5, smoke: 1 });
  const perTurn = bySize(size, { full: 20, quick: 10, smoke: 2 });
  await using closing = new AsyncDisposableStack();
  const clusters = new Map<string, Cluster>();
  for (const count of [few, many]) {
    note(`caching ${count} adapters`);
    clusters.set(`headpond, ${count} adapters`, await start(join(directory, String(count)), count, closing));
  }
  const measure = async (
    metric: string,
    conditions: string,
    time: (cluster: Cluster, turn: number) => Promise<number>,
  ) => {
    const results = new Map(Array.from(clusters.keys(), (system) => [system, [] as number[]]));
    // The first turn warms up.
    for (let turn = 0; turn <= turns; turn++) {
      for (const [system, cluster] of inTurn(clusters, turn)) {
        const ms = await time(cluster, turn);
        if (turn > 0) results.get(system)?.push(ms);
      }
    }
    emitTurns(emit, { metric, unit: "ms", conditions }, results, [...clusters.keys()].slice(0, 1));
  };
  await measure("acquire_cached_ms", "resolve, compare with the store, lease", async ({ client, count }, turn) => {
    const times: number[] = [];
    for (let i = 0; i < perTurn; i++)
      times.push(await acquire(client, `cached/a${((turn * perTurn + i) * 37) % count}`));
    return median(times);
  });
  await measure(
    "acquire_new_ms",
    "from its arrival in the store: resolve, load, export, lease",
    async (cluster, turn) => {
      await writeAdapter(cluster.store, `new/a${turn}`);
      return acquire(cluster.client, `new/a${turn}`);
    },
  );
}

async function acquire(client: HeadpondClient, name: string): Promise<number> {
  const beganMs = performance.now();
  await using _model = await client.acquireModel(name, { holder: "benchmark", worker: "w1" as WorkerId });
  return performance.now() - beganMs;
}

/** Returns once the worker exports all adapters. */
async function start(directory: string, count: number, closing: AsyncDisposableStack): Promise<Cluster> {
  const store = join(directory, "store");
  await runOutstanding(count, 16, (i) => writeAdapter(store, `cached/a${i}`));
  const master = await startMaster(directory);
  closing.defer(() => master.process.stop().then(() => {}));
  const worker = await startWorker(directory, master.address, {}, "w1", process.env, { files: "ready" });
  closing.defer(() => worker.process.stop().then(() => {}));
  const client = closing.use(connect({ masters: [master.address], timeoutMs: setUpTimeoutMs }));
  await client.mount("/models", `file://${store}`, { readOnly: true });
  const { state } = await (await client.load("/models/cached")).done();
  if (state !== "succeeded") throw new Error(`the load of ${count} adapters ended as ${state}`);
  const signal = AbortSignal.timeout(setUpTimeoutMs);
  for (;;) {
    const models = await client.models({ limit: count, signal });
    if (models.filter(({ places }) => places[0]?.directory !== undefined).length === count) break;
    await sleep(count / 2);
  }
  return { client, store, count };
}

async function writeAdapter(store: string, name: string): Promise<void> {
  await mkdir(join(store, name), { recursive: true });
  await writeFile(join(store, name, "adapter_config.json"), "{}");
  await writeFile(join(store, name, "adapter_model.safetensors"), name.padEnd(1000));
}
