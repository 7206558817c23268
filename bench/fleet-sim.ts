/**
 * Simulates loading a model of 5 GB shards onto 1,000 machines with 100 Gbit/s links, using the workers' real scheduler
 * and claims code, with the CPU cost of runs, bytes and reports. A simulated block stands for a run of 64 MiB, and a hop
 * takes one step. Also simulates eight machines with real block sizes and an object store with 90 MB/s per connection,
 * and compares the simulator with real processes.
 *
 * A simulated second of 1,000 machines takes about three minutes of CPU time, and several GB of memory. `--quick` has 40
 * machines, and a metric names any other number: `--only first_shard_s_200`.
 */

import { readFileSync } from "node:fs";
import { MiB } from "../src/base/units.ts";
import { benchmarksPage, measuredRow, numberOf } from "../src/testing/docs/benchmark-tables.ts";
import { boundMs, eightWorkers } from "../src/testing/fleet/fleet-cases.ts";
import { type FleetCase, type FleetOutcome, FleetSimulator } from "../src/testing/fleet/fleet-simulator.ts";
import { whyNoNamespaces } from "../src/testing/processes/network-namespaces.ts";
import { automaticThreads, scaledLimits } from "../src/worker/scaled-limits.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { describeCase, type ShapedCase } from "./lib/shaped-case.ts";
import { runShaped } from "./lib/shaped-process.ts";

const gigabytesPerSecond = 1e9;
const runBytes = 64 * MiB;
/** Buffered writes to one file of ext4, by any number of threads. Measured on Skylake. */
const fileBytesPerSecond = 2.6e9;
/** A coordinator's main-thread time for one report. An estimate: an HTTP request, and a reply that lists the ring. */
const reportMs = 0.2;
const memoryBytes = 2e12;
/** The cores that a worker uses by default on a machine with 200. */
const cores = automaticThreads(200, memoryBytes);
const fast = {
  seed: 1,
  linkBytesPerSecond: 12.5 * gigabytesPerSecond,
  originBytesPerSecond: 12.5 * gigabytesPerSecond,
  fileBytes: 5e9,
  peerReadsMax: scaledLimits({
    memoryBytes,
    threads: cores,
    disks: 1,
    originConcurrency: "auto",
    peerConcurrency: "auto",
  }).fetcher.peerReadsMax,
} as const;
/** Each repetition of `--runs` takes the next seed. */
let fleetSeed = 0;

export const fleetSim: Benchmark = {
  name: "fleet-sim",
  description: "simulated load of a sharded model over 100 Gbit/s links, with the real scheduling code",
  run,
};

async function run(context: BenchmarkContext): Promise<void> {
  const { only, size } = context;
  // A quick run measures only the fleet. The other cases take minutes, and run only on request.
  const isWhole = only === undefined && size !== "quick";
  if (only === undefined || /_[0-9]+$/.test(only)) await fleet(context);
  if (isWhole || only === "object_store_bytes_per_s") await objectStore(context);
  if (isWhole || only === "model_error") await modelError(context);
}

/** A worker's published CPU time: per GB on all threads with TLS, and per GB and per second on its main thread. */
function publishedCost(): { all: number; main: number; mainMsPerSecond: number } {
  const page = readFileSync(benchmarksPage, "utf8");
  const figure = (benchmark: string, metric: string): number => numberOf(measuredRow(page, benchmark, metric).value);
  return {
    all: figure("load-unshaped", "cpu_s_per_gb_tls"),
    // At the rates of a small machine, the cost per byte can be lost in the noise. It is at least that without payload.
    main: Math.max(figure("load-rates", "main_s_per_gb"), figure("fast-links", "ring_main_s_per_gb")),
    mainMsPerSecond: figure("load-rates", "main_ms_per_s"),
  };
}

function cpuModel(): NonNullable<FleetCase["cpu"]> {
  const { all, main, mainMsPerSecond } = publishedCost();
  // Runs and reports get the part of each second that the other work leaves, so they take longer.
  const freeShare = 1 - mainMsPerSecond / 1000;
  return {
    runMs: (1000 * main * runBytes) / 1e9 / freeShare,
    reportMs: reportMs / freeShare,
    fileBytesPerSecond,
    bytesPerSecond: (cores / all) * gigabytesPerSecond,
  };
}

function fleetOf({ size, only }: BenchmarkContext): FleetCase {
  return {
    ...fast,
    cpu: cpuModel(),
    workers: Number(only?.split("_").at(-1) ?? bySize(size, { full: 1000, quick: 40, smoke: 20 })),
    files: bySize(size, { full: 28, quick: 10, smoke: 2 }),
    blockBytes: runBytes,
    limits: { runBlocksMax: 1 },
    stepMs: 5,
    roundTripMs: 2,
    startWithinMs: 200,
    isSettled: true,
  };
}

