/**
 * Judges how far a workload has come on the commit of each alias that it follows. No I/O.
 *
 * It counts the pods itself, because most kinds have no deadline, and a Deployment's ends for good once its pods have
 * been ready for a moment. The timer is in the workload's record, so a restart does not reset it.
 */

import type { V1Pod } from "@kubernetes/client-node";
import { defined } from "../../base/defined.ts";
import { getOrCreate } from "../../base/maps.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { recordLimits, type WorkloadProgress } from "../../base/models/workload-record.ts";
import {
  type CommitPods,
  type WorkloadProblem,
  type WorkloadReportRow,
  workloadLimits,
} from "../../base/models/workload-report.ts";
import { type Path, parsePath } from "../../base/path.ts";
import type { PendingPod } from "../../base/status/pods.ts";
import { isBuiltIn, isUnobserved, type Owner } from "./objects.ts";
import { hasRestarted, healthOf, isReadyNow, type PodHealth, problemOf, timeOf } from "./pod-health.ts";
import type { Workload } from "./workloads.ts";

/** On a workload without `progressDeadlineSeconds`, by its author. */
export const deadlineAnnotation = "headpond.dev/progress-deadline-seconds";
/** Where the controller of 0.10.0 kept its timers (docs/formats/csi.md). */
export const progressAnnotation = "headpond.dev/progress";
const deadlineSecondsDefault = 600;
const commitDigits = 12;
/** How long an operator may take to react, e.g. to create pods after it has deleted all. */
const operatorMs = 30_000;
/** How long a pod may take to disappear after its grace period. */
const terminationMs = 300_000;

/** An alias that a workload follows. */
export type Followed = {
  readonly alias: Path;
  /** The one that its pods should have. */
  readonly commit: string | undefined;
  /** Why the controller cannot keep `commit` current. */
  readonly error?: string | undefined;
  /** Undefined if the workload does not say how many pods it wants. */
  readonly replicas: number | undefined;
  readonly pods: readonly { readonly pod: V1Pod; readonly commit: string | undefined }[];
  /** Pods on `commit` that are terminating or have finished. */
  readonly leaving: readonly V1Pod[];
};

export type WorkloadFacts = {
  readonly workload: Pick<Workload, "name" | "owner" | "leaving">;
  /** By `namespace/name`. */
  readonly waiting: ReadonlyMap<string, PendingPod>;
  /** The pods that could not start before this pass, for lack of a commit. */
  readonly unassigned?: readonly V1Pod[];
  readonly arePodsOutdated?: boolean;
  readonly nowMs: number;
};

export type WorkloadVerdict = {
  /** One for each alias. */
  readonly rows: WorkloadReportRow[];
  /** Those of `rows` whose deadline has only now passed. */
  readonly newlyFailed: WorkloadReportRow[];
  readonly progress: WorkloadProgress[];
};

export function judgeWorkload(
  facts: WorkloadFacts,
  followed: readonly Followed[],
  recorded: readonly WorkloadProgress[],
): WorkloadVerdict {
  const starts = followed.map((each) => {
    const fresh: WorkloadProgress = { alias: each.alias, commit: each.commit?.slice(0, commitDigits) ?? "" };
    return {
      each,
      before: recorded.find(({ alias, commit }) => alias === fresh.alias && commit === fresh.commit) ?? fresh,
    };
  });
  const isAnyNew = starts.some(({ each, before }) => each.error === undefined && before.wasAvailable !== true);
  const verdicts = starts.map(({ each, before }) => ({ before, ...judge(facts, each, before, isAnyNew) }));
  return {
    rows: verdicts.map(({ row }) => row),
    newlyFailed: verdicts.flatMap(({ before, after, row }) => (after.hasFailed && !before.hasFailed ? row : [])),
    progress: verdicts.map(({ after }) => after),
  };
}

