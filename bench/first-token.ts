/**
 * The time from the command on a cold node to a real engine's first token. Every round has a new node, among three idle
 * workers, and the bucket publishes SHA-256 digests. `--only` takes rows such as `vllm_equal`, separated by commas:
 *
 * - The engine is `transformers` or `vllm`, on the CPU.
 * - In `short`, `equal` and `long`, the bucket's link lets the load take half, once or twice the engine's own start.
 * - In `distant`, the link has no limit, but the bucket encrypts and gives each connection 5 MB/s.
 *
 * A row's `_weights` metric ends when the engine has read its weights. `bytes_distant` has no engine: it times only the
 * load and the download. So does `bytes_limited`, with 2 GiB and rates at which two cores do not decide.
 */

import { mkdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../src/base/units.ts";
import { whyNoFuse } from "../src/testing/fuse/mount-namespace.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { makeCertificate } from "./lib/certificates.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { withDirectory } from "./lib/processes.ts";
import {
  type Bucket,
  clientEnvironment,
  headpond,
  shardNames,
  startBucket,
  startNode,
  timeScript,
  underRun,
  writeShards,
} from "./lib/start-rig.ts";
import {
  type EngineCommand,
  type EngineRig,
  type EngineTimes,
  engineOptions,
  installEngines,
  timeEngine,
} from "./lib/timed-engine.ts";
import { touchMemory } from "./lib/touch-memory.ts";
import { startDriver } from "./lib/volume-node.ts";

export const firstToken: Benchmark = {
  name: "first-token",
  description: "time to a real engine's first token on a cold node, vs. a warm one, s5cmd and the Run:ai streamer",
  isAlwaysSlow: true,
  repeatsItself: true,
  options: { skip: { type: "string", usage: "--skip WORDS_OF_SYSTEMS" } },
  run: (context) => withDirectory((directory) => run(context, directory)),
};

/** Each takes an empty directory. */
type Systems<Times> = Record<string, (home: string) => Promise<Times>>;

/** The load's time, over that of the engine's own start. */
const loadShares: Readonly<Record<string, number>> = { short: 0.5, equal: 1, long: 2 };
const distant = { bytesPerSecond: 5e6 };
const limited = { bytesPerSecond: 1e6, linkBytesPerSecond: 100e6 };
const limitedShardBytes = 512 * MiB;
const allRows = Object.keys(engineOptions)
  .flatMap((engine) => [...Object.keys(loadShares), "distant"].map((bucket) => `${engine}_${bucket}`))
  .concat("bytes_distant", "bytes_limited");
const name = "acme/model";
const warm = "files on the host";
/** What the link needs, and then what a warm engine needs from its first read of a weight. */
const bound = "the link, then the weights";
const volumes = {
  "headpond, eager volume": {},
  "headpond, volume without waiting": { wait: "false" },
  "headpond, lazy volume": { mode: "lazy" },
};

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const { size, only, emit } = context;
  const rows = only?.split(",") ?? (size === "smoke" ? ["transformers_short"] : allRows);
  const unknown = rows.find((row) => !allRows.includes(row));
  if (unknown !== undefined) throw new Error(`no row ${unknown}: there are ${allRows.join(", ")}`);
  const rig = await installEngines(rows.some((row) => row.startsWith("vllm")));
  const { size: modelBytes } = await stat(join(rig.model, "model.safetensors"));
  const tls = await makeCertificate(directory);
  const ownSeconds = new Map<string, number>();
  for (const metric of rows) {
    const [engine = "", kind = ""] = metric.split("_");
    if (engine === "bytes") {
      const isLimited = kind === "limited";
      const model = isLimited ? join(directory, "shards") : rig.model;
      if (isLimited) await writeShards(model, limitedShardBytes);
      await using bucket = await startBucket(model, ["sha256"], undefined, [], {
        tls,
        ...(isLimited ? limited : distant),
      });
      const bytes = isLimited ? shardNames.length * limitedShardBytes : modelBytes;
      const seconds = await inRounds(context, metric, bytes, loads(rig, bucket));
      const conditions = isLimited ? "2 GiB, 1 MB/s per connection, 100 MB/s" : "SmolLM2-135M, 5 MB/s per connection";
      emitTurns(emit, { metric, unit: "s", conditions: `${conditions}, HTTPS and SHA-256` }, seconds, ["s5cmd"]);
      continue;
    }
    const serve = (command: EngineCommand) => timeEngine(rig, engine, command);
    if (!ownSeconds.has(engine)) ownSeconds.set(engine, await fastestWarm(rig, serve));
    const loadSeconds = (loadShares[kind] ?? 0) * (ownSeconds.get(engine) ?? 0);
    const shape = kind === "distant" ? { tls, ...distant } : { linkBytesPerSecond: modelBytes / loadSeconds };
    await using bucket = await startBucket(rig.model, ["sha256"], undefined, [], shape);
    const times = await inRounds(context, metric, modelBytes, starts(rig, bucket, serve, engine === "vllm"));
    const until = (moment: keyof EngineTimes) =>
      new Map(Array.from(times, ([system, all]) => [system, all.map((each) => each[moment])]));
    const tokens = until("token");
    if (kind === "long")
      tokens.set(bound, times.get(warm)?.map(({ reading, token }) => loadSeconds + token - reading) ?? []);
    const link = kind === "distant" ? "HTTPS, 5 MB/s per connection" : `a link that needs ${loadSeconds.toFixed(1)} s`;
    const common = { unit: "s", conditions: `SmolLM2-135M with SHA-256, ${link}` };
    const peers = [warm, "s5cmd", "Run:ai streamer", bound];
    emitTurns(emit, { metric, ...common }, tokens, peers);
    emitTurns(emit, { metric: `${metric}_weights`, ...common }, until("weights"), peers);
  }
}

