/**
 * Benchmark of what a load costs a worker, per GB (10^9 bytes) and without link limits. Three workers load the shards of
 * a model from an S3 bucket in memory into caches on disk. The baseline, `plain`, is a chain of three relays that
 * receive, hash, write and forward the same bytes; the first also computes the digest. In both, two of three nodes
 * forward. Workers have their default settings, and are measured until they have the model in the page
 * cache, which the relays do not. A second cluster, `no read-ahead`, writes with direct I/O. The three take turns, and
 * ratios are taken round by round, after at least 2 GB of warm-up.
 *
 * `--only METRIC` runs just the part that yields the metric, and no second cluster:
 *
 * - `cpu_s_per_gb`, `main_thread_s_per_gb`, `bytes_per_s`, `read_back`, and `first_load_extra_cpu_s`, by which a worker's
 *   first load after its start exceeds the later ones: shards with SHA-256, as on the Hub. Append `_tls` for TLS on all
 *   links, and then `_crc64nvme`, `_crc32c` or `_no_digest` for other shards.
 * - `sparse_read_share`: the part of the model that is fetched for a client that reads a quarter of it. With `_all_ranks`,
 *   four clients read a quarter each, and the mean worker also fetches the blocks that it owns for the others.
 * - `serial_share`: the main thread's CPU time in a scale model (`lib/scale-model.ts`), in which a block of 64 KiB stands
 *   for a run of 64 MiB, over `cpu_s_per_gb`. In `serial_share_blocks`, a block of 4 KiB stands for one of 4 MiB, so it
 *   also counts the work for each block and the runs that the scheduler really chooses.
 * - `thread_imbalance`: the busiest of 16 I/O threads over their mean, on one file.
 * - `https_cpu_s_per_gb`, `https_main_thread_s_per_gb`: one worker with an HTTPS origin, compared with curl.
 */

import { execFile } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { KiB, MiB } from "../src/base/units.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { makeCertificate } from "./lib/certificates.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { type Usage, usageOf } from "./lib/process-usage.ts";
import { describeModel, type Model, mountOrigin, startOrigin } from "./lib/shard-model.ts";
import { touchMemory } from "./lib/touch-memory.ts";
import { type Cluster, type ClusterOptions, type Rig, withRig } from "./lib/unshaped-rig.ts";

const workers = 3;
const threads = 2;
const modelPath = "/origin/model";
/** A byte of a scale model stands for this many. */
const scale = 1024;

export const loadUnshaped: Benchmark = {
  name: "load-unshaped",
  repeatsItself: true,
  description: "CPU time per GB loaded without link limits, vs. plain relays and curl",
  run,
};

/** One load. Values are per GB of the model, and the mean of the nodes. */
type Sample = {
  readonly cpu: number;
  readonly main: number;
  readonly readBack: number;
  readonly bytesPerSecond: number;
  readonly nodes: readonly Usage[];
};

const costs: Readonly<Record<string, { readonly unit: string; readonly pick: (sample: Sample) => number }>> = {
  cpu_s_per_gb: { unit: "s/GB", pick: ({ cpu }) => cpu },
  main_thread_s_per_gb: { unit: "s/GB", pick: ({ main }) => main },
  bytes_per_s: { unit: "B/s", pick: ({ bytesPerSecond }) => bytesPerSecond },
  read_back: { unit: "1", pick: ({ readBack }) => readBack },
};
const firstLoad = "first_load_extra_cpu_s";
const costMetric = new RegExp(
  `^(?:${[...Object.keys(costs), firstLoad].join("|")})((?:_tls)?(?:_crc64nvme|_crc32c|_no_digest)?)$`,
);
const noReadAhead = "no read-ahead";

const scaleModels: Readonly<Record<string, { readonly blockBytes: number; readonly runBlocks?: number }>> = {
  serial_share: { blockBytes: 64 * KiB, runBlocks: 1 },
  serial_share_blocks: { blockBytes: 4 * KiB },
};

async function run(context: BenchmarkContext): Promise<void> {
  const { size, only } = context;
  const standard = ["cpu_s_per_gb_tls", "sparse_read_share", "serial_share", "serial_share_blocks", "thread_imbalance"];
  const metrics = only === undefined ? bySize(size, { full: standard, quick: standard, smoke: [] }) : [only];
  let cpuPerGb: number | undefined;
  if (only === undefined) cpuPerGb = await besideRelays(context, size === "smoke" ? "_tls" : "");
  for (const metric of metrics) {
    const variant = costMetric.exec(metric)?.[1];
    if (variant !== undefined) await besideRelays(context, variant);
    else if (metric in scaleModels) await serialShare(context, metric, cpuPerGb ?? (await besideRelays(context, "")));
    else if (metric === "thread_imbalance") await threadImbalance(context);
    else if (/^sparse_read_share(_all_ranks)?$/.test(metric)) {
      for (let i = 0; i < (context.runs ?? 1); i++) await sparseRead(context, metric);
    } else if (metric.startsWith("https_")) await besideCurl(context);
    else throw new Error(`no metric ${metric}: the header of bench/load-unshaped.ts lists them`);
  }
  if (only === undefined) await besideCurl(context);
}