/** Undefined if the annotation is invalid. */
export function deadlineSecondsOf({ metadata, spec }: Owner): number | undefined {
  const text = metadata.annotations?.[deadlineAnnotation] ?? String(deadlineSecondsDefault);
  return spec.progressDeadlineSeconds ?? (/^[1-9]\d*$/.test(text) ? Number(text) : undefined);
}

/** Reads `progressAnnotation`. Anyone who may edit the workload may have edited it. */
export function earlierProgress({ metadata }: Owner): WorkloadProgress[] {
  const count = (value: unknown) => (Number.isSafeInteger(value) && Number(value) >= 0 ? Number(value) : undefined);
  try {
    const all = JSON.parse(metadata.annotations?.[progressAnnotation] ?? "{}") as Record<string, WorkloadProgress>;
    return Object.entries(all)
      .slice(0, recordLimits.namesMax)
      .map(([alias, { commit, sinceMs, readyPods, wasAvailable, hasFailed }]) => ({
        alias: parsePath(alias),
        commit: commit.substring(0, commitDigits),
        wasAvailable: wasAvailable === true,
        hasFailed: hasFailed === true,
        ...defined({ sinceMs: count(sinceMs), readyPods: count(readyPods) }),
      }));
  } catch {
    return [];
  }
}

/** `isAnyNew`: the workload is trying a new commit of some alias, which then gets the blame for failing pods. */
function judge(facts: WorkloadFacts, followed: Followed, before: WorkloadProgress, isAnyNew: boolean) {
  const { workload, nowMs } = facts;
  const { owner } = workload;
  const pods = followed.pods.map(({ pod }) => pod);
  const own = followed.pods.flatMap(({ pod, commit }) => (commit === followed.commit ? pod : []));
  const count = (...kinds: PodHealth[]) => own.filter((pod) => kinds.includes(healthOf(pod, owner, nowMs))).length;
  const { series: model, name: alias } = splitAlias(followed.alias);
  const wantedPods = Math.max(followed.replicas ?? pods.length, isBuiltIn(owner) ? 0 : own.length);
  const readyPods = count("ready");
  const otherPods = pods.length - own.length;
  const counts = { wantedPods, readyPods, otherPods, commits: podsByCommit(facts, followed) };
  const about = { workload: workload.name, model, alias, ...defined({ commit: followed.commit }), ...counts };
  const verdict = (
    after: WorkloadProgress,
    row: Pick<WorkloadReportRow, "state" | "failure">,
    problem?: WorkloadProblem,
  ) => ({
    after,
    row: {
      ...about,
      ...row,
      ...(problem && { problem: shortened(problem) }),
      ...(after.crash && { hasCrashed: true }),
    },
  });
  const { wasAvailable, hasFailed, sinceMs, readyPods: readyBefore = 0 } = before;
  const idle: WorkloadProgress = { alias: before.alias, commit: before.commit, ...defined({ wasAvailable }) };
  // The timestamp is the end of the grace period. On a lost node, a pod stays beyond it.
  const isReplacing = workload.leaving.some(
    ({ pod: { metadata } }) =>
      metadata?.deletionTimestamp !== undefined && nowMs - timeOf(metadata.deletionTimestamp) < terminationMs,
  );

  if (followed.error !== undefined)
    return verdict(before, { state: "failed", failure: "cannot-follow" }, { message: followed.error });
  if (readyPods >= wantedPods && otherPods === 0) {
    const arrived = wantedPods === 0 ? idle : { ...idle, wasAvailable: true };
    if (followed.replicas !== undefined || wasAvailable === true) return verdict(arrived, { state: "available" });
    // Its operator may be about to create further pods.
    const { wholeSinceMs = nowMs, ...earlier } = before;
    if (isReplacing) return verdict(earlier, { state: "progressing" });
    const isWhole = nowMs - wholeSinceMs >= operatorMs;
    return verdict(
      { ...(isWhole ? arrived : earlier), wholeSinceMs },
      { state: isWhole ? "available" : "progressing" },
    );
  }
  const pause = pauseOf(owner, own.length, readyPods, otherPods);
  if (pause !== undefined) return verdict(idle, { state: "paused" }, { message: pause });

  const hasAdvanced = hasFailed !== true && (sinceMs === undefined || readyPods > readyBefore);
  const crashing = crashOf(facts, own, followed.leaving);
  const crash = (hasAdvanced ? undefined : before.crash) ?? crashing;
  const problem = crashing ?? crash ?? firstProblem(facts, pods, own);
  const failed = verdict(
    { ...idle, hasFailed: true, ...defined({ crash }) },
    { state: "failed", failure: "deadline" },
    problem ?? noProgress,
  );
  if (hasFailed === true) return failed;
  const isSound = count("crashing", "unready") === 0 && (isBuiltIn(owner) || crash === undefined);
  // Further pods that find no node say nothing about a commit that has worked, and would hold its rollout for ever.
  const isServing = isSound && readyPods > 0 && otherPods === 0;
  if (wasAvailable === true && (isAnyNew || isSound))
    return verdict(idle, { state: isServing ? "available" : "progressing" }, problem);

  const timer = hasAdvanced ? { sinceMs: nowMs, readyPods } : { sinceMs: sinceMs ?? nowMs, readyPods: readyBefore };
  const running = { ...idle, ...timer, ...defined({ crash }) };
  const waitedMs = nowMs - timer.sinceMs;
  const deadlineMs = (deadlineSecondsOf(owner) ?? deadlineSecondsDefault) * 1000;
  // Every pod that has got the commit runs well, so the wait says nothing about the version.
  const isHeld =
    !isBuiltIn(owner) &&
    otherPods > 0 &&
    readyPods === own.length &&
    pods.length >= wantedPods &&
    crash === undefined &&
    !isReplacing;
  if (isHeld) {
    const { heldSinceMs = nowMs } = before;
    // The deadline starts again when the operator goes on.
    const held = { ...idle, heldSinceMs };
    const heldMs = nowMs - heldSinceMs;
    if (heldMs < deadlineMs)
      return verdict(held, { state: "progressing" }, heldMs >= operatorMs ? notReplaced : undefined);
    return verdict(
      held,
      own.length > 0 ? { state: "paused" } : { state: "failed", failure: "cannot-follow" },
      notReplaced,
    );
  }
  // These pods only need time to prove themselves.
  const isSettling =
    (count("settling") > 0 && (isBuiltIn(owner) || crash === undefined)) ||
    (otherPods === 0 && own.filter(isReadyNow).length >= wantedPods);
  const isOverdue = waitedMs >= deadlineMs && !isSettling;
  const hasMissed = !hasAdvanced && (isOverdue || (wasAvailable !== true && hasTimedOut(owner, timer.sinceMs)));
  // An outage of the controller or of the API server says nothing about the version, so the deadline starts again.
  const wasKeptWaiting = facts.unassigned?.some(
    ({ metadata }) => nowMs - timeOf(metadata?.creationTimestamp) >= operatorMs,
  );
  if (crash === undefined && (wasKeptWaiting === true || (hasMissed && facts.arePodsOutdated === true)))
    return verdict({ ...running, sinceMs: nowMs }, { state: "progressing" }, problem);
  return hasMissed ? failed : verdict(running, { state: "progressing" }, problem);
}

