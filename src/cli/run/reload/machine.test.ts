import assert from "node:assert/strict";
import { test } from "node:test";
import { type Event, initial, loadsOf, missing, type Part, plannedRestart, type State, step } from "./machine.ts";
import { standingOf } from "./standing.ts";

/** The first letter of a commit is its configuration. That of an adapter is `L`. */
const partOf = (commit: string): Part => ({
  commit,
  structure: commit.startsWith("L")
    ? undefined
    : { files: new Map([["config.json", commit.charAt(0)]]), tensors: new Map() },
});
const after = (first: string[], ...events: Event[]): State => events.reduce(step, initial(first.map(partOf)));
const move = (...wanted: string[]): Event[] => [
  { kind: "moved", wanted },
  { kind: "fetched", parts: wanted.map(partOf) },
];
const done: Event = { kind: "done" };

test("a start that outlasts its version is reported as a start, and is not blamed on the next version", () => {
  const excused = { isExcused: true, turn: "none" };
  assert.deepEqual(standingOf(after(["a1"], ...move("a2")), 0), { ...excused, state: "starting" });
  assert.deepEqual(standingOf(after(["a1"], { kind: "overdue" }, ...move("a2")), 0), {
    ...excused,
    state: "failed",
    problem: "it is not ready at its deadline",
  });
  const restart: Event[] = [...move("b2"), { kind: "granted" }, done, { kind: "exited", reason: "" }];
  assert.ok(standingOf(after(["a1"], done, ...restart, ...move("b3")), 0).isExcused);
});

test("the first alias grants a turn, and all aliases learn who holds it", () => {
  const queued = after(["a1", "a1"], done, ...move("a1", "b2"));
  const turns = (state: State) => [0, 1].map((index) => standingOf(state, index).turn);
  assert.deepEqual(turns(queued), ["wanted", "none"]);
  assert.deepEqual(turns(step(queued, { kind: "granted" })), ["held", "held"]);
});

const granted: Event = { kind: "granted" };
const exited: Event = { kind: "exited", reason: "a crash" };
const summary = ({ phase, current }: State): string => [phase, ...current.map(({ commit }) => commit)].join(" ");

test("the first start is not interrupted, even when it is overdue and its alias has moved", () => {
  assert.equal(summary(after(["a1"], { kind: "overdue" }, ...move("a2"))), "starting a1");
  assert.equal(summary(after(["a1"], done, exited, done, { kind: "overdue" }, ...move("a2"))), "stopping a2");
});

test("an engine that exits is restarted only if it has been ready", () => {
  assert.deepEqual([after(["a1"], exited).phase, after(["a1"], done, exited).phase], ["ended", "down"]);
});

test("only the first reload is tested, and after a failed test every version restarts the engine", () => {
  const testing = [done, ...move("a2"), granted, done];
  assert.equal(summary(after(["a1"], ...testing)), "testing a1");
  assert.equal(summary(after(["a1"], ...testing, done, done, done, ...move("a3"), done)), "reloading a3");
  const unfit: Event[] = [...testing, { kind: "unfit", reason: "it differs" }];
  assert.equal(summary(after(["a1"], ...unfit)), "stopping a2");
  assert.equal(summary(after(["a1"], ...unfit, exited, done, ...move("a3"), granted, done)), "stopping a3");
});

test("an engine with a long drain gives up its turn, and afterwards takes the newest version before it resumes", () => {
  const slow: Event[] = [done, ...move("a2"), granted, { kind: "overdue" }];
  assert.equal(standingOf(after(["a1"], ...slow), 0).turn, "none");
  const drained: Event[] = [...slow, { kind: "moved", wanted: ["a3"] }, done];
  assert.equal(summary(after(["a1"], ...drained)), "drained a1");
  assert.equal(summary(after(["a1"], ...drained, ...move("a3"), { kind: "proven" }, done)), "reloading a3");
  assert.equal(summary(after(["a1"], ...drained, done)), "resuming a1");
});

