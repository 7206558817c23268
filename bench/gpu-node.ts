/**
 * The time until 16 GB of weights are on a GPU: from the bucket, from a peer and from the node's cache, against the
 * Run:ai streamer reading the bucket. The clock starts when the engine is ready for its weights, so nothing overlaps with
 * its start. Both sides get the fastest of several loaders, which the run finds first. Headpond has default settings.
 */

import { release } from "node:os";
import { join } from "node:path";
import { KiB, MiB } from "../src/base/units.ts";
import { installPythonEngines } from "../src/testing/engines/install.ts";
import { type Benchmark, type BenchmarkContext, bySize, round } from "./lib/benchmark.ts";
import { copyStreamer, pack } from "./lib/gpu-node-pack.ts";
import {
  type GpuCluster,
  type GpuRig,
  type Loader,
  remoteCores,
  type Scheme,
  startGpuCluster,
  startGpuRig,
} from "./lib/gpu-rig.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { type Usage, usageOf } from "./lib/process-usage.ts";
import { withDirectory } from "./lib/processes.ts";
import { thisMachine } from "./lib/saved-results.ts";
import { touchMemory } from "./lib/touch-memory.ts";

type Figure = keyof typeof units;
type Start = Record<Figure, number> & { readonly device: string };

const units = {
  seconds: "s",
  /** The part of that before the engine reads. */
  command: "s",
  /** The CPU time of the worker's main thread, over the time of the transfer. */
  main_share: "1",
  worker_cpu: "s/GB",
  /** The most that the bucket had at once. */
  requests: "requests",
  /** Shows whether the bucket was the limit. */
  bucket_cores: "cores",
  origin_traffic: "1",
};
const comparedFigures: readonly Figure[] = ["seconds", "requests", "bucket_cores"];
const peer = "Run:ai streamer";
const mmap: Loader = { name: "mmap" };
const bucketLoaders: readonly Loader[] = [
  { name: "streamer" },
  { name: "streamer", settings: { CONCURRENCY: "4" } },
  { name: "streamer", settings: { CONCURRENCY: "16" } },
  { name: "streamer-host" },
  { name: "streamer-host", settings: { MEMORY_LIMIT: "4000000000" } },
];
/** By default the streamer uses direct I/O, and so reads from the drive what is in memory already. */
const fileLoaders: readonly Loader[] = [
  { name: "streamer", settings: { FS_STRATEGY: "sync_buffered" } },
  { name: "streamer", settings: { FS_STRATEGY: "io_uring_buffered,sync_buffered" } },
  { name: "streamer-host", settings: { FS_STRATEGY: "sync_buffered", MEMORY_LIMIT: "4000000000" } },
  { name: "streamer" },
  mmap,
];

export const gpuNode: Benchmark = {
  name: "gpu-node",
  description: "16 GB onto a GPU: cold, from a peer and cached, by HTTP and HTTPS, against the Run:ai streamer",
  isAlwaysSlow: true,
  repeatsItself: true,
  options: {
    pack: { type: "string", usage: "--pack FILE.tar.xz" },
    python: { type: "string", usage: "--python PYTHON_WITH_PYTORCH" },
    packages: { type: "string", usage: "--packages STREAMER_DIRECTORY" },
  },
  async run(context) {
    const { size, only, emit } = context;
    const options = context.options as Partial<Record<"pack" | "python" | "packages", string>>;
    if (options.pack !== undefined) {
      const value = await pack(options.pack);
      return emit({ system: "headpond", metric: "pack_bytes", value, unit: "B", runs: 1, conditions: options.pack });
    }
    await withDirectory(async (directory) => {
      await using rig = await startGpuRig({
        directory,
        python: options.python ?? (await pythonOfTests()),
        packages: options.packages ?? (await copyStreamer(join(directory, "python"))),
        tensorsPerShard: bySize(size, { full: 60, quick: 16, smoke: 16 }),
        tensorBytes: bySize(size, { full: 64 * MiB, quick: 8 * MiB, smoke: 512 * KiB }),
      });
      for (const scheme of ["https", "http"] as const) {
        if (only === undefined || only.split("_").includes(scheme)) await compare(context, rig, scheme);
      }
    });
  },
};

async function pythonOfTests(): Promise<string> {
  const engines = await installPythonEngines();
  if ("missing" in engines) throw new Error(engines.missing);
  return join(engines.bin, "python");
}

