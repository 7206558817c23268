import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { ManualClock } from "../../../testing/memory/manual-clock.ts";
import { EngineControl } from "./engine-control.ts";
import { whyNoGate } from "./gate.ts";
import { VllmApi } from "./vllm-api.ts";

/** What is reported within an hour of an engine whose first answers take this long. */
async function watch(t: TestContext, answersMs: number[], calls = 0): Promise<string[]> {
  const clock = new ManualClock();
  t.mock.method(VllmApi.prototype, "isPaused", () => clock.sleep(answersMs.shift() ?? 0));
  t.mock.method(VllmApi.prototype, "gate", async () => ({ calls }));
  const engine = new EngineControl({ clock } as never, {} as never, { drainMs: 0, loadMs: undefined }, "");
  const seen = new Set<string>();
  void engine
    .untilHung((isSilent) => seen.add(isSilent ? "silent" : "answers"), new AbortController().signal)
    .then(() => seen.add("hung"));
  await clock.advance(3_600_000);
  return [...seen];
}

test("an engine with long steps is left alone", async (t) =>
  assert.deepEqual(await watch(t, Array(50).fill(30_000)), []));

test("one very long step is reported, and restarts nothing", async (t) =>
  assert.deepEqual(await watch(t, [300_000]), ["silent", "answers"]));

test("an engine that never answers again has hung", async (t) =>
  assert.deepEqual(await watch(t, [0, 1e7]), ["silent", "hung"]));

test("an engine that works on another program's call has not", async (t) =>
  assert.deepEqual(await watch(t, [500_000], 1), []));

test("if that call never ends, it is reported, and restarts nothing", async (t) =>
  assert.deepEqual(await watch(t, [1e7], 1), ["silent"]));

test("the gate is left out where vLLM could not load it", async () => {
  assert.match((await whyNoGate("python3", ["python3", "-sE", "-m", "vllm"], {})) ?? "", /-sE/);
  assert.match((await whyNoGate("vllm", ["vllm"], { VLLM_USE_RUST_FRONTEND: "1" })) ?? "", /Rust/);
  assert.equal(
    await whyNoGate("python3", ["python3", "-u", "-m", "vllm", "-I"], { VLLM_USE_RUST_FRONTEND: "0" }),
    undefined,
  );
});
