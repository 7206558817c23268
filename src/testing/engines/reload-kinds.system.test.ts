/** `run --reload` with real vLLM, on a tiny random model of each kind. The reference is a fresh start on each version. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, type TestContext, test } from "node:test";
import { promisify } from "node:util";
import { MiB } from "../../base/units.ts";
import { installForRelease } from "../release-check.ts";
import { polling } from "../until.ts";
import { type Engine, type EngineNode, withEngineNode } from "./engine-node.ts";
import { findPythonEngines, pythonSettings } from "./install.ts";
import { withTraffic } from "./reloads.ts";

type Kind = { readonly name: string; readonly options: string; readonly isPooling?: true; readonly mayRestart?: true };
type Answer = { choices?: [{ logprobs: { token_logprobs: number[] } }]; data?: [{ data: number[] }] };

const python = await installForRelease(findPythonEngines);
const models = mkdtempSync(join(tmpdir(), "headpond-tiny-"));
const soon = polling({ timeoutMs: 60_000, intervalMs: 250 });
const server = `--disable-uvicorn-access-log --enforce-eager --max-model-len 256 --max-num-seqs 4 --max-num-batched-tokens 256 --kv-cache-memory-bytes ${16 * MiB}`;
/** The last one keeps vLLM from downloading the chat vocabulary of gpt-oss. */
const variables = `VLLM_SERVER_DEV_MODE=1 TORCH_COMPILE_DISABLE=1 TIKTOKEN_ENCODINGS_BASE=${models}`;
/** Each answer begins in one block of 128 tokens and ends in a second, so four of them do not fit. */
const fullCache = "--dtype float32 --block-size 128 --num-gpu-blocks-override 5";
const prompt = Array.from({ length: 120 }, (_, i) => 10 + i);
const kinds: readonly Kind[] = [
  { name: "dense", options: fullCache },
  { name: "adapter", options: `${fullCache} --enable-lora --max-lora-rank 8` },
  // Whether vLLM packs the experts depends on the CPU.
  { name: "experts", options: fullCache, mayRestart: true },
  // A reload skips its experts and attention sinks.
  {
    name: "gpt-oss",
    options: "--dtype bfloat16 --block-size 128 --num-gpu-blocks-override 9 --no-enable-prefix-caching",
    mayRestart: true,
  },
  {
    name: "hybrid",
    options: "--dtype bfloat16 --block-size 128 --num-gpu-blocks-override 7 --no-enable-prefix-caching",
  },
  { name: "embedding", options: "--dtype float32", isPooling: true },
  { name: "reward", options: "--dtype float32", isPooling: true },
];

async function ask({ url, process }: Engine, { name, isPooling }: Kind): Promise<number[]> {
  // With fixed tokens, rounding cannot lead two answers apart.
  const generation = { prompt, allowed_token_ids: [7], max_tokens: 24, temperature: 0, logprobs: 0, ignore_eos: true };
  const body = JSON.stringify({
    ...(isPooling ? { input: prompt } : generation),
    ...(name === "adapter" && { model: "tuned" }),
  });
  const request = { method: "POST", headers: { "content-type": "application/json" }, body };
  const response = await fetch(url + (isPooling ? "/pooling" : "/v1/completions"), request);
  const text = await response.text();
  assert.ok(response.ok, `${text}\n${process.log}`);
  const { choices, data } = JSON.parse(text) as Answer;
  return choices?.[0].logprobs.token_logprobs ?? data?.[0].data ?? assert.fail(text);
}

async function metricOf({ url }: Engine, name: string): Promise<number> {
  const text = await (await fetch(`${url}/metrics`)).text();
  return Number(new RegExp(`^${name}(?:\\{.*\\})? (\\S+)`, "m").exec(text)?.[1] ?? assert.fail(`no ${name}`));
}

/** Counts from 1. It is 0 if the answer equals no reference. */
function versionAmong(references: readonly number[][], answer: number[], tolerance: number): number {
  return (
    1 +
    references.findIndex((each) => each.every((value, i) => Math.abs(value - (answer[i] ?? Number.NaN)) < tolerance))
  );
}

