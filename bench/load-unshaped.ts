/**
 * Benchmark of a worker's CPU time per GB (10^9 bytes) without link limits: three workers load files from an in-memory
 * origin over loopback. The baseline is a chain of three plain relays that receive, hash, write and forward the same
 * bytes. In both, two of three nodes forward, and all write new files. The first load is reported separately and the
 * next few are discarded, because of JIT compilation.
 *
 * Also measures one worker that fetches over HTTPS, compared with curl. Metrics ending in `_tls` use TLS between the
 * workers; the relays never do.
 */

import { execFile } from "node:child_process";
import { truncate } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { MiB } from "../src/base/units.ts";
import { ServerProcess } from "../src/cli/roles/role-process.ts";
import { connect, type HeadpondClient, type TlsOptions } from "../src/client/connect.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, type Result, round } from "./lib/benchmark.ts";
import { makeCertificate, tlsEnvironment } from "./lib/certificates.ts";
import { firstLine, startMaster, startWorker, withDirectory } from "./lib/processes.ts";
import { takeFromRelay } from "./lib/take-from-relay.ts";
import { type ThreadSeconds, threadSeconds } from "./lib/thread-seconds.ts";

const workerCount = 3;
/** `worker.threads`: a machine with few processors would have none that receive. */
const threadsOfWorker = 2;
const inMemory = "/dev/shm";

export const loadUnshaped: Benchmark = {
  name: "load-unshaped",
  description: "CPU time per GB loaded without link limits, vs. plain relays and curl",
  run,
};

type Sizes = {
  readonly fileBytes: number;
  /** Loads that do not count, the first one included. */
  readonly warmUps: number;
  readonly runs: number;
};
type Cluster = { readonly client: HeadpondClient; readonly workers: readonly ServerProcess[] };
type Relays = {
  readonly processes: readonly ServerProcess[];
  /** Until the last one has the file. */
  relay(fileBytes: number): Promise<void>;
};
/** What is to be stopped at the end. */
type Parts = { stop(): Promise<void> }[];
/** Of each worker or relay, for one GB. */
type Sample = ThreadSeconds & { readonly rate: number };

async function run(context: BenchmarkContext): Promise<void> {
  const { size, only } = context;
  const isWanted = (metrics: (metric: string) => boolean, unasked = true): boolean =>
    only === undefined ? unasked : metrics(only);
  const isSecure = (metric: string): boolean => metric.startsWith("https_");
  const isOnDisk = (metric: string): boolean => metric.endsWith("_disk");
  const isByTls = (metric: string): boolean => metric.endsWith("_tls");
  if (isWanted((metric) => !isSecure(metric) && !isOnDisk(metric) && !isByTls(metric))) {
    await withDirectory((memory) => loads(context, memory, "plain", ""), inMemory);
  }
  if (isWanted(isOnDisk, size === "full")) await withDirectory((disk) => loads(context, disk, "plain", "_disk"));
  if (isWanted(isByTls, size === "full"))
    await withDirectory((memory) => loads(context, memory, "plain", "_tls"), inMemory);
  if (isWanted(isSecure)) await withDirectory((disk) => loads(context, disk, "secure", ""));
}

async function loads(
  context: BenchmarkContext,
  directory: string,
  origin: "plain" | "secure",
  suffix: "" | "_disk" | "_tls",
): Promise<void> {
  const { size } = context;
  const sizes = {
    // As many blocks as a shard of a model has.
    fileBytes: bySize(size, { full: 2048, quick: 1024, smoke: 16 }) * MiB,
    warmUps: bySize(size, { full: 4, quick: 3, smoke: 1 }),
    runs: bySize(size, { full: 5, quick: 3, smoke: 1 }),
  };
  const files = await makeCertificate(directory);
  const { ca: authority, certificate, key } = files;
  const tls = suffix === "_tls" ? files : undefined;
  const parts: Parts = [];
  try {
    const environment = {
      ...process.env,
      NODE_EXTRA_CA_CERTS: authority,
      HEADPOND_WORKER_THREADS: String(threadsOfWorker),
      ...(tls === undefined ? {} : tlsEnvironment(tls)),
    };
    const cluster = await startCluster(directory, { environment, tls }, parts, origin === "plain" ? workerCount : 1);
    const port = await startOrigin(sizes.fileBytes, origin === "plain" ? [] : [certificate, key], parts);
    const url = `${origin === "plain" ? "http" : "https"}://127.0.0.1:${port}/`;
    await cluster.client.mount("/origin", url, { readOnly: true });
    if (origin === "plain") {
      const relays = await startRelays(directory, port, parts);
      await loadBesideRelays(context, sizes, cluster, relays, suffix);
    } else await loadBesideCurl(context, sizes, cluster, (file) => curlSeconds(`${url}${file}`, authority));
  } finally {
    for (const part of parts.reverse()) await part.stop();
  }
}

