import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { engineLimits } from "../../base/models/engine-report.ts";
import { withWholeDeadline } from "../rollout/workloads.ts";
import { type Engine, EngineFleet } from "./engine-fleet.ts";

const { silentMs } = engineLimits;
const terms = { engine: "e", worker: "w" as WorkerId, lease: "1", version: "v1", commit: "c", isExcused: false };
const queued: Engine = { ...terms, state: "queued", turn: "wanted" };

test("a silent engine is forgotten, but one that was restarting keeps its row and its turn until its lease ends", () => {
  const fleet = new EngineFleet(0, 0);
  fleet.report("ready", { ...terms, state: "ready", turn: "none" }, 0);
  fleet.report("restarting", { ...terms, state: "starting", turn: "held" }, 0);
  assert.ok(fleet.expire(silentMs, () => true));
  assert.deepEqual(
    fleet.rows().map(({ engines }) => engines?.unobserved),
    [1],
  );
  assert.equal(fleet.report("next", queued, silentMs).mayRestart, false);
  assert.ok(fleet.expire(silentMs, () => false));
  assert.equal(fleet.report("next", queued, silentMs).mayRestart, true);
});

test("a new leader waits for the engines that its predecessor knew, but not for ever", () => {
  const fleet = new EngineFleet(2, 0);
  assert.deepEqual(
    fleet.rows().map(({ state }) => state),
    ["progressing"],
  );
  assert.equal(fleet.report("a", queued, 1).mayRestart, false);
  fleet.expire(silentMs, () => true);
  assert.equal(fleet.report("a", queued, silentMs).mayRestart, true);
  assert.equal(fleet.rows().length, 1);
});

test("an engine that joins does not delay the next version, and a broken one stays broken until it serves", () => {
  const fleet = new EngineFleet(0, 0);
  const flagsAfter = (state: Engine["state"], isExcused = true) => {
    fleet.report("a", { ...terms, state, isExcused, turn: "none" }, 0);
    const [{ isAwaited = true, isBroken = false } = {}] = fleet.rows();
    return { isAwaited, isBroken };
  };
  assert.deepEqual(flagsAfter("starting"), { isAwaited: false, isBroken: false });
  for (const state of ["failed", "fetching", "starting"] as const) assert.ok(flagsAfter(state).isBroken, state);
  flagsAfter("ready");
  assert.deepEqual(flagsAfter("starting", false), { isAwaited: true, isBroken: false });
});

test("the next version does not wait for an engine whose fetch is failing", () => {
  const fleet = new EngineFleet(0, 0);
  fleet.report("a", { ...terms, engine: "a", state: "fetching", turn: "none" }, 0);
  fleet.report("b", { ...terms, engine: "b", state: "fetching", turn: "none", problem: "the cache is full" }, 0);
  assert.deepEqual(
    fleet.rows().map(({ isAwaited = true }) => isAwaited),
    [true, false],
  );
});

test("engines that wait behind a broken one fail the rollout without a verdict, and name it", () => {
  const fleet = new EngineFleet(0, 0);
  const waitingBehind = (state: Engine["state"], commit = "c") => {
    fleet.report("a", { ...terms, engine: "a:8000", state, commit, isExcused: true, turn: "held" }, 0);
    assert.equal(fleet.report("e", queued, 0).mayRestart, false);
    return fleet.rows()[1] ?? assert.fail("no row");
  };
  assert.equal(waitingBehind("failed", "previous").state, "progressing");
  assert.equal(waitingBehind("starting").state, "progressing");
  const { state, engines, problem } = waitingBehind("failed");
  assert.deepEqual([state, engines?.failed], ["failed", 0]);
  assert.match(problem?.message ?? "", /Engine\/a:8000/);
  fleet.remove("a");
  assert.ok(fleet.report("e", queued, 0).mayRestart);
});

