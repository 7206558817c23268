/** The supervisor and its switches on a manual clock. Only the engine's process and its API are replaced. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../../base/errors.ts";
import type { EngineReport } from "../../../base/models/engine-report.ts";
import { ManualClock } from "../../../testing/memory/manual-clock.ts";
import { EngineControl } from "./engine-control.ts";
import { Supervisor } from "./supervisor.ts";
import { VllmApi } from "./vllm-api.ts";
import { readVllmCommand } from "./vllm-command.ts";

/** The first letter of a commit is its configuration. The commit `nan` has diverged. */
async function start(t: TestContext, first = "a1", options: string[] = []) {
  const clock = new ManualClock();
  const vllm = { weights: "", isOpen: true, isPaused: false, hasNan: false, requestMs: 0, starts: 0, mayRestart: true };
  /** The weights that requests could reach. */
  const served = new Set<string>();
  const api = {
    checkHealth: () => {},
    setVersion: () => {},
    release: () => "",
    isPaused: () => vllm.isPaused,
    pause: (mode: string) => {
      vllm.isPaused = true;
      return mode === "wait" && clock.sleep(vllm.requestMs);
    },
    resume: () => (vllm.isPaused = false),
    score: () => [vllm.hasNan ? Number.NaN : vllm.weights.length],
    checksums: () => ({}),
    eraseWeights: () => (vllm.weights = "erased"),
    reloadWeights: (directory: string) => (vllm.weights = directory),
    gate: async (command: string) => {
      if (command !== "status") vllm.isOpen = command === "open";
      if (command === "open") served.add(vllm.weights);
      if (command === "close") await clock.sleep(vllm.requestMs);
      return { calls: 0 };
    },
  };
  for (const name of Object.keys(api) as (keyof typeof api)[])
    t.mock.method(VllmApi.prototype, name, async (word: string) => api[name](word));
  const context = { clock, output: { note: () => {} }, signal: new AbortController().signal };
  const command = readVllmCommand(["vllm", "serve", "m", ...options], {}, { VLLM_SERVER_DEV_MODE: "1" });
  const engine = new EngineControl(context as never, command, { drainMs: 600_000, loadMs: undefined }, "");
  engine.untilAddressIsFree = async () => {};
  engine.stop = async () => false;
  engine.launch = ({ models: [{ commit }] }) => {
    Object.assign(vllm, { weights: commit, isOpen: true, isPaused: false, hasNan: commit === "nan" });
    vllm.starts++;
    return new Promise(() => {});
  };
  let onMove = (): void => {};
  let reported = "";
  const versionOf = (commit: string): object => ({
    alias,
    commit,
    defect: commit === "nan" ? "NaN" : undefined,
    structure: { files: new Map([["config.json", commit.charAt(0)]]), tensors: new Map() },
    held: { model: { directory: commit }, restore: async () => {}, release: async () => {} },
  });
  const alias = {
    commit: first,
    terms: { adapters: [] },
    watch: async (listener: () => void) => (onMove = listener),
    fetch: async (): Promise<object> => versionOf(alias.commit),
    report: async (_: unknown, { standing }: EngineReport) => {
      reported = `${standing?.state}, turn ${standing?.turn}`;
      return { isCounted: true, mayRestart: vllm.mayRestart };
    },
  };
  const launchOf = (models: unknown) => ({ models });
  void new Supervisor({ context, engine, launchOf } as never, [versionOf(first) as never]).run();
  /** Moves the alias, and returns the weights and the report of a little later. */
  const settle = async (commit = alias.commit): Promise<string> => {
    alias.commit = commit;
    onMove();
    await clock.advance(20_000);
    return `${vllm.weights} ${reported}`;
  };
  await settle();
  return { vllm, api, alias, served, settle };
}

test("a rollback during a long drain opens the gate", async (t) => {
  const { vllm, settle } = await start(t);
  vllm.requestMs = 500_000;
  assert.deepEqual([await settle("a2"), vllm.isOpen], ["a1 draining, turn none", false]);
  assert.deepEqual([await settle("a1"), vllm.isOpen], ["a1 ready, turn none", true]);
});