/** Emits the costs of one variant, and returns its `cpu_s_per_gb`. */
function besideRelays(context: BenchmarkContext, variant: string): Promise<number> {
  const { size, only, emit, note } = context;
  const named = /crc64nvme|crc32c/.exec(variant)?.[0] as Model["digest"];
  const model: Model = {
    shards: bySize(size, { full: 6, quick: 3, smoke: 2 }),
    shardBytes: bySize(size, { full: 512, quick: 256, smoke: 8 }) * MiB,
    digest: variant.endsWith("_no_digest") ? undefined : (named ?? "sha256"),
  };
  const bytes = model.shards * model.shardBytes;
  const warmUps = bySize(size, { full: 1, quick: 3, smoke: 0 });
  const runs = context.runs ?? bySize(size, { full: 5, quick: 3, smoke: 1 });
  return withRig(async (rig) => {
    const tls = variant.startsWith("_tls") ? await makeCertificate(rig.directory) : undefined;
    const originPort = await startOrigin(rig, model, tls);
    const systems = new Map<string, () => Promise<Sample>>();
    for (const readAhead of size === "smoke" || only !== undefined ? (["auto"] as const) : (["auto", "off"] as const)) {
      const cluster = await rig.cluster({ workers, threads, tls, readAhead });
      await mountOrigin(cluster, "/origin", model, originPort, tls);
      systems.set(readAhead === "auto" ? "headpond" : noReadAhead, () => measureLoad(cluster, modelPath, bytes));
    }
    const relays = await rig.relays(workers, originPort, model.digest, tls);
    systems.set("plain", async () => {
      const sample = await measure(relays.processes, bytes, () => relays.relay(bytes));
      await relays.free();
      return sample;
    });

    const samples = new Map([...systems.keys()].map((system) => [system, [] as Sample[]]));
    for (let turn = 0; turn < warmUps + runs; turn++) {
      for (const [system, once] of inTurn(systems, turn)) {
        await touchMemory(workers * bytes);
        const sample = await once();
        samples.get(system)?.push(sample);
        note(`${turn < warmUps ? "warm-up" : "run"}${variant}, ${system}: ${shown(sample)}`);
      }
    }

    const conditions = `${workers} workers with ${threads} threads, ${describeModel(model)}, caches on disk${tls === undefined ? "" : ", TLS"}; loopback`;
    const measured = (system: string, pick: (sample: Sample) => number): number[] =>
      samples.get(system)?.slice(warmUps).map(pick) ?? [];
    for (const [name, { unit, pick }] of Object.entries(costs)) {
      const turns = new Map([...systems.keys()].map((system) => [system, measured(system, pick)]));
      const common = { metric: `${name}${variant}`, unit, conditions };
      emitTurns(emit, common, turns, name === "read_back" ? [] : ["plain"]);
      if (name !== "cpu_s_per_gb" || !turns.delete("plain") || !turns.has(noReadAhead)) continue;
      emitTurns((result) => result.against !== undefined && emit(result), common, turns, [noReadAhead]);
    }
    const steady = (system: string): number => median(measured(system, ({ cpu }) => cpu));
    for (const [system, [first]] of warmUps === 0 ? [] : samples) {
      const value = round((((first as Sample).cpu - steady(system)) * bytes) / 1e9);
      emit({ system, metric: `${firstLoad}${variant}`, value, unit: "s", runs: 1, conditions });
    }
    return steady("headpond");
  });
}

