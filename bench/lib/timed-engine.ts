/** Installs real engines and their peers' tools, and times an engine from its command to its first token. */

import { dirname } from "node:path";
import { MiB } from "../../src/base/units.ts";
import { engineSettings, untilServing } from "../../src/testing/engines/engine-node.ts";
import { findPythonEngines } from "../../src/testing/engines/install.ts";
import { environment as installed } from "../../src/testing/processes/hf-clients.ts";
import { freePorts, ServerProcess } from "../../src/testing/processes/role-process.ts";
import { findS3Clients } from "../../src/testing/processes/s3-clients.ts";
import { nativeS5cmd } from "./start-rig.ts";

export type EngineRig = { readonly model: string; readonly s5cmd: string; readonly settings: NodeJS.ProcessEnv };

export type EngineCommand = {
  /** An empty directory. */
  readonly home: string;
  readonly model: string;
  /** It is on the clock, and ends before the command begins. */
  readonly prepare?: () => Promise<unknown>;
  readonly prefix?: readonly string[];
  /** Shell words before and after the engine's own. */
  readonly before?: string;
  readonly after?: string;
  readonly environment?: NodeJS.ProcessEnv;
};

/** Seconds from the command until the engine's progress bar for its weights appears, until it is full, and until the token. */
export type EngineTimes = Record<"reading" | "weights" | "token", number>;

export const engineOptions: Readonly<Record<string, string>> = {
  transformers: "--dtype float32",
  vllm: `--dtype float32 --max-model-len 64 --max-num-seqs 1 --max-num-batched-tokens 64 --enforce-eager --kv-cache-memory-bytes ${16 * MiB}`,
};
const progressBar = /Loading (?:weights|safetensors)[^\n\r%]*?(\d+)%/g;
const streamerPackages = ["runai-model-streamer==0.19.0", "runai-model-streamer-s3==0.19.0", "humanize==4.17.0"];
const botoPackages = [
  ...["boto3==1.45.6", "botocore==1.45.6", "jmespath==1.1.0"],
  ...["python-dateutil==4.0.0", "s3transfer==0.19.4"],
];

export async function timeEngine(
  { settings }: EngineRig,
  engine: string,
  command: EngineCommand,
): Promise<EngineTimes> {
  const { home, model, prepare, prefix = [], before = "exec", after = "", environment } = command;
  const [port] = await freePorts(1);
  const script = `${before} ${engine} serve '${model}' ${engineOptions[engine]} ${after} --host 127.0.0.1 --port ${port} >&2`;
  const [program, ...args] = [...prefix, "bash", "-ec", script];
  const beganMs = performance.now();
  const seconds = (): number => (performance.now() - beganMs) / 1000;
  await prepare?.();
  const started = new ServerProcess(engine, program, args, { ...environment, ...settings, HOME: home });
  let reading: number | undefined;
  let weights: number | undefined;
  started.child.stderr?.on("data", (chunk: Buffer) => {
    for (const [, percent] of String(chunk).matchAll(progressBar)) {
      reading ??= seconds();
      if (percent === "100") weights ??= seconds();
    }
  });
  try {
    const text = await (await untilServing(started, `http://127.0.0.1:${port}`)).complete(model, 1);
    if (!text.includes("Paris")) throw new Error(`the first token of ${engine} is "${text}"`);
    if (reading === undefined || weights === undefined) throw new Error(`no progress bar in:\n${started.log}`);
    return { reading, weights, token: seconds() };
  } finally {
    await started.stop();
  }
}

export async function installEngines(needsStreamer: boolean): Promise<EngineRig> {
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
