/**
 * Separates a worker's main-thread time during a load into a cost per second, such as timers and reports, and a cost
 * per GB. Three workers load the same shards onto disk, from origins with different rate limits. In each run, a
 * least-squares line goes through the busiest worker's main-thread time over the duration of the load. Its slope is the
 * cost per second, and what remains at a duration of zero is the cost of the bytes. That includes what a load costs once.
 *
 * There is no TLS, and the digests are CRC-32C, so that two cores reach the highest rate. Both are work of I/O threads.
 */

import { MiB } from "../src/base/units.ts";
import { type Benchmark, type BenchmarkContext, bySize, round, summary } from "./lib/benchmark.ts";
import { inTurn } from "./lib/in-turns.ts";
import { usageOf } from "./lib/process-usage.ts";
import { describeModel, type Model, mountOrigin, startOrigin } from "./lib/shard-model.ts";
import { touchMemory } from "./lib/touch-memory.ts";
import { type Cluster, type Rig, withRig } from "./lib/unshaped-rig.ts";

export const loadRates: Benchmark = {
  name: "load-rates",
  repeatsItself: true,
  description: "main-thread time of a load with payload at several rates, as a cost per second and a cost per GB",
  run: (context) => withRig((rig) => run(context, rig)),
};

const workers = 3;
const threads = 2;
/** MB/s. */
const rates = [50, 100, 200];

type Sample = { readonly rate: number; readonly seconds: number; readonly mainSeconds: number };

async function run({ size, runs: asked, emit, note }: BenchmarkContext, rig: Rig): Promise<void> {
  const shardBytes = bySize(size, { full: 1024, quick: 256, smoke: 8 }) * MiB;
  const model: Model = { shards: 2, shardBytes, digest: "crc32c" };
  const bytes = model.shards * shardBytes;
  const gigabytes = bytes / 1e9;
  const cluster = await rig.cluster({ workers, threads });
  for (const rate of rates) {
    await mountOrigin(cluster, `/at-${rate}`, model, await startOrigin(rig, model, undefined, rate * 1e6));
  }
  const load = async (label: string, rate: number): Promise<Sample> => {
    const sample = await measure(cluster, rate, bytes);
    const { seconds, mainSeconds } = sample;
    note(`${label}, limit ${rate} MB/s: ${round(bytes / 1e6 / seconds)} MB/s, ${round(mainSeconds / gigabytes)} s/GB`);
    return sample;
  };
  const warmUps = bySize(size, { full: 2, quick: 2, smoke: 0 });
  for (let turn = 1; turn <= warmUps; turn++) await load(`warm-up ${turn}`, Math.max(...rates));
  const runs: Sample[][] = [];
  while (runs.length < (asked ?? bySize(size, { full: 3, quick: 3, smoke: 1 }))) {
    const samples: Sample[] = [];
    for (const rate of inTurn(rates, runs.length)) samples.push(await load(`run ${runs.length + 1}`, rate));
    runs.push(samples);
  }

  const conditions = `busiest of ${workers} workers with ${threads} threads, ${describeModel(model)}, caches on disk`;
  const report = (metric: string, unit: string, values: readonly number[]): void =>
    emit({ system: "headpond", metric, unit, ...summary(values), conditions });
  for (const [rate, samples] of Map.groupBy(runs.flat(), (sample) => sample.rate)) {
    const costs = samples.map(({ mainSeconds }) => mainSeconds / gigabytes);
    report(`main_s_per_gb_at_${rate}`, "s/GB", costs);
  }
  const lines = runs.map(fitLine);
  const perSecond = lines.map(({ slope }) => 1000 * slope);
  const perGigabyte = lines.map(({ intercept }) => intercept / gigabytes);
  report("main_ms_per_s", "ms/s", perSecond);
  report("main_s_per_gb", "s/GB", perGigabyte);
}

async function measure(cluster: Cluster, rate: number, bytes: number): Promise<Sample> {
  const path = `/at-${rate}/model`;
  await touchMemory(workers * bytes);
  const beganMs = performance.now();
  const usages = await usageOf(cluster.workers, () => cluster.load(path, bytes));
  const seconds = (performance.now() - beganMs) / 1000;
  await cluster.free(path);
  return { rate, seconds, mainSeconds: Math.max(...usages.map(({ mainSeconds }) => mainSeconds)) };
}

function fitLine(samples: readonly Sample[]): { slope: number; intercept: number } {
  const mean = (pick: (sample: Sample) => number): number =>
    samples.reduce((sum, sample) => sum + pick(sample), 0) / samples.length;
  const x = mean(({ seconds }) => seconds);
  const y = mean(({ mainSeconds }) => mainSeconds);
  const slope =
    mean(({ seconds, mainSeconds }) => (seconds - x) * (mainSeconds - y)) / mean(({ seconds }) => (seconds - x) ** 2);
  return { slope, intercept: y - slope * x };
}