/** As in expert parallelism: a rank reads every fourth tensor of each shard from its own worker. */
function sparseRead({ size, emit }: BenchmarkContext, metric: string): Promise<void> {
  const nodes = 4;
  const ranks = metric.endsWith("_all_ranks") ? nodes : 1;
  // One rank alone causes every origin read.
  const counters = `headpond_worker_${ranks === 1 ? "origin" : "(?:origin|peer_received)"}_bytes_total`;
  // Not a multiple of the block size, so that neighbours share blocks.
  const tensorBytes = 42 * MiB;
  const tensors = bySize(size, { full: 24, quick: 12, smoke: 4 });
  const model: Model = { shards: 2, shardBytes: tensors * tensorBytes, digest: "sha256" };
  return withRig(async (rig) => {
    const { cluster } = await startModel(rig, model, { workers: nodes, threads });
    const { client } = cluster;
    const read = async (address: string, rank: number): Promise<void> => {
      for (let shard = 0; shard < model.shards; shard++) {
        const { id } = (await client.open(`${modelPath}/shard-0${shard}`)).descriptor;
        for (let at = rank * tensorBytes; at < model.shardBytes; at += nodes * tensorBytes) {
          const headers = { range: `bytes=${at}-${at + tensorBytes - 1}` };
          const response = await fetch(`http://${address}/v1/files/${id}`, { headers });
          if ((await response.bytes()).length !== tensorBytes) throw new Error(`a read ended with ${response.status}`);
        }
      }
    };
    await Promise.all((await client.workers()).workers.slice(0, ranks).map(({ data }, rank) => read(data, rank)));
    // Workers may keep fetching after the last read.
    let fetched = 0;
    for (let before = -1; fetched !== before; await sleep(1000)) {
      [before, fetched] = [fetched, await cluster.total(counters)];
    }
    const value = round(fetched / ranks / (model.shards * model.shardBytes));
    const conditions = `${ranks} of ${nodes} workers have a reader, ${describeModel(model)}, tensors of ${tensorBytes / MiB} MiB`;
    emit({ system: "headpond", metric, value, unit: "1", runs: 1, conditions });
  });
}

function serialShare(context: BenchmarkContext, metric: string, cpuPerGb: number): Promise<void> {
  const { size, emit, note } = context;
  const { blockBytes, runBlocks } = scaleModels[metric] as (typeof scaleModels)[string];
  const model: Model = {
    shards: bySize(size, { full: 14, quick: runBlocks === undefined ? 4 : 14, smoke: 1 }),
    shardBytes: 5 * MiB,
    digest: "crc64nvme",
  };
  const environment = {
    NODE_OPTIONS: `--import=${new URL("lib/scale-model.ts", import.meta.url)}`,
    SCALE_BLOCK_BYTES: String(blockBytes),
    ...(runBlocks === undefined ? {} : { SCALE_RUN_BLOCKS: String(runBlocks) }),
  };
  return withRig(async (rig) => {
    const { cluster } = await startModel(rig, model, { workers, threads, environment, readAhead: "off" });
    const { blockSizeBytes } = (await cluster.client.open(`${modelPath}/shard-00`)).descriptor;
    if (blockSizeBytes !== blockBytes) throw new Error(`lib/scale-model.ts left blocks of ${blockSizeBytes} bytes`);
    const mains = await repeat(context, async (label) => {
      const { main } = await measureLoad(cluster, modelPath, model.shards * model.shardBytes * scale);
      note(`${metric}, ${label}: main thread ${round(main)} s/GB`);
      return main;
    });
    const main = median(mains);
    const conditions = `main thread ${round(main)} s/GB at 1:${scale} (${describeModel(model)}, blocks of ${blockBytes / KiB} KiB), over ${round(cpuPerGb)} s/GB of all threads at full size`;
    emit({ system: "headpond", metric, value: round(main / cpuPerGb), unit: "1", runs: mains.length, conditions });
  });
}

function threadImbalance(context: BenchmarkContext): Promise<void> {
  const { size, emit, note } = context;
  const many = 16;
  // Enough runs of 64 MiB to give each thread several.
  const shardBytes = bySize(size, { full: 4096, quick: 4096, smoke: 16 }) * MiB;
  const model: Model = { shards: 1, shardBytes, digest: "crc64nvme" };
  return withRig(async (rig) => {
    const { cluster } = await startModel(rig, model, { workers, threads: many, readAhead: "off" });
    // With a small file, because the pool would make up for a large uneven start during the measurement.
    const small = { ...model, shardBytes: 64 * MiB };
    await mountOrigin(cluster, "/small", small, await startOrigin(rig, small));
    await cluster.load("/small/model");
    await cluster.startAllThreads("/small/model/shard-00");
    await cluster.free("/small/model");
    const rounds = {
      warmUps: size === "full" ? 1 : 0,
      runs: context.runs ?? bySize(size, { full: 3, quick: 1, smoke: 1 }),
    };
    const values = await repeat(
      context,
      async (label) => {
        const { nodes } = await measureLoad(cluster, modelPath, shardBytes);
        const ratios = nodes.map(({ ioThreadSeconds: each }) => Math.max(...each) / (sum(each) / many));
        note(`thread_imbalance, ${label}: ${ratios.map(round).join(", ")}`);
        return median(ratios);
      },
      rounds,
    );
    const conditions = `median of ${workers} workers with ${many} threads, ${describeModel(model)}`;
    const value = round(median(values));
    emit({ system: "headpond", metric: "thread_imbalance", value, unit: "1", runs: values.length, conditions });
  });
}