test("a refused adapter fails only its alias, until that moves", () => {
  const quantized: Event = { kind: "done", started: { obstacle: "quantized" } };
  const refusal: Event = { kind: "done", refusals: [{ index: 1, part: partOf("L2"), reason: "its rank" }] };
  const refused = after(["a1", "L1"], quantized, ...move("a1", "L2"), done, refusal, done);
  assert.deepEqual([summary(refused), missing(refused)], ["serving a1 L1", undefined]);
  assert.deepEqual(
    [0, 1].map((index) => standingOf(refused, index).state),
    ["ready", "failed"],
  );
  assert.deepEqual(missing(step(refused, { kind: "moved", wanted: ["a2", "L2"] })), ["a2", "L1"]);
  assert.deepEqual(missing(step(refused, { kind: "moved", wanted: ["a1", "L3"] })), ["a1", "L3"]);
});

const bare: Event = { kind: "done", started: { lacksAdapters: true } };
const loads = (state: State): string[] =>
  loadsOf(state).map(({ choices }) => choices.map(({ commit }) => commit).join(" or "));
const refuses = (commit: string): Event => ({
  kind: "done",
  refusals: [{ index: 1, part: partOf(commit), reason: "its rank" }],
});

test("a joining engine serves without a refused adapter, does not blame it, and never returns to it", () => {
  const first = ["a1", "L1", "L7"];
  assert.deepEqual(loads(after(first, bare)), ["L1", "L7"]);
  const joined = [bare, refuses("L1"), done];
  const standings = (...events: Event[]) => first.map((_, i) => standingOf(after(first, ...joined, ...events), i));
  assert.deepEqual(
    [standings().map(({ state }) => state), standings()[1]?.isExcused],
    [["ready", "failed", "ready"], true],
  );
  assert.deepEqual(loads(after(first, ...joined, exited, done, bare)), ["L7"]);
  const second = [...move("a1", "L2", "L7"), done];
  assert.deepEqual(loads(after(first, ...joined, ...second)), ["L2"]);
  assert.equal(standings(...second, done, done)[1]?.state, "ready");
  assert.equal(standings(...second, refuses("L2"), done, ...move(...first))[1]?.state, "failed");
});

test("an engine that turns out to load no adapters is started again with them", () => {
  const guarded: Event = { kind: "done", started: { lacksAdapters: true, adapterObstacle: "401" } };
  const state = after(["a1", "L1"], guarded, exited);
  assert.deepEqual([summary(state), state.started.adapterObstacle], ["starting a1 L1", "401"]);
});

test("a defective model keeps the blame when an adapter moves, and is replaced without a turn", () => {
  const defective: Event = { kind: "done", started: { lacksAdapters: true, defect: "NaN" } };
  const state = after(["a1", "L1"], done, ...move("b2", "L2"), granted, done, exited, defective);
  assert.deepEqual(
    [state.phase, standingOf(state, 0).state, standingOf(state, 0).isExcused, standingOf(state, 1).isExcused],
    ["serving", "failed", false, true],
  );
  assert.equal(summary(after(["a1"], defective, ...move("a2"), done)), "stopping a2");
});

test("a restarted engine tries the new adapter before it serves, and keeps the old one if that fails", () => {
  const restart = [done, ...move("b2", "L2"), granted, done, exited, bare];
  assert.deepEqual(loads(after(["a1", "L1"], ...restart)), ["L2 or L1"]);
  assert.equal(summary(after(["a1", "L1"], ...restart, done, done)), "serving b2 L2");
  assert.equal(summary(after(["a1", "L1"], ...restart, refuses("L2"), done)), "serving b2 L1");
  const crashed = after(["a1", "L1"], done, ...move("a1", "L2"), done, exited, done, done);
  assert.deepEqual([summary(crashed), standingOf(crashed, 1).state], ["serving a1 L1", "failed"]);
});

test("a version whose score is not finite after a restart has failed, and keeps the turn", () => {
  const state = after(["a1"], done, ...move("b2"), granted, done, exited, { kind: "done", started: { defect: "NaN" } });
  assert.deepEqual(standingOf(state, 0), { state: "failed", isExcused: false, turn: "held", problem: "NaN" });
});