/** The first start reads Python's libraries from disk, and the machine's slow moments must not set the link's rate. */
async function fastestWarm({ model }: EngineRig, serve: (command: EngineCommand) => Promise<EngineTimes>) {
  const seconds: number[] = [];
  for (const _ of [1, 2, 3]) {
    await touchMemory(1024 * MiB);
    seconds.push((await withDirectory((home) => serve({ home, model }))).token);
  }
  return Math.min(...seconds);
}

async function inRounds<Times>(context: BenchmarkContext, metric: string, bytes: number, all: Systems<Times>) {
  const { size, runs, options, note } = context;
  const skipped = options?.["skip"]?.toString().split(",") ?? [];
  const systems = Object.entries(all).filter(([system]) => !skipped.some((word) => system.includes(word)));
  const times = new Map(systems.map(([system]) => [system, [] as Times[]]));
  for (let round = 0; round < (runs ?? bySize(size, { full: 3, quick: 1, smoke: 1 })); round++) {
    for (const [system, start] of inTurn(systems, round)) {
      await touchMemory(bytes + 768 * MiB);
      const taken = await withDirectory(start);
      note(`${metric}, ${system}: ${JSON.stringify(taken).replace(/(?<=\.\d)\d+/g, "")}`);
      times.get(system)?.push(taken);
    }
  }
  return times;
}

function starts(
  rig: EngineRig,
  bucket: Bucket,
  serve: (command: EngineCommand) => Promise<EngineTimes>,
  hasStreamer: boolean,
): Systems<EngineTimes> {
  const direct = bucketEnvironment(bucket);
  const systems: Systems<EngineTimes> = {
    [warm]: (home) => serve({ home, model: rig.model }),
    headpond: (home) =>
      onNode(home, bucket, (environment) =>
        serve({ home, model: name, before: `exec ${headpond} run ${name} --`, environment }),
      ),
    s5cmd: (home) =>
      serve({ home, model: join(home, "copy"), before: `${download(rig, home)}; exec`, environment: direct }),
  };
  if (hasStreamer) {
    const after = `--load-format runai_streamer --model-loader-extra-config '{"concurrency":64}'`;
    systems["Run:ai streamer"] = (home) => serve({ home, model: `s3://sha256/${name}`, after, environment: direct });
  }
  if (whyNoFuse() !== false) return systems;
  systems["headpond, FUSE"] = (home) =>
    onNode(home, bucket, async (environment) => {
      const model = join(home, "mount");
      const fuse = (words: string): string => `${headpond} fuse ${words} --run-dir '${home}/run' >&2`;
      await mkdir(model);
      try {
        return await serve({ home, model, before: `${fuse(`mount '${model}' ${name}`)}; exec`, environment });
      } finally {
        await timeScript(fuse(`unmount '${model}'`), environment);
      }
    });
  for (const [system, attributes] of Object.entries(volumes)) {
    systems[system] = async (home) => {
      await using node = await startNode(join(home, "node"), { bucket, digest: "sha256" });
      await using driver = await startDriver(join(home, "node"), node);
      await settled();
      const { prefix, target: model } = driver;
      // The guide's init container. There is no image to pull meanwhile.
      const before = `until [ -n "$(ls -A '${model}')" ]; do sleep 1; done; exec`;
      const prepare = () => driver.publish({ model: name, ...attributes });
      return await serve({ home, model, prefix, prepare, ...("wait" in attributes && { before }) });
    };
  }
  return systems;
}

function loads(rig: EngineRig, bucket: Bucket): Systems<number> {
  return {
    headpond: (home) => onNode(home, bucket, (node) => timeScript(underRun(name, ":"), node)),
    s5cmd: (home) => timeScript(download(rig, home), bucketEnvironment(bucket)),
  };
}

/** With more connections than any of these buckets needs. */
function download({ s5cmd }: EngineRig, home: string): string {
  return `'${s5cmd}' cp -c 64 -p 4 's3://sha256/${name}/*' '${home}/copy/' >&2`;
}

function bucketEnvironment({ endpoint, options: { ca } }: Bucket): NodeJS.ProcessEnv {
  return { ...clientEnvironment(endpoint), SSL_CERT_FILE: ca, AWS_CA_BUNDLE: ca };
}

async function onNode<T>(home: string, bucket: Bucket, time: (node: NodeJS.ProcessEnv) => Promise<T>): Promise<T> {
  await using node = await startNode(join(home, "node"), { bucket, digest: "sha256" });
  await settled();
  return await time(node.environment);
}

/** The processes have just started, and their compilers are still busy. */
function settled(): Promise<void> {
  return sleep(2000);
}