test("one engine tests a reload first; then all may, or a quarter at a time if that one had to restart", () => {
  for (const [outcome, restarts, tests] of [
    [{ reload: "tested" }, 0, 11],
    [{}, 3, 0],
  ] as const) {
    const fleet = new EngineFleet(0, 0);
    const ask = (from: number) => {
      const replies = Array.from({ length: 12 - from }, (_, i) =>
        fleet.report(`${from + i}`, { ...queued, reload: "untested" }, 0),
      );
      return [replies.filter(({ mayRestart }) => mayRestart).length, replies.filter(({ mayTest }) => mayTest).length];
    };
    assert.deepEqual(ask(0), [1, 0]);
    fleet.report("0", { ...terms, state: "ready", turn: "none", ...outcome }, 0);
    assert.deepEqual(ask(1), [restarts, tests]);
  }
});

test("a lost engine counts only for the version that it was taking", () => {
  let tag = "v2";
  const fleet = new EngineFleet(0, 0, () => tag);
  fleet.report("lost", { ...terms, state: "reloading", turn: "held" }, 0);
  fleet.expire(silentMs, () => true);
  assert.equal(fleet.rows().length, 1);
  tag = "v3";
  assert.deepEqual(fleet.rows(), []);
  fleet.expire(silentMs, () => true);
  assert.ok(fleet.report("next", queued, silentMs).mayRestart);
});

test("a long drain holds back neither the next version nor its rollout, unless no other engine is ready", () => {
  const fleet = new EngineFleet(0, 0);
  const flagsAt = (nowMs: number, commit: string) => {
    fleet.report("a", { ...terms, engine: "a", commit, state: "draining", turn: "none" }, nowMs);
    const [{ isAwaited = true, isBroken = false } = {}] = fleet.rows();
    return [isAwaited, isBroken];
  };
  assert.deepEqual(
    [flagsAt(0, "c"), flagsAt(6000, "c")],
    [
      [true, false],
      [true, false],
    ],
  );
  fleet.report("e", { ...terms, state: "ready", turn: "none" }, 6000);
  assert.deepEqual(
    [flagsAt(7000, "c"), flagsAt(8000, "d")],
    [
      [false, false],
      [false, true],
    ],
  );
});

test("a rollout does not pass over a slow reload, after which the engine answers on the version that it has loaded", () => {
  const fleet = new EngineFleet(0, 0);
  const slow: Engine = { ...terms, engine: "a", state: "reloading", turn: "none" };
  fleet.report("a", slow, 0);
  fleet.report("a", { ...slow, commit: "d" }, 6000);
  fleet.report("e", { ...terms, commit: "d", state: "ready", turn: "none" }, 6000);
  const [{ isAwaited, isBroken } = {}] = fleet.rows();
  assert.deepEqual([isAwaited, isBroken], [false, undefined]);
});

test("each team has its own turns, and a broken engine holds up only its own team", () => {
  const fleet = new EngineFleet(0, 0);
  const ask = (team: string, engine: string) => fleet.report(engine, { ...queued, engine, team }, 0).mayRestart;
  fleet.report("a1", { ...terms, engine: "a1", team: "a", state: "failed", isExcused: true, turn: "held" }, 0);
  for (let i = 0; i < 8; i++) fleet.report(`c${i}`, { ...terms, team: "c", state: "ready", turn: "none" }, 0);
  assert.deepEqual([ask("a", "a2"), ask("b", "b1"), ask("b", "b2")], [false, true, false]);
  const stateOf = (name: string) => fleet.rows().find(({ workload }) => workload === `Engine/${name}`)?.state;
  assert.deepEqual([stateOf("a2"), stateOf("b2")], ["failed", "progressing"]);
  assert.equal(new EngineFleet(fleet.size, 0, undefined, fleet.team).rows()[0]?.team, "*");
});

test("during a retry, an engine's crashes count only at its deadline", () => {
  const fleet = new EngineFleet(0, 0);
  const retrying = (more: Partial<Engine>) => {
    fleet.report("a", { ...terms, state: "failed", turn: "held", problem: "it exited", ...more }, 0);
    const { state, engines } = withWholeDeadline({
      ...(fleet.rows()[0] ?? assert.fail()),
      model: "/m" as never,
      alias: "a",
      ageMs: 0,
    });
    return [state, engines?.failed, engines?.crashed];
  };
  assert.deepEqual(retrying({ isEarly: true }), ["progressing", 0, 1]);
  assert.deepEqual(retrying({}), ["failed", 1, undefined]);
  assert.deepEqual(retrying({ isEarly: true, isExcused: true }), ["failed", 0, undefined]);
});
