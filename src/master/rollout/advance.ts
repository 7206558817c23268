/** Advances a name that this cluster decides: it finishes the running rollout, and then starts one for the newest version. */

import { type ModelVersion, mainName } from "../../base/models/aliases.ts";
import { describeState, type RolloutWorkload, versionText } from "../../base/models/rollouts.ts";
import {
  hasSameContents,
  isSameOrChanged,
  isSameVersion,
  versionsServed,
  withoutContents,
} from "../../base/models/version-identity.ts";
import { backticked } from "../../base/shell.ts";
import { type Abort, abort, lastGoodOf, revert, startOf } from "./commands.ts";
import { finishingWait } from "./finishing.ts";
import { isCleared, isFullyPromoted, wavesOf, withGates } from "./gates.ts";
import { heldTarget, isNewer } from "./holds.ts";
import type { Plan } from "./plan.ts";
import { awaitsReturn, doubting, reviewed } from "./retries.ts";
import {
  type Finishing,
  isRestored,
  keepingSites,
  labelOf,
  type ManualNext,
  type NameState,
  type Next,
  ofPolicy,
  type PolicyNext,
  pathOf,
  switched,
  targetAt,
  withoutDoubt,
  withoutFinishing,
  withoutNext,
  withoutWatch,
} from "./state.ts";
import { hasLoaded, type Placement, withTargets } from "./targets.ts";
import { type Cause, isStuck, type LoadWait, pauseWait, restoreWait, type Step, type Wait } from "./waits.ts";
import { isArmed, isBaselineOpen, observe, watched, watchOf } from "./watch.ts";
import { passWaves } from "./waves.ts";

export type Facts = {
  readonly nowMs: number;
  /** Undefined if no policy drives the name. */
  readonly plan: Plan | undefined;
  /** Set while a restore holds names. */
  readonly epoch: string | undefined;
  readonly isPublishedSinceRestore: (version: ModelVersion) => boolean;
  /** By any name of the model. */
  readonly isRejected: (version: ModelVersion) => boolean;
  /** False if it was deleted or is damaged. */
  readonly exists: (version: ModelVersion) => boolean;
  /** Whether the name could serve it again: it is not rejected, and its store or a worker has it. */
  readonly isUsable: (version: ModelVersion) => boolean;
  readonly locate?: Abort["locate"];
  /** Where it must be before the name switches. Undefined while that is unknown. */
  readonly placements: (next: Next) => readonly Placement[] | undefined;
  readonly loadWait: (next: Next) => LoadWait;
  /** Those of this cluster, judged against a version. */
  readonly workloadsOn: (version: ModelVersion) => readonly RolloutWorkload[];
};

export function advance(before: NameState, facts: Facts): Step {
  const previous = finish(before, facts);
  // The facts have the former rejections, so a version that has just been rejected would start again.
  if (previous.state.rejected !== before.rejected) return previous;
  const step = proceed(previous, facts);
  const { state } = step.state.finishing === previous.state.finishing ? step : finish(step.state, facts);
  return { state, wait: step.wait, ending: previous.ending };
}

/** `awaited`: the served version, while the next one must wait for its workloads. */
type Served = Step & { readonly awaited?: ModelVersion };

/** Judges the served version. Ends its rollout and its watch, or aborts it. */
function finish(before: NameState, facts: Facts): Served {
  const { plan, nowMs, epoch } = facts;
  const { serving, finishing, watch } = before;
  if (serving === undefined || plan === undefined || isRestored(before, epoch))
    return { state: withoutDoubt(withoutWatch(withoutFinishing(before))) };
  const seen = observe(before, serving, plan, facts.workloadsOn(serving), nowMs);
  const state = reviewed(before, seen, nowMs);
  const ending = finishing && finishingWait(finishing, seen);
  if (watch !== undefined && seen.wait !== undefined && mustAbort(state, isArmed(state, plan), seen.wait)) {
    const to = lastGoodOf(state, facts);
    if (to !== undefined) {
      const returned = revert(state, watch, to, reasonOf(seen.wait), { by: watch.by, nowMs, epoch });
      return { state: doubting(returned, watch.to, seen.judgement.engines), ending };
    }
  }
  const isAwaited =
    ending?.cause === "workloads" || (plan.gates.autoAbort === true && isBaselineOpen(state, seen, nowMs));
  return {
    state: watched(ending === undefined ? withoutFinishing(state) : state, seen, ending, nowMs),
    ending,
    ...(isAwaited && { awaited: serving }),
  };
}

