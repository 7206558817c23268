/**
 * The time from the command on a cold node to a real engine's first token. Every round has a new node, among three idle
 * workers, and the bucket publishes SHA-256 digests. `--only` takes rows such as `vllm_equal`, separated by commas:
 *
 * - The engine is `transformers` or `vllm`, on the CPU.
 * - In `short`, `equal` and `long`, the bucket's link lets the load take half, once or twice the engine's own start.
 * - In `distant`, the link has no limit, but the bucket encrypts and gives each connection 5 MB/s.
 *
 * `bytes_distant` has no engine: it times only the load and the download.
 */

import { mkdir, stat } from "node:fs/promises";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../src/base/units.ts";
import { engineSettings, untilServing } from "../src/testing/engines/engine-node.ts";
import { findPythonEngines } from "../src/testing/engines/install.ts";
import { whyNoFuse } from "../src/testing/fuse/mount-namespace.ts";
import { environment as installed } from "../src/testing/processes/hf-clients.ts";
import { freePorts, ServerProcess } from "../src/testing/processes/role-process.ts";
import { findS3Clients } from "../src/testing/processes/s3-clients.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { makeCertificate } from "./lib/certificates.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { withDirectory } from "./lib/processes.ts";
import {
  type Bucket,
  clientEnvironment,
  headpond,
  nativeS5cmd,
  startBucket,
  startNode,
  timeScript,
} from "./lib/start-rig.ts";
import { touchMemory } from "./lib/touch-memory.ts";

export const firstToken: Benchmark = {
  name: "first-token",
  description: "time to a real engine's first token on a cold node, vs. a warm one, s5cmd and the Run:ai streamer",
  isAlwaysSlow: true,
  repeatsItself: true,
  run: (context) => withDirectory((directory) => run(context, directory)),
};

type Rig = { readonly model: string; readonly s5cmd: string; readonly settings: NodeJS.ProcessEnv };
/** Each takes an empty directory, and returns its seconds. */
type Systems = Record<string, (home: string) => Promise<number>>;
/** Starts the engine on `model` after the shell words `before`, and returns the seconds until its first token. */
type Serve = (
  home: string,
  before: string,
  model: string,
  environment: NodeJS.ProcessEnv,
  more?: string,
) => Promise<number>;

const engineOptions: Readonly<Record<string, string>> = {
  transformers: "--dtype float32",
  vllm: `--dtype float32 --max-model-len 64 --max-num-seqs 1 --max-num-batched-tokens 64 --enforce-eager --kv-cache-memory-bytes ${16 * MiB}`,
};
/** The load's time, over that of the engine's own start. */
const loadShares: Readonly<Record<string, number>> = { short: 0.5, equal: 1, long: 2 };
const distantBytesPerSecond = 5e6;
const allRows = Object.keys(engineOptions)
  .flatMap((engine) => [...Object.keys(loadShares), "distant"].map((bucket) => `${engine}_${bucket}`))
  .concat("bytes_distant");
const name = "acme/model";
const streamerPackages = ["runai-model-streamer==0.19.0", "runai-model-streamer-s3==0.19.0", "humanize==4.17.0"];
const botoPackages = [
  ...["boto3==1.45.6", "botocore==1.45.6", "jmespath==1.1.0"],
  ...["python-dateutil==4.0.0", "s3transfer==0.19.4"],
];

