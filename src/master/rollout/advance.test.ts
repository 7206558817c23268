import assert from "node:assert/strict";
import { test } from "node:test";
import { noEngines } from "../../base/models/engine-counts.ts";
import type { RolloutWorkload } from "../../base/models/rollouts.ts";
import type { Path } from "../../base/path.ts";
import { advance, type Facts } from "./advance.ts";
import { abort, accept, choose, promote, retry } from "./commands.ts";
import type { Plan } from "./plan.ts";
import type { SiteProgress } from "./site-progress.ts";
import { emptyName, type Gates, isAmong, isRestored, type NameState, ofPolicy, switched, targetAt } from "./state.ts";
import { watchOf } from "./watch.ts";
import { passWaves } from "./waves.ts";

const v1 = { path: "/chat/v1" as Path };
const v2 = { path: "/chat/v2" as Path };
const v3 = { path: "/chat/v3" as Path };
const by = "policy chat";
const first = switched(emptyName("/chat" as Path, "prod"), v1, by, 0);

const facts: Facts = {
  nowMs: 2,
  epoch: undefined,
  plan: undefined,
  isPublishedSinceRestore: () => false,
  isRejected: () => false,
  exists: () => true,
  isUsable: () => true,
  placements: () => [],
  loadWait: () => ({ cause: "loading", reason: "" }),
  workloadsOn: () => [],
};

function planWith(fields: Partial<Plan>): Plan {
  const none = {
    isLoadable: () => true,
    presentOf: () => undefined,
    needsRoom: () => false,
    atSites: () => [],
    sites: [],
    leftOut: [],
  };
  return { ...none, by, newest: v3, fallback: v3, placement: "all", gates: { waves: [] }, ...fields };
}

function siteWith(fields: Partial<SiteProgress>): SiteProgress {
  const counts = { readyWorkers: 1, wantedWorkers: 1, aliases: [], ageMs: 0, workloads: [] };
  return { ...counts, site: "eu", state: "ready", isAwaited: true, isServing: true, ...fields };
}

test("a choice that had to be loaded first ends the hold of a restore", () => {
  const operator = { by: "admin", nowMs: 1, epoch: "restored" };
  const chosen = choose(first, { to: v2, isRollback: false, whenReady: true, heldAt: v2 }, operator);
  const { state } = advance(chosen, { ...facts, ...operator });
  assert.deepEqual([state.serving, isRestored(state, operator.epoch, "eu")], [v2, false]);
});

test("a wave's time counts only while its site reports that it serves the version", () => {
  let state = first;
  const gates = { waves: [{ sites: ["eu"], pauseMs: 10_000 }] };
  const causeAt = (seconds: number, report: Partial<SiteProgress>) => {
    const next = ofPolicy(state.next) ?? { to: v2, kind: "policy", by, sites: ["eu"], gates };
    const step = passWaves(state, next, { nowMs: seconds * 1000, sites: [siteWith(report)] });
    state = step.state;
    return step.wait?.cause;
  };
  const withoutWorkers = { state: "blocked", wantedWorkers: 0, isAwaited: false, isServing: false } as const;
  assert.deepEqual([causeAt(0, withoutWorkers), causeAt(20, withoutWorkers)], ["promotion", "promotion"]);
  assert.deepEqual([causeAt(21, {}), causeAt(27, {})], ["sites", "sites"]);
  assert.equal(causeAt(40, { ageMs: 13_000 }), "sites", "an old report proves nothing");
  assert.equal(causeAt(60, { state: "silent" }), "sites");
  assert.deepEqual([causeAt(70, {}), causeAt(73, {}), causeAt(74, {})], ["sites", "sites", undefined]);
});

test("a promotion takes a version past a wave whose workload is paused, unless an engine is in doubt", () => {
  const causes = (engines = noEngines) => {
    const workloads = [{ workload: "w", state: "paused", wantedPods: 2, readyPods: 0, engines } as const];
    const gates = { waves: [{ sites: ["eu"], pauseMs: 0 }] };
    const paused = { ...facts, plan: planWith({ gates, sites: ["eu"], atSites: () => [siteWith({ workloads })] }) };
    const { state, wait } = advance(first, paused);
    const promoted = promote(state, false, { by: "admin", nowMs: 2, epoch: undefined });
    return [wait?.cause, advance(promoted, paused).wait?.cause];
  };
  assert.deepEqual(causes(), ["workload-paused", undefined]);
  assert.deepEqual(causes({ ...noEngines, starting: 1 }), ["workload-paused", "workload-paused"]);
});