async function loadBesideRelays(
  { emit, note, only }: BenchmarkContext,
  { fileBytes, warmUps, runs }: Sizes,
  { client, workers }: Cluster,
  relays: Relays,
  suffix: string,
): Promise<void> {
  const [first, warm, plain]: [Sample[], Sample[], Sample[]] = [[], [], []];
  for (let i = 1 - warmUps; i <= runs; i++) {
    const ours = await measure(workers, fileBytes, () => load(client, `/origin/file-${i}`, "all"));
    await client.free(`/origin/file-${i}`);
    const relayed = await measure(relays.processes, fileBytes, () => relays.relay(fileBytes));
    if (i === 1 - warmUps) first.push(ours);
    if (i > 0) warm.push(ours);
    if (i > 0) plain.push(relayed);
    note(`run ${i} of ${runs}${suffix}: ${shown(ours)}; plain ${shown(relayed)}`);
  }
  const place = suffix === "_disk" ? "caches on disk" : `caches in memory${suffix === "" ? "" : ", TLS between them"}`;
  const conditions = `${workerCount} workers with ${threadsOfWorker} threads each way, ${fileBytes / MiB} MiB, ${place}; loopback, all processes share the machine`;
  const tell = (metric: string, unit: string, pick: (sample: Sample) => number): void => {
    if (only !== undefined && only !== `${metric}${suffix}` && only !== `first_${metric}`) return;
    const result = { metric: `${metric}${suffix}`, unit, runs, conditions };
    const [value, beside] = [median(warm.map(pick)), median(plain.map(pick))];
    emit({ system: "headpond", value: round(value), ratio: round(value / beside), against: "plain", ...result });
    emit({ system: "plain", value: round(beside), ...result });
    if (suffix !== "" || unit !== "s/GB") return;
    const once = { ...result, metric: `first_${metric}`, runs: 1 };
    emit({ system: "headpond", value: round(median(first.map(pick))), ...once });
  };
  tell("main_thread_s_per_gb", "s/GB", ({ main }) => main);
  tell("cpu_s_per_gb", "s/GB", ({ main, others }) => main + others);
  tell("bytes_per_s", "B/s", ({ rate }) => rate);
}

async function loadBesideCurl(
  { emit, note, size, only }: BenchmarkContext,
  { fileBytes, warmUps, runs }: Sizes,
  { client, workers }: Cluster,
  curl: (file: string) => Promise<number | undefined>,
): Promise<void> {
  const [ours, curls]: [Sample[], number[]] = [[], []];
  const gb = fileBytes / 1e9;
  for (let i = size === "smoke" ? 1 : 1 - warmUps; i <= runs; i++) {
    const sample = await measure(workers, fileBytes, () => load(client, `/origin/file-${i}`, "all"));
    await client.free(`/origin/file-${i}`);
    const beside = await curl(`file-${i}`);
    note(`HTTPS, run ${i} of ${runs}: ${shown(sample)}; curl ${round((beside ?? Number.NaN) / gb)}`);
    if (i < 1) continue;
    ours.push(sample);
    if (beside !== undefined) curls.push(beside / gb);
  }
  const conditions = `one worker gets all of ${fileBytes / MiB} MiB from an HTTPS origin, cache on disk; curl throws the bytes away; the same cipher`;
  const tell = (metric: string, system: string, values: readonly number[], more: Partial<Result> = {}): void => {
    if (values.length === 0 || (only !== undefined && only !== metric)) return;
    emit({ system, metric, value: round(median(values)), unit: "s/GB", runs, conditions, ...more });
  };
  const all = ours.map(({ main, others }) => main + others);
  const ratio = round(median(all) / median(curls));
  tell("https_cpu_s_per_gb", "headpond", all, curls.length === 0 ? {} : { ratio, against: "curl" });
  tell("https_cpu_s_per_gb", "curl", curls);
  tell(
    "https_main_thread_s_per_gb",
    "headpond",
    ours.map(({ main }) => main),
  );
}