test("an adapter that the old model has refused is tried again with a model of another structure", () => {
  const refusal: Event = { kind: "done", refusals: [{ index: 1, part: partOf("L2"), reason: "its shapes" }] };
  const switchTo = (model: string): Event[] => [
    ...[done, ...move("a1", "L2"), done, refusal, done],
    { kind: "moved", wanted: [model, "L2"] },
    { kind: "fetched", parts: [model, "L1"].map(partOf) },
    ...[granted, done],
  ];
  const restarted = after(["a1", "L1"], ...switchTo("b2"), exited, ...move("b2", "L2"), bare);
  assert.equal(summary(restarted), "attaching b2 L2");
  const reloaded = after(["a1", "L1"], ...switchTo("a2"), done, done, done);
  assert.deepEqual([summary(reloaded), missing(reloaded)], ["serving a2 L1", undefined]);
});

const onSecond = [done, ...move("a2"), granted, done, done, done, done];

test("an engine that hangs and then exits has crashed once, which does not fail its version", () => {
  assert.equal(standingOf(after(["a1"], ...onSecond, { kind: "overdue" }, exited), 0).state, "starting");
});

test("a test of one structure does not let other engines skip their turns for another", () => {
  const reloadAfter = (...events: Event[]) => standingOf(after(["a1"], ...onSecond, ...events), 0).reload;
  assert.deepEqual([reloadAfter(), reloadAfter(...move("a3"))], ["tested", "tested"]);
  assert.equal(reloadAfter(...move("b3")), undefined);
  assert.equal(reloadAfter({ kind: "moved", wanted: ["b3"] }), undefined);
});

test("after the rollback of a model that did not start, the engine can return to the adapters that it has served", () => {
  const failing = [done, ...move("b2", "L2"), granted, done, exited, exited, exited, exited];
  const back = [...failing, ...move("a1", "L2"), exited];
  assert.equal(summary(after(["a1", "L1"], ...back)), "starting a1 L1");
  assert.deepEqual(loads(after(["a1", "L1"], ...back, bare)), ["L2 or L1"]);
});

test("aliases that move together share the blame for a crash, and one that has stayed has none", () => {
  const excuses = (state: State) => [0, 1].map((index) => standingOf(state, index).isExcused);
  const restart = [granted, done, exited];
  assert.deepEqual(excuses(after(["a1", "a1"], done, ...move("b2", "b2"), ...restart)), [false, false]);
  assert.deepEqual(excuses(after(["a1", "a1"], done, ...move("b2", "a1"), ...restart)), [false, true]);
  const crashes = [exited, done, exited, done, exited];
  const withAdapter = after(["a1", "L1"], done, ...move("b2", "L2"), ...restart, ...crashes);
  assert.deepEqual(
    [summary(withAdapter), standingOf(withAdapter, 0).state, excuses(withAdapter)],
    ["down b2 L1", "failed", [false, true]],
  );
});

test("a release of vLLM that would keep copies of the old weights is restarted", () => {
  const rows = [
    ["0.9.2", "llama", "restart"],
    ["0.31.1", "llama", "restart"],
    ["0.32.0+cpu", "llama", "reload"],
    ["0.32.0", "qwen3_moe", "reload"],
    ["0.33.0+rocm720", "qwen3_moe", "restart"],
    ["0.33.0+rocm720", "llama", "reload"],
    ["0.32.0", "glm5_next", "restart"],
    ["0.33.1", "kimi_k3", "restart"],
    ["0.34.0", "glm5_next", "reload"],
    ["0.100.0", "glm5_next", "reload"],
    ["1.0.0", "glm5_next", "reload"],
  ] as const;
  for (const [release, type, expected] of rows) {
    const files = new Map([["config.json", JSON.stringify({ model_type: type })]]);
    const tensors = new Map([[type === "llama" ? "mlp.up.weight" : "mlp.experts.0.up.weight", "BF16[1]"]]);
    const parts = (commit: string) => [{ commit, structure: { files, tensors } }];
    const reason = plannedRestart({ ...after(["a1"]), current: parts("1"), next: parts("2"), started: { release } });
    assert.equal(reason === undefined ? "reload" : "restart", expected, `${release} ${type}`);
  }
});