test("a rollout of 0.9.0 takes its waves from the policy once, and keeps its approvals", () => {
  const waves = [{ sites: ["eu"] }, { sites: ["us"] }];
  const next = { to: v3, kind: "policy", by, sites: ["eu", "us"], opened: 2, promoted: 1, servedMs: 1 } as const;
  const stored: NameState = { ...first, next, sites: ["eu", "us"].map((site) => ({ site, to: v3 })) };
  const atSites = () => [siteWith({}), siteWith({ site: "us" })];
  const { state, wait } = advance(stored, { ...facts, plan: planWith({ gates: { waves }, atSites }) });
  assert.deepEqual([wait?.cause, ofPolicy(state.next)?.approvals?.map(({ site }) => site)], ["promotion", ["eu"]]);
  assert.equal(advance(state, { ...facts, plan: planWith({ atSites }) }).wait?.cause, "promotion");
});

test("a name leaves a deleted version although a wave awaits promotion, and the wave goes on", () => {
  const inWave = { ...switched(first, v2, by, 1), next: { to: v3, kind: "policy", by, opened: 1 } } as const;
  const plan = planWith({ gates: { waves: [{ sites: ["eu"] }] }, leftOut: ["us"] });
  const lost: Facts = { ...facts, plan, exists: (version) => version !== v2 };
  const { state, wait } = advance(inWave, lost);
  assert.deepEqual([state.serving, state.next?.to, wait?.cause], [v1, v3, "promotion"]);
  assert.deepEqual(state.sites, [{ site: "us", to: v2 }]);
  assert.equal(advance({ ...inWave, pausedBy: "admin" }, lost).state.serving, v2);
  assert.equal(advance(inWave, { ...lost, epoch: "restored" }).state.serving, v2);
  assert.equal(advance(inWave, { ...lost, isRejected: (version) => version === v1 }).state.serving, v2);
});

const crashing = {
  workload: "w",
  state: "failed",
  hasMissedDeadline: true,
  wantedPods: 1,
  readyPods: 0,
  engines: { ...noEngines, failed: 1 },
} as const;

function finishingWith(gates: Gates): NameState {
  const finishing = { to: v2, from: v1, by, gates, sites: ["eu"] };
  return { ...switched(first, v2, by, 1), finishing, watch: watchOf(finishing), good: [v1] };
}

test("a version that has just aborted itself is not rolled out again, whatever the policy says by now", () => {
  const before = finishingWith({ waves: [], autoAbort: true });
  for (const gates of [{ waves: [] }, { waves: [], autoAbort: true }, { waves: [{ sites: ["eu"] }] }]) {
    const plan = planWith({ newest: v2, fallback: v2, gates });
    const { state } = advance(before, { ...facts, plan, workloadsOn: () => [crashing] });
    assert.deepEqual([state.history.map(({ to }) => to), state.next], [[v1, v2, v1], undefined]);
  }
});

test("once the rollout has ended, removing --auto-abort from the policy disarms the abort", () => {
  const ended = { ...finishingWith({ waves: [], autoAbort: true }), finishing: undefined };
  const servedWith = (autoAbort: boolean) => {
    const plan = planWith({ newest: v2, fallback: v2, gates: { waves: [], autoAbort } });
    return advance(ended, { ...facts, plan, workloadsOn: () => [crashing] }).state.serving;
  };
  assert.deepEqual([servedWith(true), servedWith(false)], [v1, v2]);
});

test("a wait names the workload whose engines have crashed, before a larger one that only starts", () => {
  const engines = { ...noEngines, starting: 1 };
  const starting = { workload: "large", state: "progressing", wantedPods: 9, readyPods: 0, engines } as const;
  const crashed = { ...starting, workload: "small", wantedPods: 1, hasCrashed: true, reason: "exited with code 7" };
  const endingWith = (...workloads: RolloutWorkload[]) =>
    advance(finishingWith({ waves: [] }), { ...facts, plan: planWith({ newest: v2 }), workloadsOn: () => workloads })
      .ending;
  const { cause, reason, detail } = endingWith(starting, crashed) ?? assert.fail();
  assert.deepEqual([cause, reason], ["workloads", "the rollout waits for a workload whose engines have crashed"]);
  assert.match(detail ?? "", /^small .*exited with code 7/);
  assert.equal(endingWith(starting)?.reason, "the rollout waits for a workload");
});