function proceed({ state: before, ending, awaited }: Served, facts: Facts): Step {
  const { plan, epoch, nowMs } = facts;
  let state = withoutWithdrawn(
    keepingSites(withGates(before, plan?.gates, nowMs), ({ to }) => !facts.isRejected(to)),
    facts,
  );
  if (plan !== undefined) state = returnIfLost(restartIfOverwritten(state, plan, nowMs), plan, facts);
  const goal = plan && goalOf(state, plan, facts);
  const obstacle = goal && obstacleTo(state, goal, facts);
  const { next, series } = state;
  if (next !== undefined && next.kind !== "home") {
    const heldAt = next.kind === "manual" ? next.heldAt : undefined;
    const step = run(state, next, ending, facts);
    const isSuccessor = (other: ModelVersion | undefined): boolean =>
      goal !== undefined &&
      (other === undefined || !(isSameVersion(goal, other, series) || isNewer(other, goal, series)));
    if (!isStuck(step.wait) || obstacle !== undefined || !isSuccessor(next.to) || !isSuccessor(heldAt)) return step;
  }
  if (plan === undefined) return { state };
  if (obstacle !== undefined) return { state, wait: obstacle };
  if (goal === undefined) {
    const isFrozen = state.pausedBy !== undefined || isRestored(state, epoch) || plan.newest === undefined;
    if (isFrozen) return { state };
    const resting = keepingSites(state, ({ site }) => plan.leftOut.includes(site));
    const rollback = interruptedRollback(state, facts);
    return rollback === undefined ? { state: resting } : run({ ...resting, next: rollback }, rollback, ending, facts);
  }
  if (awaitsReturn(state, goal)) {
    const reason = "it is tried once more when the engines are ready, because they crash on the served version too";
    return { state, wait: { to: goal, cause: "queued", reason } };
  }
  // Otherwise versions that come faster than pods start would never be tried, and an abort could not know a good one.
  if (next === undefined && awaited !== undefined && facts.exists(awaited) && !facts.isRejected(awaited)) {
    const reason = `it waits for the workloads to take up ${versionText(pathOf(state), awaited)}`;
    return { state, wait: { to: goal, cause: "queued", reason } };
  }
  const started = startOf(state, goal, plan, nowMs, epoch);
  return run({ ...state, next: started }, started, ending, facts);
}

/** A newer version has taken over from its load, and was rejected. The hold does not cover that one, which may be retried. */
function interruptedRollback(state: NameState, { exists, isRejected, epoch }: Facts): ManualNext | undefined {
  const rejection = state.rejected.find((each) => isSameVersion(each, state.serving, state.series));
  const to = rejection?.returnTo;
  if (rejection === undefined || to === undefined || !exists(to) || isRejected(to)) return undefined;
  return { to, kind: "manual", by: rejection.by, heldAt: state.serving, epoch };
}

/** A rollout with waves outlasts its policy, so that setting the policy again opens no gate. */
function withoutWithdrawn(state: NameState, { plan, isRejected, exists }: Facts): NameState {
  const { next, series } = state;
  if (next === undefined || next.kind === "manual") return state;
  const { to } = next;
  const isOutdated =
    plan === undefined ? wavesOf(next).length === 0 : plan.newest !== undefined && isNewer(to, plan.newest, series);
  const isOver = next.kind === "home" || isRejected(to) || !exists(to) || isOutdated;
  return isOver ? withoutNext(withoutTold(state, to)) : state;
}

function withoutTold(state: NameState, version: ModelVersion): NameState {
  return keepingSites(state, ({ to }) => !isSameVersion(to, version, state.series));
}