test("another program's pause during a drain lasts until it resumes, and the gate opens only on the new version", async (t) => {
  const { vllm, served, settle } = await start(t);
  vllm.requestMs = 500_000;
  await settle("a2");
  vllm.isPaused = true;
  assert.deepEqual([await settle(), vllm.isOpen, vllm.isPaused], ["a1 paused, turn none", false, true]);
  Object.assign(vllm, { isPaused: false, requestMs: 0 });
  assert.deepEqual([await settle(), [...served], vllm.isPaused], ["a2 ready, turn none", ["a2"], false]);
});

test("a sleeping engine lets a rollout end only when it has checked that version, also a second one", async (t) => {
  const { vllm, alias, settle } = await start(t);
  vllm.isPaused = true;
  await settle("a2");
  const [fetched, { fetch }] = [Promise.withResolvers<void>(), alias];
  alias.fetch = () => fetched.promise.then(fetch);
  assert.deepEqual([await settle("a3"), vllm.isOpen], ["a1 fetching, turn none", false]);
  fetched.resolve();
  assert.equal(await settle(), "a1 paused, turn none");
});

test("a rollback during another program's pause opens the gate, and leaves the pause", async (t) => {
  const { vllm, settle } = await start(t);
  vllm.isPaused = true;
  await settle("a2");
  assert.deepEqual([await settle("a1"), vllm.isOpen, vllm.isPaused], ["a1 ready, turn none", true, true]);
});

test("a sleeping engine leaves the turn to restart to the others, and needs none when it wakes", async (t) => {
  const { vllm, served, settle } = await start(t);
  vllm.isPaused = true;
  assert.equal(await settle("b2"), "a1 paused, turn none");
  Object.assign(vllm, { isPaused: false, mayRestart: false });
  assert.deepEqual([await settle(), served.has("a1")], ["b2 ready, turn none", false]);
  assert.equal(await settle("c3"), "b2 queued, turn wanted");
});

const refuse = (): never => {
  throw new HeadpondError("unavailable", "500");
};
for (const [fault, calls] of Object.entries({
  "cannot erase its weights": { eraseWeights: refuse },
  "fails to reload them": { reloadWeights: refuse },
  "skips them in a reload": { reloadWeights: () => {} },
})) {
  test(`an engine that ${fault} is restarted for each version, and serves no erased weights`, async (t) => {
    const { vllm, api, served, settle } = await start(t);
    Object.assign(api, calls);
    assert.deepEqual([await settle("a2"), await settle("a3")], ["a2 ready, turn none", "a3 ready, turn none"]);
    assert.deepEqual([vllm.starts, served.has("erased")], [3, false]);
  });
}

test("an engine whose core dies once during the erasure reloads the next version", async (t) => {
  const { vllm, api, settle } = await start(t);
  const { eraseWeights } = api;
  api.checkHealth = () => void (vllm.starts === 1 && refuse());
  api.eraseWeights = () => (vllm.starts === 1 ? refuse() : eraseWeights());
  await settle("a2");
  assert.deepEqual([await settle("a3"), vllm.starts], ["a3 ready, turn none", 2]);
});

test("a few outlying scores after the test's reload restart nothing", async (t) => {
  const { vllm, api, settle } = await start(t);
  const scores: number[] = [];
  api.reloadWeights = (directory) => {
    scores.push(1.01, 1.01, 1.01);
    vllm.weights = directory;
    return directory;
  };
  api.score = () => [scores.shift() ?? 1];
  assert.deepEqual([await settle("a2"), vllm.starts], ["a2 ready, turn none", 1]);
});

test("with several API servers no gate is closed, because another might get the command to open", async (t) => {
  const { vllm, settle } = await start(t, "a1", ["--data-parallel-size", "2"]);
  vllm.requestMs = 30_000;
  assert.deepEqual([await settle("a2"), vllm.isOpen], ["a1 draining, turn held", true]);
  assert.equal(await settle(), "a2 ready, turn none");
});

test("NaN that a request has left in the engine does not fail a rollback", async (t) => {
  const { vllm, settle } = await start(t);
  await settle("a2");
  vllm.hasNan = true;
  assert.deepEqual([await settle("a1"), vllm.hasNan], ["a1 ready, turn none", false]);
});

test("an engine that joins on diverged weights is not ready", async (t) => {
  const { settle } = await start(t, "nan");
  assert.equal(await settle(), "nan failed, turn none");
  assert.equal(await settle("n2"), "n2 ready, turn none");
});
