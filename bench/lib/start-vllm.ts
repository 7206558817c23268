/** The time from a cold node to real vLLM's first token: with `headpond run`, after a download, and in full runs with the Run:ai streamer. */

import { dirname, join } from "node:path";
import { MiB } from "../../src/base/units.ts";
import { engineSettings, untilServing } from "../../src/testing/engines/engine-node.ts";
import { findPythonEngines } from "../../src/testing/engines/install.ts";
import { environment as installed } from "../../src/testing/processes/hf-clients.ts";
import { freePorts, ServerProcess } from "../../src/testing/processes/role-process.ts";
import { type BenchmarkContext, bySize } from "./benchmark.ts";
import { emitTurns, inTurn } from "./in-turns.ts";
import { withDirectory } from "./processes.ts";
import { clientEnvironment, headpond, startBucket, startNode, timeScript } from "./start-rig.ts";

const options = `--served-model-name m --dtype float32 --max-model-len 64 --max-num-seqs 1 --max-num-batched-tokens 64 --enforce-eager --kv-cache-memory-bytes ${16 * MiB}`;
const streamerPackages = ["runai-model-streamer==0.18.0", "runai-model-streamer-s3==0.18.0", "humanize==4.17.0"];
const botoPackages = [
  "boto3==1.45.6",
  "botocore==1.45.6",
  "jmespath==1.1.0",
  "python-dateutil==4.0.0",
  "s3transfer==0.19.4",
];

/** Returns the directory of its packages. */
async function installStreamer(bin: string): Promise<string> {
  const install = [`${bin}/uv`, "pip", "install", "--quiet", "--no-cache", "--no-deps", "--python", `${bin}/python`];
  const streamer = await installed("runai-streamer-0.18.0-for-vllm", (target) => [
    [...install, "--target", target, ...streamerPackages, ...botoPackages],
  ]);
  if ("missing" in streamer) throw new Error(streamer.missing);
  return dirname(streamer.bin);
}

export async function firstToken({ size, runs, emit, note }: BenchmarkContext, s5cmd: string): Promise<void> {
  const engines = await findPythonEngines();
  if ("missing" in engines) throw new Error(engines.missing);
  const { bin, model } = engines;
  const streamer = size === "full" ? [await installStreamer(bin)] : [];
  const settings = {
    ...engineSettings,
    PATH: `${bin}:${process.env["PATH"]}`,
    PYTHONPATH: [engineSettings.PYTHONPATH, ...streamer].join(":"),
  };
  await using bucket = await startBucket(model, ["sha256"]);
  const direct = { ...clientEnvironment(bucket.endpoint), HF_HUB_OFFLINE: "1" };
  const serve = async (home: string, command: string, environment: NodeJS.ProcessEnv): Promise<number> => {
    const [port] = await freePorts(1);
    const beganMs = performance.now();
    const script = `${command} ${options} --host 127.0.0.1 --port ${port} >&2`;
    const engine = new ServerProcess("vLLM", "bash", ["-ec", script], { ...environment, ...settings, HOME: home });
    try {
      const text = await (await untilServing(engine, `http://127.0.0.1:${port}`)).complete("m", 1);
      if (!text.includes("Paris")) throw new Error(`vLLM's first token is "${text}"`);
      return (performance.now() - beganMs) / 1000;
    } finally {
      await engine.stop();
    }
  };
  const systems: Record<string, (home: string) => Promise<number>> = {
    headpond: async (home) => {
      await using node = await startNode(join(home, "node"), { bucket, digest: "sha256" });
      return await serve(home, `exec ${headpond} run acme/model -- vllm serve acme/model`, node.environment);
    },
    s5cmd: (home) => serve(home, `'${s5cmd}' cp 's3://sha256/acme/model/*' ~/copy/; exec vllm serve ~/copy`, direct),
  };
  if (streamer.length > 0) {
    systems["Run:ai streamer"] = (home) =>
      serve(home, "exec vllm serve s3://sha256/acme/model --load-format runai_streamer", direct);
  }
  // Otherwise the first system would pay for reading Python's libraries from disk.
  await timeScript("vllm serve --help", { ...direct, ...settings });
  const seconds = new Map(Object.keys(systems).map((system) => [system, [] as number[]]));
  for (let round = 0; round < (runs ?? bySize(size, { full: 3, quick: 1, smoke: 1 })); round++) {
    for (const [system, start] of inTurn(Object.entries(systems), round)) {
      const taken = await withDirectory(start);
      note(`first_token, ${system}: ${taken.toFixed(1)} s`);
      seconds.get(system)?.push(taken);
    }
  }
  const conditions = "vLLM on the CPU, SmolLM2-135M, SHA-256 digests";
  emitTurns(emit, { metric: "first_token", unit: "s", conditions }, seconds, ["s5cmd", "Run:ai streamer"]);
}