test("failed engines count while their site loads further copies, and only hold the rollout once it is silent", () => {
  for (const fields of [{ state: "loading" }, { state: "silent", isAwaited: false, ageMs: 400_000 }] as const) {
    const atSites = () => [siteWith({ ...fields, workloads: [crashing] }), siteWith({ site: "us" })];
    const gates = { waves: [{ sites: ["eu", "us"], pauseMs: 0 }] };
    const inWave = advance(first, { ...facts, plan: planWith({ gates, atSites, sites: ["eu", "us"] }) });
    const expected = ["workload-failed", fields.state === "loading" || undefined];
    assert.deepEqual([inWave.wait?.cause, inWave.wait?.isBad], expected);
    const atEnd = advance(finishingWith({ waves: [] }), { ...facts, plan: planWith({ newest: v2, atSites }) });
    assert.deepEqual([atEnd.ending?.cause, atEnd.ending?.isBad], expected);
  }
});

test("the next version waits for a silent site only while its workloads may be trying the last one", () => {
  const causeWith = (fields: Partial<SiteProgress>) => {
    const atSites = () => [siteWith({ state: "silent", ageMs: 60_000, ...fields })];
    return advance(finishingWith({ waves: [] }), { ...facts, plan: planWith({ atSites }) }).wait?.cause;
  };
  const available = { workload: "w", state: "available", wantedPods: 1, readyPods: 1 } as const;
  assert.equal(causeWith({ workloads: [{ ...available, state: "progressing" }] }), "queued");
  assert.equal(causeWith({ workloads: [available], isServing: false }), "queued");
  assert.equal(causeWith({ workloads: [available], isServing: false, isAwaited: false }), undefined);
  assert.equal(causeWith({ workloads: [available] }), undefined);
  assert.equal(causeWith({ isServing: false }), undefined);
});

/** v2 is rolled back to v1, which does not load. v3 has interrupted that, and is aborted. */
function resumedRollback(fields: Partial<NameState> = {}) {
  const operator = { by: "admin", nowMs: 1, epoch: undefined };
  const plan = planWith({ sites: ["eu"], gates: { waves: [{ sites: ["eu"] }] } });
  const pass = (state: NameState): NameState => {
    const isRejected: Facts["isRejected"] = (version) => isAmong(state.rejected, version, state.series);
    return advance(state, { ...facts, plan, isRejected, placements: () => undefined, loadWait: stuck }).state;
  };
  const choice = { to: v1, isRollback: true, whenReady: true, heldAt: v2 };
  const interrupted = pass(choose(switched(first, v2, by, 0), choice, operator));
  assert.deepEqual(interrupted.next?.to, v3);
  const state = pass({ ...abort(interrupted, { version: v3, isUsable: () => true }, operator), ...fields });
  assert.deepEqual(state.next?.to, v1);
  return { state, pass, plan, operator };
}

const stuck: Facts["loadWait"] = () => ({ cause: "failed", reason: "" });

test("a resumed rollback takes back a site that an abandoned rollout has left ahead", () => {
  const { state } = resumedRollback({ sites: [{ site: "eu", to: { path: "/chat/v2.5" as Path } }] });
  assert.deepEqual(targetAt(state, "eu"), v1);
});

test("a resumed rollback gives way to a retry, by an operator or a policy", () => {
  const { state, pass, plan, operator } = resumedRollback();
  assert.deepEqual(pass(state).next?.to, v1);
  assert.deepEqual(pass(accept(state, v3)).next?.to, v3);
  assert.equal(pass(retry(state, v2, plan, operator)).next, undefined);
  const retried = pass(retry(state, v3, plan, operator));
  assert.deepEqual(retried.next?.to, v3);
  assert.throws(() => retry(retried, v2, plan, operator), /it is moving to/);
});
