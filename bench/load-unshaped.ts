/**
 * Benchmark of what a load costs a worker, per GB (10^9 bytes) and without link limits. Three workers load the shards of
 * a model from an S3 bucket in memory into caches on disk. The baseline, `plain`, is a chain of three relays that
 * receive, hash, write and forward the same bytes; the first also computes the digest. In both, two of three nodes
 * forward. The first loads are discarded because of JIT compilation.
 *
 * `--only METRIC` runs just the part that yields the metric:
 *
 * - `cpu_s_per_gb`, `main_thread_s_per_gb`, `bytes_per_s`, `read_back`: shards with CRC-64/NVME, the default of S3. Append
 *   `_tls` for TLS between the nodes, and then `_sha256`, `_crc32c` or `_no_digest` for other shards.
 * - `serial_share`: the main thread's CPU time in a scale model (`lib/scale-model.ts`), in which a block of 64 KiB stands
 *   for a run of 64 MiB, over `cpu_s_per_gb`. In `serial_share_blocks`, a block of 4 KiB stands for one of 4 MiB, so it
 *   also counts the work for each block and the runs that the scheduler really chooses.
 * - `thread_imbalance`: the busiest of 16 I/O threads over their mean, on one file.
 * - `https_cpu_s_per_gb`, `https_main_thread_s_per_gb`: one worker with an HTTPS origin, compared with curl.
 */

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import type { ContentDigest } from "../src/base/file.ts";
import { KiB, MiB } from "../src/base/units.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { makeCertificate } from "./lib/certificates.ts";
import { type Usage, usageOf } from "./lib/process-usage.ts";
import { type Cluster, type ClusterOptions, type Rig, withRig } from "./lib/unshaped-rig.ts";

const workers = 3;
const threads = 2;
const modelPath = "/origin/model";
/** A byte of a scale model stands for this many. */
const scale = 1024;

export const loadUnshaped: Benchmark = {
  name: "load-unshaped",
  description: "CPU time per GB loaded without link limits, vs. plain relays and curl",
  run,
};