async function measure(processes: readonly ServerProcess[], bytes: number, work: () => Promise<void>): Promise<Sample> {
  const before = processes.map(threadSeconds);
  const began = performance.now();
  await work();
  const seconds = (performance.now() - began) / 1000;
  const after = processes.map(threadSeconds);
  const perGb = (which: keyof ThreadSeconds): number => {
    const used = after.reduce((sum, each, i) => sum + each[which] - (before[i]?.[which] ?? 0), 0);
    return used / processes.length / (bytes / 1e9);
  };
  return { main: perGb("main"), others: perGb("others"), rate: bytes / seconds };
}

function shown({ main, others, rate }: Sample): string {
  return `${round(main)} + ${round(others)} s/GB at ${round(rate / 1e6)} MB/s`;
}

async function load(client: HeadpondClient, path: string, to: string): Promise<void> {
  const done = await (await client.load(path, { to })).done();
  if (done.state !== "succeeded") throw new Error(`load ${done.state}: ${JSON.stringify(done.failed)}`);
}

/** Returns its port. */
async function startOrigin(fileBytes: number, certificate: readonly string[], parts: Parts): Promise<number> {
  const script = fileURLToPath(new URL("lib/limited-origin.ts", import.meta.url));
  const args = [script, String(fileBytes), "Infinity", ...certificate];
  const origin = new ServerProcess("origin", process.execPath, args);
  parts.push(origin);
  return Number(await firstLine(origin));
}

async function startCluster(
  directory: string,
  { environment, tls }: { readonly environment: NodeJS.ProcessEnv; readonly tls: TlsOptions | undefined },
  parts: Parts,
  count: number,
): Promise<Cluster> {
  const master = await startMaster(directory, environment);
  parts.push(master.process);
  const start = async (_: unknown, i: number): Promise<ServerProcess> => {
    const worker = await startWorker(directory, master.address, {}, `w${i + 1}`, environment);
    parts.push(worker.process);
    return worker.process;
  };
  const workers = await Promise.all(Array.from({ length: count }, start));
  const client = connect({ masters: [master.address], ...(tls === undefined ? {} : { tls }) });
  parts.push({ stop: () => client.close() });
  // A worker is ready a moment before its master has heard of it.
  while ((await client.workers()).workers.length < count) await sleep(20);
  return { client, workers };
}

/** Each takes the bytes from the one before; the first one from the origin. */
async function startRelays(directory: string, originPort: number, parts: Parts): Promise<Relays> {
  const script = fileURLToPath(new URL("lib/plain-relay.ts", import.meta.url));
  const processes: ServerProcess[] = [];
  const files = Array.from({ length: workerCount }, (_, i) => join(directory, `relay-${i}`));
  let port = originPort;
  for (const file of files) {
    const started = new ServerProcess("relay", process.execPath, [script, "127.0.0.1", String(port), file]);
    processes.push(started);
    parts.push(started);
    port = Number(await firstLine(started));
  }
  return {
    processes,
    relay: async (fileBytes) => {
      for (const file of files) await truncate(file);
      await takeFromRelay({ host: "127.0.0.1", port }, "/plain", fileBytes);
    },
  };
}

/** User and system time of one curl; undefined where there is none. */
async function curlSeconds(url: string, authority: string): Promise<number | undefined> {
  const script = `curl -sSf --cacert "$1" -o /dev/null "$2" && times`;
  try {
    const { stdout } = await promisify(execFile)("bash", ["-c", script, "bash", authority, url]);
    // The second line is about the children: 0m1.234s 0m0.567s.
    const spent = [...(stdout.trim().split("\n")[1] ?? "").matchAll(/([0-9]+)m([0-9.]+)s/g)];
    return spent.reduce((sum, [, minutes, seconds]) => sum + Number(minutes) * 60 + Number(seconds), 0);
  } catch (error) {
    if ((error as { code?: unknown }).code === 127 || /not found/.test(String(error))) return undefined;
    throw error;
  }
}