/** Approvals and times vouch for the same contents only. New ones start at the first wave, and the later waves go back. */
function restartIfOverwritten(state: NameState, { presentOf, isLoadable, sites }: Plan, startedMs: number): NameState {
  const { next, serving, series } = state;
  const present = next && presentOf(next.to);
  // A rollback may lead to earlier contents on purpose.
  if (next === undefined || present === undefined || (next.kind === "manual" && isLoadable(next.to))) return state;
  const { to, by, epoch } = next;
  const gates = ofPolicy(next)?.gates;
  const [first] = wavesOf(next);
  if (hasSameContents(to, present))
    return to.contents === present.contents ? state : { ...state, next: { ...next, to: present } };
  // The change was undone.
  if (isSameVersion(present, serving, series)) return withoutNext(withoutTold(state, to));
  if (first === undefined || gates === undefined) return { ...state, next: { ...next, to: present } };
  const rest = keepingSites(state, (each) => !isSameVersion(each.to, to, series) || first.sites.includes(each.site));
  return { ...rest, next: { to: present, kind: "policy", by, sites, gates, startedMs, epoch } };
}

/** Waves may take days, so a name whose version is gone returns to an earlier one while they go on. */
function returnIfLost(state: NameState, { by, leftOut }: Plan, facts: Facts): NameState {
  const { exists, isRejected, epoch, nowMs } = facts;
  const { serving, next, history, series } = state;
  if (next === undefined || wavesOf(next).length === 0 || serving === undefined || exists(serving)) return state;
  if (state.pausedBy !== undefined || isRestored(state, epoch) || !isNewer(next.to, serving, series)) return state;
  const to = versionsServed(history, series).findLast(
    (each) => isNewer(serving, each, series) && exists(each) && !isRejected(each),
  );
  if (to === undefined) return state;
  const sites = [...state.sites.filter(({ site }) => !leftOut.includes(site)), ...staying(state, leftOut, facts)];
  return { ...switched(state, withoutContents(to), by, nowMs), next, sites };
}

/** The version that the policies would roll out now; undefined if the name should stay. */
function goalOf(state: NameState, plan: Plan, facts: Facts): ModelVersion | undefined {
  const { serving, series } = state;
  if (plan.newest === undefined) return undefined;
  const chosen = choiceOf(state, plan, facts);
  const version = chosen ?? serving;
  // A name that is to stay on its directory still takes up the changes to it.
  const present = version && plan.presentOf(version);
  const goal = present === undefined || facts.isRejected(present) ? chosen : present;
  const stays = chosen === undefined || facts.exists(chosen);
  return isSameVersion(goal, serving, series) && stays ? undefined : goal;
}

function choiceOf(
  state: NameState,
  { newest, fallback, gates: { waves } }: Plan,
  { exists, isRejected }: Facts,
): ModelVersion | undefined {
  const { serving, series, name } = state;
  if (newest === undefined) return undefined;
  const wanted = heldTarget(state, newest, series, exists) ?? newest;
  // A rollback of one alias moves no other, but `main` never stays on a rejected version.
  const mustMove = serving === undefined || !exists(serving) || (name === mainName && isRejected(serving));
  const goal = isRejected(wanted) ? (mustMove ? fallback : undefined) : wanted;
  // A return skips the waves, so it goes to a version that has passed them. A skipped one may follow from there.
  if (
    goal !== undefined &&
    serving !== undefined &&
    waves.length > 0 &&
    exists(goal) &&
    isNewer(serving, goal, series)
  ) {
    const isUsable = (each: ModelVersion): boolean => !isNewer(each, goal, series) && exists(each) && !isRejected(each);
    return versionsServed(state.history, series).findLast(isUsable) ?? goal;
  }
  return goal;
}

function obstacleTo(state: NameState, to: ModelVersion, facts: Facts): Wait | undefined {
  if (isRestored(state, facts.epoch) && !facts.isPublishedSinceRestore(to)) return restoreWait(state, to);
  if (facts.exists(to)) return pauseWait(state, to);
  return {
    to,
    cause: "failed",
    problem: "alias",
    reason: `${to.path} was chosen by hand, and is no longer in the store: set the alias`,
  };
}

