/**
 * The CPU cost of tracing. Two clusters of a master and two workers take turns: one exports every span to a collector,
 * and the other has tracing off. The target is at most 1.02 times the CPU time per GB.
 */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { KiB, MiB } from "../src/base/units.ts";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import type { ServerProcess } from "../src/testing/processes/role-process.ts";
import { TraceCollector } from "../src/testing/trace-collector.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { usageOf } from "./lib/process-usage.ts";
import { freePort, startMaster, startWorker, withDirectory } from "./lib/processes.ts";
import { writeRandomFile } from "./lib/random-file.ts";
import { rangeRequests, readRanges, signedHead } from "./lib/range-readers.ts";

export const tracingCost: Benchmark = {
  name: "tracing",
  description: "CPU per GB with every span exported, vs. tracing off: loads, and S3 reads of a cached file",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const path = "/store/model.safetensors";
/** Exports are sent within the turn that they belong to. */
const exportDelayMs = 200;

type Cluster = { readonly client: HeadpondClient; readonly s3Port: number; readonly nodes: readonly ServerProcess[] };
type Workload = {
  readonly metric: string;
  readonly conditions: string;
  readonly bytes: number;
  readonly prepare?: (cluster: Cluster) => Promise<void>;
  readonly work: (cluster: Cluster) => Promise<void>;
};

async function run({ size, only, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const fileBytes = bySize(size, { full: 512, quick: 256, smoke: 16 }) * MiB;
  const turnCount = bySize(size, { full: 60, quick: 24, smoke: 1 });
  const store = join(directory, "store");
  await writeRandomFile(store, "model.safetensors", fileBytes);
  await using running = new AsyncDisposableStack();
  const collector = await TraceCollector.start();
  running.defer(() => collector.close());
  const traced = { OTEL_EXPORTER_OTLP_ENDPOINT: collector.url, OTEL_BSP_SCHEDULE_DELAY: String(exportDelayMs) };
  const clusters = new Map<string, Cluster>();
  for (const [name, variables] of Object.entries({ "tracing-on": traced, "tracing-off": {} })) {
    clusters.set(name, await startCluster(join(directory, name), store, variables, running));
  }
  for (const { metric, conditions, bytes, prepare, work } of workloads(fileBytes, size === "smoke" ? 1 : 8)) {
    if (only !== undefined && only !== metric) continue;
    note(metric);
    const turns = new Map([...clusters.keys()].map((name) => [name, [] as number[]]));
    for (let turn = size === "smoke" ? 0 : -4; turn < turnCount; turn++) {
      for (const [name, cluster] of inTurn(clusters, Math.abs(turn))) {
        await prepare?.(cluster);
        const usages = await usageOf(cluster.nodes, () => work(cluster).then(() => sleep(exportDelayMs + 50)));
        const seconds = usages.reduce((sum, { liveThreadSeconds }) => sum + liveThreadSeconds, 0);
        // Negative turns warm up.
        if (turn >= 0) turns.get(name)?.push(seconds / (bytes / 1e9));
      }
    }
    emitTurns(emit, { metric, unit: "s/GB", conditions: `${conditions}; master and workers` }, turns, ["tracing-off"]);
  }
  if (collector.requests.length === 0) throw new Error("no spans were exported");
}

function workloads(fileBytes: number, passes: number): Workload[] {
  const reads = (metric: string, rangeBytes: number, count: number): Workload => ({
    metric,
    conditions: `${count} S3 GETs of ${rangeBytes / KiB} KiB from a cached file over 4 connections, one span each`,
    bytes: count * rangeBytes,
    work: ({ s3Port }) => readRanges(s3Port, 4, rangeRequests(signedHead(s3Port, path), count, rangeBytes, fileBytes)),
  });
  return [
    {
      metric: "load_cpu_s_per_gb",
      conditions: `${fileBytes / MiB} MiB loaded from a directory onto 2 workers`,
      bytes: 2 * fileBytes,
      prepare: async ({ client }) => {
        await client.free(path);
        while ((await client.location(path)).holders.length > 0) await sleep(20);
      },
      work: ({ client }) => load(client),
    },
    reads("read_cpu_s_per_gb", 8 * MiB, (passes * fileBytes) / (8 * MiB)),
    // No target: this shows the cost of one span.
    reads("small_read_cpu_s_per_gb", 4 * KiB, passes * 125),
  ];
}

async function startCluster(
  directory: string,
  store: string,
  variables: object,
  running: AsyncDisposableStack,
): Promise<Cluster> {
  await mkdir(directory);
  const environment = { ...process.env, ...variables };
  const { address, process: master } = await startMaster(directory, environment);
  running.defer(() => master.stop());
  const nodes = [master];
  const s3Port = await freePort();
  for (const [id, gateways] of Object.entries({ w1: { s3: `127.0.0.1:${s3Port}` }, w2: {} })) {
    const { process: worker } = await startWorker(directory, address, gateways, id, environment);
    running.defer(() => worker.stop());
    nodes.push(worker);
  }
  const client = running.use(connect({ masters: [address] }));
  while ((await client.workers()).workers.length < 2) await sleep(50);
  await client.mount("/store", `file://${store}`, { readOnly: true });
  await load(client);
  return { client, s3Port, nodes };
}

async function load(client: HeadpondClient): Promise<void> {
  const { state, failed } = await (await client.load(path, { to: "all" })).done();
  if (state !== "succeeded") throw new Error(`load ${state}: ${JSON.stringify(failed)}`);
}