async function switchVersions(t: TestContext, { cluster, start }: EngineNode, kind: Kind): Promise<void> {
  const { name, options, isPooling, mayRestart } = kind;
  const at = (model: string): string => join(models, model);
  const publish = (step: string) => cluster.run("publish", at(`${name}-${step}`), `acme/${name}`, "--wait");
  const isAdapter = name === "adapter";
  const serve = (model: string, adapter: string) =>
    `vllm serve ${model} ${server} ${options} ${isAdapter ? `--lora-modules tuned=${adapter}` : ""}`;
  const fresh = await start(`${variables} ${serve(at(isAdapter ? "dense-1" : `${name}-2`), at("adapter-2"))}`);
  const second = await ask(fresh, kind);
  await fresh.process.stop();

  const model = isAdapter ? "acme/base" : `acme/${name}`;
  if (isAdapter) await cluster.run("publish", at("dense-1"), model, "--wait");
  await publish("1");
  const engine = await start(
    `${variables} headpond run --reload --no-artifacts ${model}@prod -- ${serve(model, "acme/adapter@prod")}`,
  );
  let log = "";
  engine.process.child.stderr?.on("data", (chunk: Buffer) => (log += chunk.toString()));
  t.after(async () => {
    t.diagnostic(log.match(/^headpond: .*/gm)?.join("\n") ?? "");
    await engine.process.stop();
  });
  const first = await ask(engine, kind);
  const tolerance = options.includes("bfloat16") ? 0.2 : 1e-3;
  const versionOf = (answer: number[]): number => versionAmong([first, second], answer, tolerance);
  assert.equal(versionOf(second), 2);
  const hasRestarted = (): boolean => log.includes("restarting the engine");
  const switched = (async () => {
    if (!isPooling)
      await soon("requests are preempted", async () => (await metricOf(engine, "vllm:num_preemptions_total")) > 0);
    const { code, stderr } = await publish("2");
    assert.equal(code, 0, stderr);
    assert.equal(versionOf(await ask(engine, kind)), 2);
    if (hasRestarted()) return;
    assert.notEqual((await publish(isAdapter ? "large" : "nan")).code, 0);
    assert.equal(versionOf(await ask(engine, kind)), 2);
  })();
  const clients = await Promise.all(
    [1, 2, 3, 4].map(() =>
      withTraffic(
        () => ask(engine, kind),
        50,
        () => switched,
      ),
    ),
  );
  assert.deepEqual(
    clients.flatMap(({ answers }) => answers.filter((each) => versionOf(each) === 0)),
    [],
  );
  if (mayRestart && hasRestarted()) assert.match(log, /reloading the same weights changed/);
  else assert.deepEqual([hasRestarted(), clients.flatMap(({ failures }) => failures)], [false, []]);
}

/** As a trainer does that shares its GPUs. On a CPU, vLLM pauses but keeps its memory. */
async function sleepAndWake({ cluster, start }: EngineNode): Promise<void> {
  const kind = { name: "qwen3", options: `${server} --dtype float32` };
  const publish = async (step: number): Promise<void> => {
    const { code, stderr } = await cluster.run("publish", join(models, `qwen3-${step}`), "acme/chat", "--wait");
    assert.equal(code, 0, stderr);
  };
  const fresh = await start(`${variables} vllm serve ${join(models, "qwen3-2")} ${kind.options}`);
  const second = await ask(fresh, kind);
  await fresh.process.stop();
  await publish(1);
  const engine = await start(
    `${variables} headpond run --reload --no-artifacts acme/chat@prod -- vllm serve acme/chat ${kind.options}`,
  );
  const references = [await ask(engine, kind), second];
  const call = async (route: string) => assert.equal((await fetch(engine.url + route, { method: "POST" })).status, 200);
  const startTime = await metricOf(engine, "process_start_time_seconds");
  for (const step of [2, 1, 2]) {
    await call("/sleep?level=1");
    await publish(step);
    const early = ask(engine, kind);
    await soon(
      "the held request counts as waiting",
      async () => (await metricOf(engine, "vllm:num_requests_waiting")) === 1,
    );
    await call("/wake_up");
    for (const answer of await Promise.all([early, ask(engine, kind), ask(engine, kind)]))
      assert.equal(versionAmong(references, answer, 1e-3), step, engine.process.log);
  }
  assert.equal(await metricOf(engine, "process_start_time_seconds"), startTime);
  const body = JSON.stringify({ prompt, max_tokens: 100, ignore_eos: true, stream: true });
  const stream = await fetch(`${engine.url}/v1/completions`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body,
  });
  assert.match(await stream.text(), /"finish_reason":"length".*\n\ndata: \[DONE\]\n\n$/);
}

before(async () => {
  const words = [join(import.meta.dirname, "tiny_models.py"), models];
  if ("bin" in python) await promisify(execFile)(join(python.bin, "python"), words, { env: pythonSettings });
});
after(() => rmSync(models, { recursive: true }));

function testOnNode(name: string, use: (node: EngineNode, t: TestContext) => Promise<void>): void {
  test(name, { skip: "missing" in python && python.missing, timeout: 600_000 }, async (t) => {
    if (!("bin" in python)) return;
    await withEngineNode(python.bin, async (node) => {
      await node.client.policies.set("all", { match: ["/models/acme/*"], to: "all", alias: "prod", autoAbort: true });
      await use(node, t);
    });
  });
}

for (const kind of kinds)
  testOnNode(
    `under load, each answer of the ${kind.name} model is that of a fresh start on one version, and a bad version fails`,
    (node, t) => switchVersions(t, node, kind),
  );

testOnNode(
  "after sleep, publish and wake, Qwen3 answers as a fresh start on the new version, without a restart",
  sleepAndWake,
);