type Model = {
  readonly shards: number;
  readonly shardBytes: number;
  readonly digest: ContentDigest["algorithm"] | undefined;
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
const costMetric = new RegExp(`^(?:${Object.keys(costs).join("|")})((?:_tls)?(?:_sha256|_crc32c|_no_digest)?)$`);

const scaleModels: Readonly<Record<string, { readonly blockBytes: number; readonly runBlocks?: number }>> = {
  serial_share: { blockBytes: 64 * KiB, runBlocks: 1 },
  serial_share_blocks: { blockBytes: 4 * KiB },
};

async function run(context: BenchmarkContext): Promise<void> {
  const { size, only } = context;
  const standard = ["cpu_s_per_gb_tls", "read_back_sha256", "serial_share", "serial_share_blocks", "thread_imbalance"];
  const metrics = only === undefined ? bySize(size, { full: standard, quick: standard, smoke: [] }) : [only];
  let cpuPerGb: number | undefined;
  if (only === undefined) cpuPerGb = await besideRelays(context, size === "smoke" ? "_tls" : "");
  for (const metric of metrics) {
    const variant = costMetric.exec(metric)?.[1];
    if (variant !== undefined) await besideRelays(context, variant);
    else if (metric in scaleModels) await serialShare(context, metric, cpuPerGb ?? (await besideRelays(context, "")));
    else if (metric === "thread_imbalance") await threadImbalance(context);
    else if (metric.startsWith("https_")) await besideCurl(context);
    else throw new Error(`no metric ${metric}: the header of bench/load-unshaped.ts lists them`);
  }
  if (only === undefined) await besideCurl(context);
}

/** Emits the costs of one variant, and returns its `cpu_s_per_gb`. */
function besideRelays(context: BenchmarkContext, variant: string): Promise<number> {
  const { size, only, emit, note } = context;
  const named = /sha256|crc32c/.exec(variant)?.[0] as Model["digest"];
  const model: Model = {
    shards: bySize(size, { full: 6, quick: 3, smoke: 2 }),
    shardBytes: bySize(size, { full: 512, quick: 256, smoke: 8 }) * MiB,
    digest: variant.endsWith("_no_digest") ? undefined : (named ?? "crc64nvme"),
  };
  const bytes = model.shards * model.shardBytes;
  const needsPlain = only === undefined || !/^(read_back|serial_share)/.test(only);
  return withRig(async (rig) => {
    const tls = variant.startsWith("_tls") ? await makeCertificate(rig.directory) : undefined;
    const { cluster, originPort } = await startModel(rig, model, { workers, threads, tls });
    const relays = needsPlain ? await rig.relays(workers, originPort, model.digest, tls) : undefined;
    // Peers that lag also make a worker read back. With TLS the metrics port needs a certificate.
    const digestBytes = async (): Promise<number> =>
      tls ? 0 : cluster.total("headpond_worker_digest_read_bytes_total");
    const rounds = await repeat(context, async (label) => {
      const before = await digestBytes();
      const ours = await measureLoad(cluster, modelPath, bytes);
      const forDigests = ((await digestBytes()) - before) / workers / bytes;
      if (forDigests > 0) note(`${label}${variant}: ${round(forDigests)} read back for digests`);
      const plain = relays && (await measure(relays.processes, bytes, () => relays.relay(bytes)));
      await relays?.free();
      note(`${label}${variant}: ${shown(ours)}${plain === undefined ? "" : `; plain ${shown(plain)}`}`);
      return { ours, plain };
    });
    const conditions = `${workers} workers with ${threads} threads, ${describe(model)}, caches on disk${tls === undefined ? "" : ", TLS"}; loopback`;
    for (const [name, { unit, pick }] of Object.entries(costs)) {
      const result = { metric: `${name}${variant}`, unit, runs: rounds.length, conditions };
      if (only !== undefined && only !== result.metric) continue;
      const value = median(rounds.map(({ ours }) => pick(ours)));
      const plains = rounds.flatMap(({ plain }) => (plain === undefined || name === "read_back" ? [] : [pick(plain)]));
      const comparison = plains.length === 0 ? {} : { ratio: round(value / median(plains)), against: "plain" };
      emit({ system: "headpond", value: round(value), ...comparison, ...result });
      if (plains.length > 0) emit({ system: "plain", value: round(median(plains)), ...result });
    }
    return median(rounds.map(({ ours }) => ours.cpu));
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
    const { cluster } = await startModel(rig, model, { workers, threads, environment });
    const { blockSizeBytes } = (await cluster.client.open(`${modelPath}/shard-00`)).descriptor;
    if (blockSizeBytes !== blockBytes) throw new Error(`lib/scale-model.ts left blocks of ${blockSizeBytes} bytes`);
    const mains = await repeat(context, async (label) => {
      const { main } = await measureLoad(cluster, modelPath, model.shards * model.shardBytes * scale);
      note(`${metric}, ${label}: main thread ${round(main)} s/GB`);
      return main;
    });
    const main = median(mains);
    const conditions = `main thread ${round(main)} s/GB at 1:${scale} (${describe(model)}, blocks of ${blockBytes / KiB} KiB), over ${round(cpuPerGb)} s/GB of all threads at full size`;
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
    const { cluster } = await startModel(rig, model, { workers, threads: many });
    // With a small file, because the pool would make up for a large uneven start during the measurement.
    await mountModel(rig, cluster, "/small", { ...model, shardBytes: 64 * MiB });
    await cluster.load("/small/model");
    await cluster.startAllThreads("/small/model/shard-00");
    await cluster.free("/small/model");
    const rounds = { warmUps: size === "full" ? 1 : 0, runs: bySize(size, { full: 3, quick: 1, smoke: 1 }) };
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
    const conditions = `median of ${workers} workers with ${many} threads, ${describe(model)}`;
    const value = round(median(values));
    emit({ system: "headpond", metric: "thread_imbalance", value, unit: "1", runs: values.length, conditions });
  });
}

function besideCurl(context: BenchmarkContext): Promise<void> {
  const { size, only, emit, note } = context;
  const bytes = bySize(size, { full: 2048, quick: 1024, smoke: 16 }) * MiB;
  return withRig(async (rig) => {
    const { ca, certificate, key } = await makeCertificate(rig.directory);
    const cluster = await rig.cluster({ workers: 1, threads, environment: { NODE_EXTRA_CA_CERTS: ca } });
    const { port } = await rig.server("limited-origin.ts", [bytes, "Infinity", certificate, key]);
    const url = `https://127.0.0.1:${port}/`;
    await cluster.client.mount("/origin", url, { readOnly: true });
    const rounds = await repeat(context, async (label) => {
      const ours = await measureLoad(cluster, "/origin/file", bytes);
      const curl = ((await curlSeconds(`${url}file`, ca)) ?? Number.NaN) / (bytes / 1e9);
      note(`HTTPS, ${label}: ${shown(ours)}; curl ${round(curl)}`);
      return { ...ours, curl };
    });
    const conditions = `one worker fetches ${bytes / MiB} MiB from an HTTPS origin, cache on disk; curl discards the bytes; the same cipher`;
    const report = (metric: string, system: string, value: number, comparison = {}): void => {
      if (Number.isNaN(value) || (only !== undefined && only !== metric)) return;
      emit({ system, metric, value: round(value), unit: "s/GB", runs: rounds.length, conditions, ...comparison });
    };
    const [cpu, curl] = [median(rounds.map((each) => each.cpu)), median(rounds.map((each) => each.curl))];
    report("https_cpu_s_per_gb", "headpond", cpu, curl > 0 ? { ratio: round(cpu / curl), against: "curl" } : {});
    report("https_cpu_s_per_gb", "curl", curl);
    report("https_main_thread_s_per_gb", "headpond", median(rounds.map(({ main }) => main)));
  });
}

/** Starts an origin with the model, and a cluster that mounts it. */
async function startModel(
  rig: Rig,
  model: Model,
  options: ClusterOptions,
): Promise<{ cluster: Cluster; originPort: number }> {
  const cluster = await rig.cluster(options);
  return { cluster, originPort: await mountModel(rig, cluster, "/origin", model) };
}

/** Starts an origin with the model and mounts it. Returns its port. */
async function mountModel(rig: Rig, { client }: Cluster, path: string, model: Model): Promise<number> {
  const { shards, shardBytes, digest } = model;
  const { port } = await rig.server("shard-origin.ts", [shards, shardBytes, ...(digest === undefined ? [] : [digest])]);
  const store = { endpoint: `http://127.0.0.1:${port}`, region: "us-east-1", anonymous: "true" };
  await client.mount(path, "s3://bucket", { readOnly: true, options: store });
  const known = (await client.open(`${path}/model/shard-00`)).descriptor;
  // Headpond does not ask the store for the digest of a file of one block.
  if (known.digest?.algorithm !== digest && shardBytes > known.blockSizeBytes) {
    throw new Error(`the shards have the digest ${known.digest?.algorithm}, not ${digest}`);
  }
  return port;
}

/** Runs warm-up rounds and then measured ones, and returns the results of the latter. */
async function repeat<T>(
  { size }: BenchmarkContext,
  once: (label: string) => Promise<T>,
  { warmUps, runs } = bySize(size, {
    full: { warmUps: 2, runs: 5 },
    quick: { warmUps: 2, runs: 3 },
    smoke: { warmUps: 0, runs: 1 },
  }),
): Promise<T[]> {
  for (let i = 1; i <= warmUps; i++) await once(`warm-up ${i} of ${warmUps}`);
  const results: T[] = [];
  for (let i = 1; i <= runs; i++) results.push(await once(`run ${i} of ${runs}`));
  return results;
}

async function measureLoad(cluster: Cluster, path: string, bytes: number): Promise<Sample> {
  const sample = await measure(cluster.workers, bytes, () => cluster.load(path));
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

function describe({ shards, shardBytes, digest }: Model): string {
  return `${shards} x ${shardBytes / MiB} MiB with ${digest ?? "no digest"}`;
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