async function fleet(context: BenchmarkContext): Promise<void> {
  const { emit } = context;
  const given = { ...fleetOf(context), seed: ++fleetSeed };
  const cost = publishedCost();
  const { workers, files = 1 } = given;
  const { originBytes, reports, reportBytes, slowestMs, fileDoneMs } = await simulate(context, given);
  const conditions = `simulated: ${workers} workers of 100 Gbit/s and ${cores} cores, origin 100 Gbit/s, ${files} shards of 5 GB, ${cost.all} CPU s/GB with TLS, ${cost.main} s/GB and ${cost.mainMsPerSecond} ms/s on the main thread, ${fileBytesPerSecond / 1e9} GB/s per file, ${given.stepMs} ms a hop, seed ${given.seed}`;
  const seconds = slowestMs / 1000;
  const bytes = files * given.fileBytes;
  const figures = [
    { metric: `aggregate_bytes_per_s_${workers}`, value: (workers * bytes) / seconds, unit: "B/s" },
    { metric: `first_shard_s_${workers}`, value: (fileDoneMs[0] ?? 0) / 1000, unit: "s" },
    { metric: `bound_ratio_${workers}`, value: slowestMs / boundMs(given), unit: "1" },
    { metric: `origin_amplification_${workers}`, value: originBytes / bytes, unit: "1" },
    // Counted at the workers that coordinate the files; the masters see only the start and end of a load.
    { metric: `coordinator_reports_per_s_${workers}`, value: reports / seconds, unit: "1/s" },
    { metric: `coordinator_bytes_per_s_${workers}`, value: reportBytes / seconds, unit: "B/s" },
  ];
  for (const { metric, value, unit } of figures) {
    emit({ system: "headpond", metric, value: round(value), unit, runs: 1, conditions });
  }
}

/** Measures a store whose limit is per connection, so that a worker must open enough connections. */
async function objectStore(context: BenchmarkContext): Promise<void> {
  const files = bySize(context.size, { full: 28, quick: 7, smoke: 1 });
  const connection = { bytesPerSecond: 90e6, firstByteMs: 40 };
  const given: FleetCase = {
    ...fast,
    cpu: cpuModel(),
    originBytesPerSecond: 100 * gigabytesPerSecond,
    originConnection: connection,
    workers: 8,
    files,
    blockBytes: 4 * MiB,
    stepMs: 2,
    roundTripMs: 1,
    startWithinMs: 20,
  };
  const { slowestMs } = await simulate(context, given);
  context.emit({
    system: "headpond",
    metric: "object_store_bytes_per_s",
    value: round((files * given.fileBytes) / (slowestMs / 1000)),
    unit: "B/s",
    runs: 1,
    conditions: `simulated: what each of 8 workers of 100 Gbit/s gets of ${files} shards of 5 GB from a store that gives 90 MB/s on a connection after 40 ms`,
  });
}

/** The most by which simulated and real times of the same cases differ. */
async function modelError(context: BenchmarkContext): Promise<void> {
  const { size, note, emit } = context;
  const why = whyNoNamespaces();
  if (why !== false || size === "smoke")
    return note(`model_error is left out: ${why === false ? "it takes minutes" : why}`);
  const runs = bySize(size, { full: 3, quick: 1, smoke: 1 });
  const errors: number[] = [];
  const texts: string[] = [];
  for (const workers of [4, 8, 16]) {
    const rate = Math.min(20e6, 160e6 / workers);
    const given: ShapedCase = {
      system: "headpond",
      nodes: workers,
      nodeBytesPerSecond: rate,
      originBytesPerSecond: rate,
      fileBytes: 100 * MiB,
      warmBytes: 60 * MiB,
    };
    const real: number[] = [];
    for (let n = 0; n < runs; n++)
      real.push(1000 * Math.max(...(await runShaped(given)).seconds.map((one) => one ?? 0)));
    const model = { ...eightWorkers, workers, fileBytes: given.fileBytes, linkBytesPerSecond: rate };
    const { slowestMs } = await simulate(context, { ...model, originBytesPerSecond: rate });
    errors.push(Math.abs(median(real) - slowestMs) / median(real));
    texts.push(`${workers}: ${(median(real) / 1000).toFixed(2)} s, simulated ${(slowestMs / 1000).toFixed(2)} s`);
    note(`${describeCase(given)}: ${texts.at(-1)}`);
  }
  const conditions = `real processes with shaped links against the simulator, 100 MiB, machines ${texts.join("; ")}`;
  emit({ system: "headpond", metric: "model_error", value: round(Math.max(...errors)), unit: "1", runs, conditions });
}

async function simulate(
  { note }: BenchmarkContext,
  given: FleetCase,
): Promise<FleetOutcome & { readonly slowestMs: number }> {
  const cpu = process.cpuUsage();
  const simulator = new FleetSimulator(given);
  const progress = setInterval(() => {
    note(`${(simulator.nowMs / 1000).toFixed(1)} s simulated, of at least ${(boundMs(given) / 1000).toFixed(1)} s`);
  }, 30_000);
  const outcome = await simulator.run().finally(() => clearInterval(progress));
  const slowestMs = Math.max(...outcome.doneMs.map((ms) => ms ?? Number.POSITIVE_INFINITY));
  const cpuSeconds = process.cpuUsage(cpu).user / 1e6;
  const times = `${(slowestMs / 1000).toFixed(1)} s of ${(boundMs(given) / 1000).toFixed(1)} s`;
  note(`${given.workers} workers: ${times}; ${outcome.steps} steps, ${cpuSeconds.toFixed(0)} s of CPU`);
  return { ...outcome, slowestMs };
}