const noProgress: WorkloadProblem = { message: "Kubernetes has not replaced its pods: see the workload's events" };
const notReplaced: WorkloadProblem = {
  message:
    "its operator does not replace its old pods: resume its update, or give it an update strategy that replaces pods",
};

const countNames = {
  pending: "pending",
  unready: "started",
  settling: "started",
  ready: "ready",
  crashing: "failing",
} as const;

function podsByCommit({ workload, nowMs }: WorkloadFacts, followed: Followed): CommitPods[] {
  const counts = new Map<string, CommitPods>();
  for (const { pod, commit } of followed.pods) {
    if (commit === undefined) continue;
    const own = getOrCreate(counts, commit, () => ({ commit, pending: 0, started: 0, ready: 0, failing: 0 }));
    own[countNames[healthOf(pod, workload.owner, nowMs)]]++;
  }
  const weight = ({ commit, pending, started, ready, failing }: CommitPods): number =>
    commit === followed.commit ? followed.pods.length : pending + started + ready + failing;
  return [...counts.values()].sort((a, b) => weight(b) - weight(a)).slice(0, workloadLimits.commitsMax);
}

function crashOf({ workload: { owner }, nowMs }: WorkloadFacts, own: readonly V1Pod[], leaving: readonly V1Pod[]) {
  const crashed = [
    ...own.filter((pod) => healthOf(pod, owner, nowMs) === "crashing"),
    ...leaving.filter((pod) => pod.metadata?.deletionTimestamp !== undefined && hasRestarted(pod, nowMs)),
  ];
  const [pod] = crashed.sort(byName);
  return (
    pod &&
    shortened({ pod: `${owner.metadata.namespace}/${pod.metadata?.name}`, message: problemOf(pod, undefined, nowMs) })
  );
}

