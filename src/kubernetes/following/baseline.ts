/**
 * Decides whether a workload's failing engines count against their version. They do if the workload ran the previous
 * version, and nothing else about it has changed since. No I/O.
 */

import { defined } from "../../base/defined.ts";
import { type EngineCounts, noEngines } from "../../base/models/engine-counts.ts";
import type { Baseline } from "../../base/models/workload-record.ts";
import { countOf, type Engine } from "./engines.ts";

const commitsMax = 8;
/** After this many deadlines on a commit, engines that begin to fail show a fault of the workload to the next one. */
const stableDeadlines = 3;
/** The time within which an edit shows in the pods. */
const editMs = 30_000;
/** An engine that became ready later than this after its start had probably been ready before. */
const startMsMax = 3_600_000;

export type BaselineFacts = {
  readonly commit: string;
  readonly hasMoved: boolean;
  /** The commit of the previous pass. */
  readonly lastCommit: string | undefined;
  /** A digest of everything else that makes up its pods. */
  readonly setup: string;
  readonly engines: readonly Engine[];
  /** Those on other commits. */
  readonly others: ReadonlyMap<string, readonly Engine[]>;
  readonly isPaused: boolean;
  readonly deadlineMs: number;
  readonly nowMs: number;
};

export function nextBaseline(before: Baseline | undefined, facts: BaselineFacts): Baseline {
  const { commit, hasMoved, setup, engines, others, deadlineMs, nowMs } = facts;
  const next = withEdits({ setup, workedOn: [], ...before }, facts);
  const hasWorked = next.workedOn.includes(commit);
  if (hasMoved) {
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
    return {
      ...next,
      works: true,
      failing: engines.filter(({ isUnreliable }) => isUnreliable).length,
      workedOn,
      readyMs,
      ...(isStable && { stableOn: commit }),
    };
  }
  // Where the commit has worked, a single engine may be what a preemption has left: the one on a broken GPU.
  const looping = engines.filter(({ isLooping }) => isLooping).length;
  if (
    next.editedMs === undefined &&
    looping > Math.max(Number(hasWorked), next.failingBefore ?? 0, countOf(engines, "ready", "starting"))
  )
    next.hasCrashedUnedited = true;
  // A new version that is replaced before its verdict says nothing about the workload.
  const isOpen = next.workedBefore === true && next.stableOn !== commit && countOf(engines, "failed") === 0;
  const isFailing = failingOf(engines.filter(({ isRestarting }) => !isRestarting)) > 0;
  return isFailing && !isOpen ? { ...next, works: false } : next;
}

/** The longest recent start, because a compile cache makes only some of them fast. */
export function startMsOf(baseline: Baseline | undefined): number {
  return Math.max(0, ...(baseline?.startsMs ?? []));
}

/** Why its failures say nothing about the version. */
export function excuseOf(
  { workedBefore, editedMs, stableOn, hasCrashedUnedited }: Baseline,
  others: BaselineFacts["others"],
): string | undefined {
  const control = stableOn === undefined ? [] : (others.get(stableOn) ?? []);
  if (failingOf(control) > countOf(control, "ready")) return "its pods on an earlier version fail too";
  if (editedMs !== undefined && hasCrashedUnedited !== true) return "the workload has changed in other ways too";
  return workedBefore === true ? undefined : "the workload did not run the previous version either";
}

/** It failed before this commit, and has never run it. */
export function isBroken({ workedBefore, workedOn }: Baseline, commit: string): boolean {
  return workedBefore === false && !workedOn.includes(commit);
}

export function countEngines(
  engines: readonly Engine[],
  baseline: Baseline,
  commit: string,
  isExcused: boolean,
): EngineCounts {
  const counts = { ...noEngines, ready: countOf(engines, "ready"), pending: countOf(engines, "pending", "blocked") };
  // The starts of a broken workload are no trial, and must not dilute the later failures of the others.
  if (isBroken(baseline, commit)) return { ...counts, excused: countOf(engines, "starting") + failingOf(engines) };
  if (isExcused) return { ...counts, starting: countOf(engines, "starting"), excused: failingOf(engines) };
  const failed = countOf(engines, "failed");
  // As many failed on the previous version, e.g. on a broken GPU.
  const excused = failed <= (baseline.failingBefore ?? 0) ? failed : 0;
  return { ...counts, starting: countOf(engines, "starting", "troubled"), failed: failed - excused, excused };
}

/** Notes an edit, and forgets it once engines have run with it. Older pods prove nothing, unless it has replaced none. */
function withEdits(baseline: Baseline, facts: BaselineFacts): Baseline {
  const { setup, hasMoved, engines, others, isPaused, deadlineMs, nowMs } = facts;
  const { editedMs, editPodMs: knownMs, ...settled } = baseline;
  if (setup !== baseline.setup) return { ...settled, setup, editedMs: nowMs };
  if (editedMs === undefined) return baseline;
  const all = [engines, ...others.values()].flat();
  const open = all.flatMap(({ state, createdMs }) => (state === "ready" ? [] : createdMs));
  const editPodMs = knownMs ?? (open.length > 0 ? Math.max(...open) : undefined);
  const tried = all.filter(({ createdMs }) => createdMs >= (editPodMs ?? 0));
  const isOver = !isPaused && nowMs - editedMs >= Math.max(editMs, hasMoved ? 0 : deadlineMs) && mostWork(tried);
  return isOver ? settled : { ...baseline, ...defined({ editPodMs }) };
}

function mostWork(engines: readonly Engine[]): boolean {
  return countOf(engines, "ready") > failingOf(engines);
}

function failingOf(engines: readonly Engine[]): number {
  return countOf(engines, "troubled", "failed");
}
