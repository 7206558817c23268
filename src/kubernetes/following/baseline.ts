/**
 * Records how a workload has fared on the commits of one alias, and derives its standing from that record and its
 * pods. The standing says whether its failing engines count against their version. No I/O.
 */

import { defined } from "../../base/defined.ts";
import { type Standing, standingIn } from "../../base/models/standings.ts";
import type { Baseline } from "../../base/models/workload-record.ts";
import { countOf, type Engine } from "./engines.ts";

const commitsMax = 8;
/** After this many deadlines on a commit, engines that begin to fail show a fault of the workload to the next one. */
const stableDeadlines = 3;
/** The time within which an edit shows in the pods. */
const editMs = 30_000;
/** An engine that became ready later than this after its start had probably been ready before. */
const startMsMax = 3_600_000;

/** The present commit of an alias, and the baseline of the previous pass. */
export type AliasRecord = { readonly commit: string; readonly baseline: Baseline | undefined };

export type BaselineFacts = {
  readonly commit: string;
  readonly hasMoved: boolean;
  /** The commit of the previous pass. */
  readonly lastCommit: string | undefined;
  /** A digest of what else makes up its pods, and Headpond cannot undo. */
  readonly setup: string;
  readonly engines: readonly Engine[];
  /** Those on other commits. */
  readonly others: ReadonlyMap<string, readonly Engine[]>;
  /** Its other aliases that have moved since it first ran `commit`. */
  readonly laterMoves: readonly AliasRecord[];
  readonly areOthersStable: boolean;
  readonly isPaused: boolean;
  readonly deadlineMs: number;
  readonly nowMs: number;
};

export function nextBaseline(before: Baseline | undefined, facts: BaselineFacts): Baseline {
  const { commit, hasMoved, setup, engines, others, deadlineMs, nowMs } = facts;
  const next = withEdits({ setup, workedOn: [], ...before }, facts);
  const hasWorked = next.workedOn.includes(commit);
  // Its failures belong to the trial of another alias, and must not excuse the next version of this one.
  const isOvershadowed = facts.laterMoves.some(isBeingTried);
  if (hasMoved) {
    // It may have broken while the controller was down.
    const { stableOn } = next;
    const left = (stableOn !== undefined && stableOn === facts.lastCommit && others.get(stableOn)) || [];
    if (facts.areOthersStable && !mostWork(left) && countOf(left, "failed") > 0) next.works = false;
    // A return puts the failure down to the version that it leaves.
    const isReturn = hasWorked || next.cameFrom === commit;
    if (next.works === true && facts.lastCommit !== undefined) next.cameFrom = facts.lastCommit;
    else delete next.cameFrom;
    if (isReturn && next.workedBefore === true) next.works = true;
    if (next.works !== undefined) next.workedBefore = next.works;
    next.failingBefore = next.failing ?? 0;
    delete next.readyMs;
    delete next.hasCrashedUnedited;
  }
  if (mostWork([...others.values()].flat())) next.workedBefore ??= true;

  if (mostWork(engines)) {
    const { readyMs = nowMs, startsMs = [] } = next;
    const startMs = Math.min(...engines.flatMap((each) => (each.state === "ready" ? each.startMs : [])));
    if (!hasWorked && startMs <= startMsMax) next.startsMs = [...startsMs, startMs].slice(-commitsMax);
    delete next.hasCrashedUnedited;
    const isStable = next.workedBefore !== true || nowMs - readyMs >= stableDeadlines * deadlineMs;
    const workedOn = [...next.workedOn.filter((each) => each !== commit), commit].slice(-commitsMax);
    const firstRuns = workedOn.map((each) => ({
      commit: each,
      atMs: Math.min(firstRunMsOf({ commit: each, baseline: before }), nowMs),
    }));
    const unreliable = engines.filter(({ isUnreliable }) => isUnreliable).length;
    return {
      ...next,
      works: true,
      failing: isOvershadowed ? Math.min(unreliable, next.failing ?? 0) : unreliable,
      workedOn,
      firstRuns,
      readyMs,
      ...(isStable && { stableOn: commit }),
    };
  }
  if (isOvershadowed) return next;
  // Where the commit has worked, a single engine may be what a preemption has left: the one on a broken GPU.
  const looping = engines.filter(({ isLooping }) => isLooping).length;
  if (
    next.editedMs === undefined &&
    looping > Math.max(Number(hasWorked), next.failingBefore ?? 0, countOf(engines, "ready", "starting"))
  )
    next.hasCrashedUnedited = true;
  // A new version that is replaced before its verdict says nothing about the workload.
  const isOpen = isBeingTried({ commit, baseline: next }) && countOf(engines, "failed") === 0;
  const isFailing = failingOf(engines.filter(({ isRestarting }) => !isRestarting)) > 0;
  return isFailing && !isOpen ? { ...next, works: false } : next;
}