async function run({ size, only, runs, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const rows = only?.split(",") ?? (size === "smoke" ? ["transformers_short"] : allRows);
  const unknown = rows.find((row) => !allRows.includes(row));
  if (unknown !== undefined) throw new Error(`no row ${unknown}: there are ${allRows.join(", ")}`);
  const rig = await install(rows.some((row) => row.startsWith("vllm")));
  const { size: modelBytes } = await stat(join(rig.model, "model.safetensors"));
  const tls = await makeCertificate(directory);
  const ownSeconds = new Map<string, number>();
  for (const metric of rows) {
    const [engine = "", kind = ""] = metric.split("_");
    const serve = engine === "bytes" ? undefined : server(rig, engine);
    if (serve !== undefined && !ownSeconds.has(engine)) {
      // The first start reads Python's libraries from disk.
      for (const _ of [1, 2]) ownSeconds.set(engine, await withDirectory((home) => serve(home, "exec", rig.model, {})));
    }
    const loadSeconds = (loadShares[kind] ?? 0) * (ownSeconds.get(engine) ?? 0);
    const shape =
      kind === "distant"
        ? { tls, bytesPerSecond: distantBytesPerSecond }
        : { linkBytesPerSecond: modelBytes / loadSeconds };
    await using bucket = await startBucket(rig.model, ["sha256"], undefined, [], shape);
    const systems = serve === undefined ? loads(rig, bucket) : starts(rig, bucket, serve, engine === "vllm");
    const seconds = new Map(Object.keys(systems).map((system) => [system, [] as number[]]));
    for (let round = 0; round < (runs ?? bySize(size, { full: 3, quick: 1, smoke: 1 })); round++) {
      for (const [system, start] of inTurn(Object.entries(systems), round)) {
        await touchMemory(4 * modelBytes);
        const taken = await withDirectory(start);
        note(`${metric}, ${system}: ${taken.toFixed(1)} s`);
        seconds.get(system)?.push(taken);
      }
    }
    const link = kind === "distant" ? "HTTPS, 5 MB/s per connection" : `a link that needs ${loadSeconds.toFixed(1)} s`;
    const conditions = `SmolLM2-135M with SHA-256, ${link}`;
    emitTurns(emit, { metric, unit: "s", conditions }, seconds, ["files on the host", "s5cmd", "Run:ai streamer"]);
  }
}

function starts(rig: Rig, bucket: Bucket, serve: Serve, hasStreamer: boolean): Systems {
  const direct = bucketEnvironment(bucket);
  const systems: Systems = {
    "files on the host": (home) => serve(home, "exec", rig.model, {}),
    headpond: (home) => onNode(home, bucket, (node) => serve(home, `exec ${headpond} run ${name} --`, name, node)),
    s5cmd: (home) => serve(home, `${download(rig, home)}; exec`, join(home, "copy"), direct),
  };
  if (whyNoFuse() === false) {
    systems["headpond, FUSE"] = (home) =>
      onNode(home, bucket, async (node) => {
        const mount = join(home, "mount");
        const fuse = (words: string): string => `${headpond} fuse ${words} --run-dir '${home}/run' >&2`;
        await mkdir(mount);
        try {
          return await serve(home, `${fuse(`mount '${mount}' ${name}`)}; exec`, mount, node);
        } finally {
          await timeScript(fuse(`unmount '${mount}'`), node);
        }
      });
  }
  if (hasStreamer) {
    const options = `--load-format runai_streamer --model-loader-extra-config '{"concurrency":64}'`;
    systems["Run:ai streamer"] = (home) => serve(home, "exec", `s3://sha256/${name}`, direct, options);
  }
  return systems;
}

function loads(rig: Rig, bucket: Bucket): Systems {
  return {
    headpond: (home) => onNode(home, bucket, (node) => timeScript(`${headpond} load ${name} --path`, node)),
    s5cmd: (home) => timeScript(download(rig, home), bucketEnvironment(bucket)),
  };
}

/** With a connection for each part of the model. */
function download({ s5cmd }: Rig, home: string): string {
  return `'${s5cmd}' cp -c 64 -p 4 's3://sha256/${name}/*' '${home}/copy/' >&2`;
}

function bucketEnvironment({ endpoint, options: { ca } }: Bucket): NodeJS.ProcessEnv {
  return { ...clientEnvironment(endpoint), SSL_CERT_FILE: ca, AWS_CA_BUNDLE: ca };
}

async function onNode(home: string, bucket: Bucket, time: (node: NodeJS.ProcessEnv) => Promise<number>) {
  await using node = await startNode(join(home, "node"), { bucket, digest: "sha256" });
  // The workers have just started, and their compilers are still busy.
  await sleep(2000);
  return await time(node.environment);
}

function server({ settings }: Rig, engine: string): Serve {
  return async (home, before, model, environment, more = "") => {
    const [port] = await freePorts(1);
    const script = `${before} ${engine} serve '${model}' ${engineOptions[engine]} ${more} --host 127.0.0.1 --port ${port} >&2`;
    const beganMs = performance.now();
    const started = new ServerProcess(engine, "bash", ["-ec", script], { ...environment, ...settings, HOME: home });
    try {
      const text = await (await untilServing(started, `http://127.0.0.1:${port}`)).complete(model, 1);
      if (!text.includes("Paris")) throw new Error(`the first token of ${engine} is "${text}"`);
      return (performance.now() - beganMs) / 1000;
    } finally {
      await started.stop();
    }
  };
}

async function install(needsStreamer: boolean): Promise<Rig> {
  const [engines, { tools }] = [await findPythonEngines(), await findS3Clients()];
  if ("missing" in engines) throw new Error(engines.missing);
  if ("missing" in tools) throw new Error(tools.missing);
  const { bin, model } = engines;
  const PYTHONPATH = [engineSettings.PYTHONPATH, ...(needsStreamer ? [await installStreamer(bin)] : [])].join(":");
  const settings = { ...engineSettings, PATH: `${bin}:${process.env["PATH"]}`, PYTHONPATH };
  return { model, s5cmd: await nativeS5cmd(tools.bin), settings };
}

/** Returns the directory of its packages. */
async function installStreamer(bin: string): Promise<string> {
  const command = [`${bin}/uv`, "pip", "install", "--quiet", "--no-cache", "--no-deps", "--python", `${bin}/python`];
  const streamer = await installed("runai-streamer-0.19.0-for-vllm", (target) => [
    [...command, "--target", target, ...streamerPackages, ...botoPackages],
  ]);
  if ("missing" in streamer) throw new Error(streamer.missing);
  return dirname(streamer.bin);
}
