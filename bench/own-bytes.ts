/**
 * A small cold start beside unrelated work on its worker, over its time alone just before and after: a large start from a
 * slow folder of the same bucket, a start whose downloads hang, and a `free` of 10,000 models. It also times a worker with
 * these models from its restart until it has served a start. `--only large`, `hanging`, `restart` or `free` runs one part.
 */

import { randomBytes } from "node:crypto";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../src/base/units.ts";
import { connect } from "../src/client/connect.ts";
import { safetensors } from "../src/testing/fixtures/weight-files.ts";
import { ProcessCluster } from "../src/testing/processes/process-cluster.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round, summary } from "./lib/benchmark.ts";
import { startMemoryBuckets } from "./lib/memory-buckets.ts";
import { cpuSeconds, withDirectory } from "./lib/processes.ts";

const setUpTimeoutMs = 1_200_000;
const smallBytes = 6 * MiB;
const shardBytes = 64 * MiB;
const shards = 8;

export const ownBytes: Benchmark = {
  name: "own-bytes",
  description: "a small start beside a large start, a hanging one and a free of 10,000 models, vs. alone; a restart",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, only, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const [runs, count] = bySize(size, { full: [9, 10_000], quick: [5, 1000], smoke: [1, 20] } as const);
  // A store's latency makes up most of a small start.
  await using buckets = await startMemoryBuckets({ latencyMs: 20 });
  await using cluster = new ProcessCluster(directory);
  const sections = { log: { level: "warn" } };
  await cluster.startMaster({ sections });
  const startWorker = () =>
    cluster.startWorker("w1", { sections, settings: { files: "ready" }, readyTimeoutMs: setUpTimeoutMs });
  let worker = await startWorker();
  await using client = connect({ masters: cluster.masters, timeoutMs: setUpTimeoutMs });
  const options = { endpoint: buckets.endpoint, accessKeyId: "a", secretAccessKey: "b" };
  await client.mount("/models", "s3://bucket", { options });

  const until = async (isDone: () => boolean | Promise<boolean>, pauseMs = 20): Promise<void> => {
    const signal = AbortSignal.timeout(setUpTimeoutMs);
    while (!(await isDone())) await sleep(pauseMs, undefined, { signal });
  };
  const isLive = async () => (await client.cluster()).workers.some(({ state }) => state === "live");
  const put = (model: string, weightBytes: number, names = ["model.safetensors"]): void => {
    buckets.put(`bucket/${model}/config.json`, Buffer.from(JSON.stringify({ model })));
    for (const name of names) {
      const weights = Buffer.from(safetensors([weightBytes]));
      randomBytes(16).copy(weights, weights.length - 16);
      buckets.put(`bucket/${model}/${name}`, weights);
    }
  };
  const msToStart = async (model: string): Promise<number> => {
    const beganMs = performance.now();
    await using _ = await client.acquireModel(model, { holder: "a benchmark" });
    return performance.now() - beganMs;
  };
  let startCount = 0;
  const newModel = (): string => {
    put(`small/m${++startCount}`, smallBytes);
    return `small/m${startCount}`;
  };
  const timeStarts = async (): Promise<number[]> => {
    const times: number[] = [];
    while (times.length < runs) times.push(await sleep(100).then(() => msToStart(newModel())));
    return times;
  };
  /** `begin` returns what ends the other work. */
  const compare = async (part: string, conditions: string, begin: () => Promise<() => Promise<unknown>>) => {
    if ((only ?? part) !== part) return;
    const before = await timeStarts();
    const end = await begin();
    const beside = await timeStarts();
    await end();
    const alone = [...before, ...(await timeStarts())];
    const common = { metric: `start_beside_${part}_ms`, unit: "ms", conditions };
    emit({ system: "alone", ...common, ...summary(alone) });
    emit({
      system: "headpond",
      ...common,
      ...summary(beside),
      ratio: round(median(beside) / median(alone)),
      against: "alone",
    });
  };
  const startSlowly = (model: string, bytesPerSecond: number) => async () => {
    const names = Array.from({ length: shards }, (_, i) => `model-0000${i + 1}-of-0000${shards}.safetensors`);
    put(model, size === "smoke" ? MiB : shardBytes, names);
    const folder = { bytesPerSecond, requests: 0 };
    buckets.slowFolders.set(`bucket/${model}/`, folder);
    const job = await client.load(`/models/${model}`, { to: "worker=w1", isStart: true });
    await until(() => folder.requests >= shards);
    return () => job.cancel();
  };

  await until(isLive);
  await timeStarts();
  await compare("large", "the other model's objects share 8 MB/s", startSlowly("other/large", 8e6));
  await compare("hanging", "the other model's downloads get no byte", startSlowly("other/hanging", 0));
  if (only === "large" || only === "hanging") return;

  note(`loading ${count} models`);
  for (let i = 0; i < count; i++) put(`many/m${i}`, 100);
  await (await client.load("/models/many", { to: "all" })).done();
  const countIn = async (folder: string) => (await readdir(join(directory, "w1/files", folder)).catch(() => [])).length;
  const isExported = async () => (await countIn("many")) === count;
  await until(isExported, 1000);
  if ((only ?? "restart") === "restart") {
    for (const signal of ["SIGTERM", "SIGKILL"] as const) {
      note(`restarting after ${signal}`);
      const cold = newModel();
      await worker.process.stop(signal);
      await until(async () => !(await isLive()));
      const beganMs = performance.now();
      worker = await startWorker();
      note(
        `it listens after ${Math.round(performance.now() - beganMs)} ms, and ${cpuSeconds(worker.process)} s of CPU time`,
      );
      await until(isLive);
      await Promise.all([msToStart(cold), msToStart(`many/m${count - 1}`)]);
      note(`they have started after ${cpuSeconds(worker.process)} s of the worker's CPU time`);
      const conditions = `${count} cached models; after ${signal}, until a cold and a cached model have started`;
      const metric = `start_after_${signal === "SIGTERM" ? "restart" : "crash"}_s`;
      emit({ system: "headpond", metric, ...summary([(performance.now() - beganMs) / 1000]), unit: "s", conditions });
      await until(isExported, 1000);
      note(`all are exported again after ${Math.round(performance.now() - beganMs)} ms`);
    }
  }
  await compare("free", `${count} models are being freed`, async () => {
    await client.free("/models/many");
    return async () => {
      const beganMs = performance.now();
      note(`${await countIn("many")} of the ${count} models were left after the last start`);
      await until(async () => (await countIn(".versions/many")) === 0, 1000);
      note(`the others have gone after ${Math.round(performance.now() - beganMs)} ms more`);
    };
  });
}