function besideCurl(context: BenchmarkContext): Promise<void> {
  const { size, only, emit, note } = context;
  const bytes = bySize(size, { full: 2048, quick: 1024, smoke: 16 }) * MiB;
  return withRig(async (rig) => {
    const { ca, certificate, key } = await makeCertificate(rig.directory);
    const cluster = await rig.cluster({
      workers: 1,
      threads,
      readAhead: "off",
      environment: { NODE_EXTRA_CA_CERTS: ca },
    });
    const { port } = await rig.server("limited-origin.ts", [bytes, "Infinity", certificate, key]);
    const url = `https://127.0.0.1:${port}/`;
    await cluster.client.mount("/origin", url, { readOnly: true });
    const rounds = await repeat(context, async (label) => {
      const ours = await measureLoad(cluster, "/origin/file", bytes);
      const curl = ((await curlSeconds(`${url}file`, ca)) ?? Number.NaN) / (bytes / 1e9);
      note(`HTTPS, ${label}: ${shown(ours)}; curl ${round(curl)}`);
      return { ...ours, curl };
    });
    const conditions = `one worker fetches ${bytes / MiB} MiB from an HTTPS origin, cache on disk, no read-ahead; curl discards the bytes; the same cipher`;
    const report = (metric: string, system: string, value: number, comparison = {}): void => {
      if (Number.isNaN(value) || (only !== undefined && only !== metric)) return;
      emit({ system, metric, value: round(value), unit: "s/GB", runs: rounds.length, conditions, ...comparison });
    };
    const cpu = median(rounds.map((each) => each.cpu));
    const curl = median(rounds.map((each) => each.curl));
    report("https_cpu_s_per_gb", "headpond", cpu, curl > 0 ? { ratio: round(cpu / curl), against: "curl" } : {});
    report("https_cpu_s_per_gb", "curl", curl);
    report("https_main_thread_s_per_gb", "headpond", median(rounds.map(({ main }) => main)));
  });
}

/** Starts an origin with the model, and a cluster that mounts it. */
async function startModel(rig: Rig, model: Model, options: ClusterOptions): Promise<{ cluster: Cluster }> {
  const cluster = await rig.cluster(options);
  await mountOrigin(cluster, "/origin", model, await startOrigin(rig, model));
  return { cluster };
}

/** Runs warm-up rounds and then measured ones, and returns the results of the latter. */
async function repeat<T>(
  { size, runs: asked }: BenchmarkContext,
  once: (label: string) => Promise<T>,
  { warmUps, runs } = bySize(size, {
    full: { warmUps: 2, runs: asked ?? 5 },
    quick: { warmUps: 2, runs: asked ?? 3 },
    smoke: { warmUps: 0, runs: asked ?? 1 },
  }),
): Promise<T[]> {
  for (let i = 1; i <= warmUps; i++) await once(`warm-up ${i} of ${warmUps}`);
  const results: T[] = [];
  for (let i = 1; i <= runs; i++) results.push(await once(`run ${i} of ${runs}`));
  return results;
}

async function measureLoad(cluster: Cluster, path: string, bytes: number): Promise<Sample> {
  const sample = await measure(cluster.workers, bytes, () => cluster.load(path, bytes));
  await cluster.free(path);
  return sample;
}

async function measure(processes: Cluster["workers"], bytes: number, work: () => Promise<void>): Promise<Sample> {
  const beganMs = performance.now();
  const nodes = await usageOf(processes, work);
  const mean = (pick: (usage: Usage) => number): number => sum(nodes.map(pick)) / nodes.length;
  return {
    cpu: mean(({ cpuSeconds }) => cpuSeconds) / (bytes / 1e9),
    main: mean(({ mainSeconds }) => mainSeconds) / (bytes / 1e9),
    readBack: mean(({ readBytes }) => readBytes) / bytes,
    bytesPerSecond: bytes / ((performance.now() - beganMs) / 1000),
    nodes,
  };
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}

function shown({ cpu, main, readBack, bytesPerSecond }: Sample): string {
  return `${round(cpu)} s/GB (main ${round(main)}), read back ${round(readBack)}, ${round(bytesPerSecond / 1e6)} MB/s`;
}

/** User and system time of one curl; undefined if curl is not installed. */
async function curlSeconds(url: string, authority: string): Promise<number | undefined> {
  const script = `curl -sSf --cacert "$1" -o /dev/null "$2" && times`;
  try {
    const { stdout } = await promisify(execFile)("bash", ["-c", script, "bash", authority, url]);
    // The second line is about the children: 0m1.234s 0m0.567s.
    const spent = [...(stdout.trim().split("\n")[1] ?? "").matchAll(/([0-9]+)m([0-9.]+)s/g)];
    return sum(spent.map(([, minutes, seconds]) => Number(minutes) * 60 + Number(seconds)));
  } catch (error) {
    if ((error as { code?: unknown }).code === 127 || /not found/.test(String(error))) return undefined;
    throw error;
  }
}