function byName(a: V1Pod, b: V1Pod): number {
  return (a.metadata?.name ?? "") < (b.metadata?.name ?? "") ? -1 : 1;
}

function shortened(problem: WorkloadProblem): WorkloadProblem {
  return { ...problem, message: problem.message.slice(0, workloadLimits.messageCharactersMax).toWellFormed() };
}

/** Why Kubernetes replaces no further pod. A StatefulSet is paused only once the pods that it may replace are ready. */
function pauseOf({ kind, spec }: Owner, ownPods: number, readyPods: number, otherPods: number): string | undefined {
  if (otherPods === 0) return undefined;
  if (spec.paused === true)
    return `the ${kind} is paused: ${kind === "Deployment" ? "run kubectl rollout resume" : "resume it"}`;
  if (spec.updateStrategy?.type === "OnDelete")
    return readyPods === ownPods ? "its update strategy is OnDelete: delete its old pods" : undefined;
  const partition = spec.updateStrategy?.rollingUpdate?.partition ?? 0;
  const isAtPartition = partition > 0 && readyPods >= (spec.replicas ?? 1) - partition;
  return isAtPartition ? `its partition is ${partition}: lower it to replace the other pods` : undefined;
}

/** Kubernetes keeps the condition of an earlier commit until a later one makes progress. */
function hasTimedOut(workload: Owner, sinceMs: number): boolean {
  const conditions: readonly { reason?: string; lastUpdateTime?: Date }[] = workload.status.conditions ?? [];
  const condition = conditions.find(({ reason }) => reason === "ProgressDeadlineExceeded");
  return condition !== undefined && !isUnobserved(workload) && timeOf(condition.lastUpdateTime) > sinceMs;
}

/** Prefers the pods on the commit, and among them one that has crashed. An old pod can block a StatefulSet too. */
function firstProblem(
  { workload: { owner: workload }, waiting, nowMs }: WorkloadFacts,
  pods: readonly V1Pod[],
  own: readonly V1Pod[],
): WorkloadProblem | undefined {
  const worstOf = (group: readonly V1Pod[]): V1Pod | undefined => {
    const byHealth = Map.groupBy(group.toSorted(byName), (pod) => healthOf(pod, workload, nowMs));
    return (byHealth.get("crashing") ?? byHealth.get("pending") ?? byHealth.get("unready"))?.[0];
  };
  const refusal = workload.status.conditions?.find(
    ({ type, status }) => type === "ReplicaFailure" && status === "True",
  );
  const found = worstOf(own) ?? (refusal === undefined ? worstOf(pods) : undefined);
  if (found === undefined) return refusal && { message: refusal.message ?? "Kubernetes cannot create its pods" };
  const pod = `${workload.metadata.namespace}/${found.metadata?.name}`;
  return { pod, message: problemOf(found, waiting.get(pod), nowMs) };
}
