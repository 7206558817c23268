/** Benchmark of `run --reload` with vLLM on the CPU. A version with another configuration gives the restart. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { GiB } from "../src/base/units.ts";
import { withGate } from "../src/cli/run/reload/gate.ts";
import { type EngineNode, withEngineNode } from "../src/testing/engines/engine-node.ts";
import { findPythonEngines } from "../src/testing/engines/install.ts";
import { checkpoint, isSameAnswer, logProbability, smallServer, withTraffic } from "../src/testing/engines/reloads.ts";
import { writeModel } from "../src/testing/processes/cluster.ts";
import { type Benchmark, type BenchmarkContext, bySize, emitBeside, runOutstanding, summary } from "./lib/benchmark.ts";
import { touchMemory } from "./lib/touch-memory.ts";

const layers = 30;
const promptTokens = 4;
const gateRequests = 3000;
const pauseMs = 250;
const switchMsMax = 600_000;

export const reload: Benchmark = {
  name: "reload",
  repeatsItself: true,
  description: "time from publish to vLLM's first answer from the new weights with a reload, vs. with a restart",
  isAlwaysSlow: true,
  run: async (context) => {
    const engines = await findPythonEngines();
    if ("missing" in engines) throw new Error(engines.missing);
    await withEngineNode(engines.bin, (node) => run(context, node, engines), 2 * GiB);
  },
};

async function run(
  { size, runs: asked, emit, note }: BenchmarkContext,
  { cluster, client, start }: EngineNode,
  { model, bin }: { readonly model: string; readonly bin: string },
) {
  const directory = join(cluster.directory, "checkpoint");
  const publish = async (): Promise<void> => {
    const { code, stderr } = await cluster.run("publish", directory, "acme/chat", "--wait");
    assert.equal(code, 0, stderr);
  };
  await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod", freeAfterMs: 0 });
  await writeModel(directory, checkpoint(model, 0, layers));
  await publish();
  const variables = "VLLM_SERVER_DEV_MODE=1 TORCH_COMPILE_DISABLE=1";
  const engine = await start(`${variables} headpond run --reload --no-artifacts acme/chat@prod -- ${smallServer}`);
  let step = 0;
  const measure = async (way: "first reload" | "reload" | "restart", runs: number) => {
    const [seconds, failures]: [number[], unknown[]] = [[], []];
    while (seconds.length < runs) {
      const files = checkpoint(model, 11 * ++step, layers);
      if (way === "restart") files["config.json"] = String(files["config.json"]).replace("{", `{"step":${step},`);
      await writeModel(directory, files);
      const before = await logProbability(engine.url, promptTokens);
      await touchMemory(GiB);
      const beganMs = performance.now();
      const switched = Promise.withResolvers<number>();
      const ask = async (): Promise<void> => {
        if (!isSameAnswer(await logProbability(engine.url, promptTokens), before)) switched.resolve(performance.now());
      };
      void setTimeout(switchMsMax, new Error("the answers did not change"), { ref: false }).then(switched.reject);
      failures.push(...(await withTraffic(ask, pauseMs, () => Promise.all([publish(), switched.promise]))).failures);
      seconds.push(((await switched.promise) - beganMs) / 1000);
      const phases = engine.process.log.match(/^headpond: serving .*/gm)?.at(-1) ?? "";
      note(`${way}: ${seconds.at(-1)?.toFixed(2)} s, ${phases}`);
      assert.equal(phases.includes("start "), way === "restart", engine.process.log);
    }
    const conditions = `SmolLM2-135M (269 MB, frozen embeddings) on the CPU without compilation, TLS, one client that pauses for ${pauseMs} ms`;
    const shared = { system: way, runs, conditions };
    emit({ ...shared, metric: "failed_requests", unit: "requests", value: failures.length });
    return { ...shared, metric: "first_new_answer", unit: "s", ...summary(seconds) };
  };
  // The first switch also tests the engine.
  emit(await measure("first reload", 1));
  const reloaded = await measure("reload", asked ?? bySize(size, { full: 7, quick: 3, smoke: 1 }));
  const restarted = await measure("restart", asked ?? bySize(size, { full: 3, quick: 1, smoke: 1 }));
  emitBeside(emit, restarted, new Map());
  emitBeside(emit, reloaded, new Map([["restart", restarted.value]]));
  await measureGate(emit, engine.url, bin);
}

/** Two runs of vLLM differ by more than the gate costs, so it is timed alone, beside the cheapest request that passes it. */
async function measureGate(emit: BenchmarkContext["emit"], url: string, bin: string): Promise<void> {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: '{"prompt":"a"}' };
  const beganMs = performance.now();
  await runOutstanding(gateRequests, 16, async () =>
    assert.match(await (await fetch(`${url}/tokenize`, request)).text(), /"tokens"/),
  );
  const requestUs = (1000 * (performance.now() - beganMs)) / gateRequests;
  const { environment: env } = withGate([], { PYTHONDONTWRITEBYTECODE: "1" }, { secret: "secret", apiKeys: [] });
  const { stdout } = await promisify(execFile)(join(bin, "python"), [join(import.meta.dirname, "lib/gate_cost.py")], {
    env,
  });
  const shared = { metric: "time_per_request", unit: "µs", runs: 1, conditions: "/tokenize of one word, 16 at a time" };
  emitBeside(emit, { ...shared, system: "vllm", value: requestUs }, new Map());
  emitBeside(emit, { ...shared, system: "gate", value: 1e6 * Number(stdout) }, new Map([["vllm", requestUs]]));
}