async function compare({ size, runs, emit, note }: BenchmarkContext, rig: GpuRig, scheme: Scheme): Promise<void> {
  await using cluster = await startGpuCluster(rig, scheme);
  const start = async (
    label: string,
    loader: Loader,
    source: () => Promise<string>,
    endpoint = rig.endpoints[scheme],
  ) => {
    const taken = await timeStart(rig, cluster, loader, endpoint, source);
    note(`${scheme}, ${label}, ${describe(loader)}: ${JSON.stringify(taken)}`);
    return taken;
  };
  const url = async (): Promise<string> => "s3://models/acme/model";
  const files = cluster.loadNode;
  const fastest = async (loaders: readonly Loader[], source: () => Promise<string>): Promise<Loader> => {
    const seconds: number[] = [];
    for (const loader of size === "full" ? loaders : []) seconds.push((await start("trial", loader, source)).seconds);
    return loaders[Math.max(0, seconds.indexOf(Math.min(...seconds)))] as Loader;
  };
  await touchMemory(rig.modelBytes);
  const bucketLoader = await fastest(bucketLoaders, url);
  await start("the worker's first load", mmap, files);
  const fileLoader = await fastest(fileLoaders, files);

  const starts = new Map<string, Start[]>();
  const record = async (...args: Parameters<typeof start>): Promise<void> => {
    starts.getOrInsert(args[0], []).push(await start(...args));
  };
  const situations = [
    () => record(peer, bucketLoader, url),
    () => cluster.loadPeer().then(() => record("peer", fileLoader, files)),
    () => record("gateway", bucketLoader, url, cluster.gateway),
    async () => {
      await record("cold", fileLoader, files);
      await record("cached", fileLoader, files);
      await record("cached_mmap", mmap, files);
    },
  ];
  for (let turn = 0; turn < (runs ?? bySize(size, { full: 3, quick: 1, smoke: 1 })); turn++) {
    for (const situation of inTurn(situations, turn)) {
      await cluster.free();
      await touchMemory(rig.modelBytes);
      await situation();
    }
  }

  const conditions = [
    `${round(rig.modelBytes / 1e9)} GB, ${starts.get(peer)?.[0]?.device}, kernel ${release()}, ${thisMachine()}`,
    `${remoteCores} cores set apart for the bucket and the peer`,
    `bucket: ${describe(bucketLoader)}`,
    `files: ${describe(fileLoader)}`,
  ].join("; ");
  for (const situation of starts.keys().filter((each) => each !== peer)) {
    for (const [figure, unit] of Object.entries(units) as [Figure, string][]) {
      const values = (label: string): number[] => starts.get(label)?.map((each) => each[figure]) ?? [];
      const turns = new Map([["headpond", values(situation)]]);
      if (comparedFigures.includes(figure)) turns.set(peer, values(peer));
      emitTurns(emit, { metric: `${situation}_${scheme}_${figure}`, unit, conditions }, turns, [peer]);
    }
  }
}

/** `source` returns what the engine reads, and is on the clock. */
async function timeStart(
  rig: GpuRig,
  { worker }: GpuCluster,
  loader: Loader,
  endpoint: string,
  source: () => Promise<string>,
): Promise<Start> {
  await using engine = await rig.startEngine(loader, endpoint);
  await rig.takeStats();
  let command = 0;
  let seconds = 0;
  let isStreamed = false;
  const [used, bucket] = (await usageOf([worker, rig.bucket], async () => {
    const beganMs = performance.now();
    const path = await source();
    command = (performance.now() - beganMs) / 1000;
    isStreamed = path.startsWith("s3://");
    await engine.load(path);
    seconds = (performance.now() - beganMs) / 1000;
  })) as [Usage, Usage];
  const { sentBytes, requestsMax } = await rig.takeStats();
  await engine.untilChecked();
  const transferSeconds = isStreamed ? seconds : command;
  return {
    seconds: round(seconds),
    command: round(command),
    main_share: round(used.mainSeconds / transferSeconds),
    worker_cpu: round(used.cpuSeconds / (rig.modelBytes / 1e9)),
    requests: requestsMax,
    bucket_cores: round(bucket.cpuSeconds / transferSeconds),
    origin_traffic: round(sentBytes / rig.modelBytes),
    device: engine.device,
  };
}

function describe({ name, settings = {} }: Loader): string {
  return [name, ...Object.entries(settings).map((entry) => entry.join("="))].join(" ");
}
