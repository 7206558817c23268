/**
 * Benchmark of real vLLM on the CPU, with compilation on. A first node compiles, and saves its set. A new node then
 * starts the model's next checkpoint with that set. The nodes share only the stores: each has a new worker, home
 * directory and temporary directory.
 */

import { statSync } from "node:fs";
import { cp, mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { MiB } from "../src/base/units.ts";
import { engineSettings, until, untilServing } from "../src/testing/engines/engine-node.ts";
import { findPythonEngines } from "../src/testing/engines/install.ts";
import { freePortBlock, freePorts, ServerProcess, startRole } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { emitTurns } from "./lib/in-turns.ts";
import { withDirectory } from "./lib/processes.ts";
import { headpond, timeScript } from "./lib/start-rig.ts";

type Start = {
  readonly engine_init: number;
  readonly first_answer: number;
  readonly kernels_compiled: number;
  readonly text: string;
};

const options = `--dtype float32 --max-model-len 64 --max-num-seqs 1 --max-num-batched-tokens 64 --kv-cache-memory-bytes ${16 * MiB}`;
const comparedTokens = 24;
const units = { engine_init: "s", first_answer: "s", kernels_compiled: "files" } as const;

export const compileCache: Benchmark = {
  name: "compile-cache",
  description: "vLLM's start on a new node with the previous checkpoint's compile caches, vs. without them",
  isAlwaysSlow: true,
  run,
};

async function run({ size, emit, note }: BenchmarkContext): Promise<void> {
  const engines = await findPythonEngines();
  if ("missing" in engines) throw new Error(engines.missing);
  const settings = { ...engineSettings, PATH: `${engines.bin}:${process.env["PATH"]}` };
  const compiled: Start[] = [];
  const restored: Start[] = [];
  for (let round = 0; round < bySize(size, { full: 3, quick: 1, smoke: 1 }); round++) {
    await withDirectory(async (directory) => {
      // Otherwise the first node would pay for reading Python's libraries from disk.
      if (round === 0) await timeScript("vllm serve --help", { ...settings, HOME: directory });
      await mkdir(join(directory, "artifacts"));
      for (const version of ["v1", "v2"]) {
        // Another commit with the same weights, so that the texts can be compared.
        await cp(engines.model, join(directory, "models/acme/chat", version), { recursive: true });
        await writeFile(join(directory, "models/acme/chat", version, "README.md"), version);
      }
      const first = await startOnNewNode(directory, "v1", settings, note);
      const second = await startOnNewNode(directory, "v2", settings, note);
      if (first.text !== second.text || !first.text.includes("Paris")) {
        throw new Error(`vLLM answers "${first.text}" after compiling, and "${second.text}" with the set`);
      }
      compiled.push(first);
      restored.push(second);
    });
  }
  const conditions = `vLLM on one CPU thread, SmolLM2-135M, the same ${comparedTokens} tokens`;
  for (const metric of Object.keys(units) as (keyof typeof units)[]) {
    const turns = new Map([
      ["headpond", restored.map((start) => start[metric])],
      ["no set", compiled.map((start) => start[metric])],
    ]);
    emitTurns(emit, { metric, unit: units[metric], conditions }, turns, ["no set"]);
  }
}

/** Returns once the store has a set. All nodes have the same paths, as the containers of one image do. */
async function startOnNewNode(
  directory: string,
  version: string,
  settings: NodeJS.ProcessEnv,
  note: BenchmarkContext["note"],
): Promise<Start> {
  const home = join(directory, "node");
  await rm(home, { recursive: true, force: true });
  await mkdir(join(home, "tmp"), { recursive: true });
  await using running = new AsyncDisposableStack();
  const mounts = ["models", "artifacts"].flatMap((name) => ["--mount", `/${name}=file://${join(directory, name)}`]);
  const ports = ["--port-base", String(await freePortBlock(30))];
  const up = await startRole("up", ["up", "--dir", join(home, "data"), "--hub", "off", ...ports, ...mounts]);
  running.defer(() => up.process.stop());
  const environment = {
    ...settings,
    HOME: home,
    TMPDIR: join(home, "tmp"),
    HEADPOND_MASTERS: up.ready.masters?.join(","),
    HEADPOND_HUB_ENDPOINT: "off",
  };
  const [port] = await freePorts(1);
  const command = `run acme/chat@${version} -- vllm serve acme/chat ${options} --host 127.0.0.1 --port ${port}`;
  const logFile = join(home, "engine.log");
  const beganMs = performance.now();
  const engine = new ServerProcess(
    "vLLM",
    "bash",
    ["-c", `exec ${headpond} ${command} &> >(tee '${logFile}' >&2)`],
    environment,
  );
  running.defer(() => engine.stop());
  const text = await (await untilServing(engine, `http://127.0.0.1:${port}`)).complete("acme/chat", comparedTokens);
  const answerSeconds = (performance.now() - beganMs) / 1000;
  await until("a set is saved", async () =>
    (await readdir(join(directory, "artifacts"), { recursive: true })).some((name) => name.endsWith("manifest.json")),
  );
  const log = await readFile(logFile, "utf8");
  for (const line of log.match(/^.*(compiled file|^saved |AOT|torch\.compile|init engine).*$/gm) ?? [])
    note(`${version}: ${line.slice(0, 300)}`);
  const initSeconds = /init engine .* took ([\d.]+) s/.exec(log)?.[1];
  if (initSeconds === undefined) throw new Error(`vLLM did not log the time of its initialization:\n${log}`);
  // Restored files keep their times.
  const libraries = (await readdir(home, { recursive: true })).filter((name) => name.endsWith(".so"));
  const compiled = libraries.filter((name) => statSync(join(home, name)).mtimeMs > performance.timeOrigin + beganMs);
  return { kernels_compiled: compiled.length, engine_init: Number(initSeconds), first_answer: answerSeconds, text };
}