/** The longest recent start, because a compile cache makes only some of them fast. */
export function startMsOf(baseline: Baseline | undefined): number {
  return Math.max(0, ...(baseline?.startsMs ?? []));
}

export function standingOf(
  { workedBefore, workedOn, editedMs, stableOn, hasCrashedUnedited }: Baseline,
  { commit, others, laterMoves }: Pick<BaselineFacts, "commit" | "others" | "laterMoves">,
): Standing {
  const control = stableOn === undefined ? [] : (others.get(stableOn) ?? []);
  return standingIn({
    previous: workedBefore === undefined ? "unknown" : workedBefore ? "worked" : "failed",
    hasRun: workedOn.includes(commit),
    isEdited: editedMs !== undefined && hasCrashedUnedited !== true,
    hasLaterMove: laterMoves.length > 0,
    failsOnEarlier: failingOf(control) > countOf(control, "ready"),
  });
}

/** Infinite if it has never run the commit, so aliases that have moved since it last worked are equally late. */
export function firstRunMsOf({ commit, baseline }: AliasRecord): number {
  if (baseline?.workedOn.includes(commit) !== true) return Number.POSITIVE_INFINITY;
  return baseline.firstRuns?.find((each) => each.commit === commit)?.atMs ?? 0;
}

/** It ran the previous commit, and has not run this one for long. */
function isBeingTried({ commit, baseline }: AliasRecord): boolean {
  return baseline?.workedBefore === true && baseline.stableOn !== commit;
}

/** Notes an edit, and forgets it once engines have run with it. Older pods prove nothing, unless it has replaced none. */
function withEdits(baseline: Baseline, facts: BaselineFacts): Baseline {
  const { setup, hasMoved, engines, others, isPaused, deadlineMs, nowMs } = facts;
  const { editedMs, editPodMs: knownMs, ...settled } = baseline;
  if (setup !== baseline.setup) return { ...settled, setup, editedMs: nowMs };
  if (editedMs === undefined) return baseline;
  const all = [engines, ...others.values()].flat();
  const open = all.flatMap(({ state, createdMs }) => (state === "ready" ? [] : createdMs));
  // An old pod may have been in trouble before the edit brought its first one.
  const isOfEdit = knownMs !== undefined && knownMs >= editedMs - editMs;
  const editPodMs = isOfEdit || open.length === 0 ? knownMs : Math.max(knownMs ?? 0, ...open);
  const tried = all.filter(({ createdMs }) => createdMs >= (editPodMs ?? 0));
  // Its pods are gone, as after it was undone, so the older ones get their time again.
  if (tried.length === 0 && all.length > 0) return { ...settled, editedMs: nowMs };
  const isOver = !isPaused && nowMs - editedMs >= Math.max(editMs, hasMoved ? 0 : deadlineMs) && mostWork(tried);
  return isOver ? settled : { ...baseline, ...defined({ editPodMs }) };
}

function mostWork(engines: readonly Engine[]): boolean {
  return countOf(engines, "ready") > failingOf(engines);
}

function failingOf(engines: readonly Engine[]): number {
  return countOf(engines, "troubled", "failed");
}