function run(before: NameState, running: PolicyNext | ManualNext, ending: Wait | undefined, facts: Facts): Step {
  const { plan, epoch, nowMs } = facts;
  const { to, kind } = running;
  if (isRestored(before, epoch) && running.epoch !== epoch) return { state: before, wait: restoreWait(before, to) };
  const placements = kind === "manual" || plan !== undefined ? facts.placements(running) : undefined;
  const next = placements === undefined ? running : withTargets(running, placements, plan?.placement ?? "");
  const state = next === running ? before : { ...before, next };
  const isLoaded = placements?.every((each) => hasLoaded(each, next.targets)) === true;
  const loading = (now: NameState): Step => ({ state: now, wait: { to, ...facts.loadWait(next) } });
  if (next.kind === "manual") {
    if (!isLoaded) return loading(state);
    return { state: { ...switched(state, to, next.by, nowMs), heldAt: next.heldAt ?? plan?.newest, epoch } };
  }
  const pause = pauseWait(state, to);
  if (pause !== undefined) return { state, wait: pause };
  if (plan === undefined) return withoutPolicy(state, next, facts);
  // Room is made only behind the last gate, so the waves cannot wait for a load that needs it.
  const mayLoadLast = !isCleared(next) && (next.opened !== undefined || plan.needsRoom(to));
  if (!isLoaded && !mayLoadLast) return loading(state);
  // A return from a damaged version must not wait.
  const isForward = state.serving === undefined || !isNewer(state.serving, to, state.series);
  const step =
    isForward && next.isCleared !== true
      ? passWaves(state, next, {
          nowMs,
          sites: plan.atSites(to, next.gates),
          namesTeams: plan.verdictTeams !== undefined,
        })
      : { state };
  if (step.wait !== undefined)
    return mustAbort(state, next.gates?.autoAbort === true, step.wait)
      ? aborted(step.state, next.by, step.wait, facts)
      : step;
  const passed = ofPolicy(step.state.next) ?? next;
  if (!isLoaded) return loading({ ...step.state, next: { ...passed, isCleared: true } });
  const finishing = isForward ? finishingOf(state, next, ending) : undefined;
  const watch = finishing && watchOf(finishing, passed.peak);
  return { state: { ...finished(step.state, next, plan, facts), finishing, watch } };
}

function withoutPolicy(state: NameState, next: PolicyNext, { nowMs, epoch }: Facts): Step {
  const { to, by } = next;
  if (isFullyPromoted(next)) return { state: { ...switched(withoutTold(state, to), to, by, nowMs), epoch } };
  const name = labelOf(state);
  const remedy = `set it again, or run ${backticked`headpond rollout abort ${name}`} or ${backticked`headpond rollout promote ${name} --full`}`;
  return { state, wait: { to, cause: "no-policy", reason: `${by} no longer drives this name: ${remedy}` } };
}

/** An operator who has paused the name wants it left where it is. */
function mustAbort({ pausedBy }: NameState, autoAbort: boolean, wait: Cause): boolean {
  return autoAbort && wait.isBad === true && pausedBy === undefined;
}

function reasonOf(wait: Cause): string {
  return describeState(wait) ?? wait.reason;
}

function aborted(state: NameState, by: string, wait: Wait, { isUsable, locate, nowMs, epoch }: Facts): Step {
  const reason = reasonOf(wait);
  const returned = abort(state, { version: wait.to, reason, isUsable, locate }, { by, nowMs, epoch });
  return { state: wait.engines === undefined ? returned : doubting(returned, wait.to, wait.engines) };
}

/** A bad version is no place to return to. */
function finishingOf(
  { serving, finishing }: NameState,
  next: PolicyNext,
  ending: Wait | undefined,
): Finishing | undefined {
  const { to, by, gates, sites = [], startedMs } = next;
  const from = finishing !== undefined && ending?.isBad === true ? finishing.from : serving;
  return gates && { to, from, by, gates, sites, startedMs };
}

function finished(state: NameState, { to, by }: Next, { leftOut }: Plan, facts: Facts): NameState {
  const { heldAt, series } = state;
  const sites = staying(state, leftOut, facts);
  const chosen = heldAt && heldTarget(state, heldAt, series, facts.exists);
  const keepsHold = heldAt !== undefined && (isNewer(to, heldAt, series) || isSameOrChanged(to, chosen, series));
  return { ...switched(state, to, by, facts.nowMs), sites, heldAt: keepsHold ? heldAt : undefined, epoch: facts.epoch };
}

/** Keeps the sites that the policies leave out on their versions. */
function staying(state: NameState, leftOut: readonly string[], facts: Facts): NameState["sites"] {
  return leftOut.flatMap((site) => {
    const stays = targetAt(state, site);
    return stays === undefined || facts.isRejected(stays) ? [] : { site, to: stays };
  });
}
