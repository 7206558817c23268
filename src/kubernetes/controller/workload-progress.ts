/**
 * Judges how far a workload has come on the commit of each alias that it follows. No I/O.
 *
 * It counts the pods itself, because a StatefulSet has no deadline, and a Deployment's ends for good once its pods
 * have been ready for a moment. The timer is in an annotation of the workload, so a restart does not reset it.
 */

import type { V1Pod } from "@kubernetes/client-node";
import { defined } from "../../base/defined.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { type WorkloadReportRow, workloadLimits } from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import type { PendingPod } from "../../base/status/pods.ts";
import { healthOf, isReadyNow, type PodHealth, problemOf, timeOf } from "./workload-pods.ts";
import { isUnobserved, modelUses, type Workload, workloadName } from "./workloads.ts";

/** On a StatefulSet, by its author: the equivalent of a Deployment's `progressDeadlineSeconds`. */
export const deadlineAnnotation = "headpond.dev/progress-deadline-seconds";
/** On the workload, by the controller: a `Progress` for each alias, as JSON (docs/formats/csi.md). */
export const progressAnnotation = "headpond.dev/progress";
const deadlineSecondsDefault = 600;
const commitDigits = 12;

/** An alias in the pod template. */
export type Followed = {
  readonly alias: Path;
  /** How the template writes it. */
  readonly names: readonly string[];
  readonly commit: string | undefined;
  /** Why the controller cannot keep `commit` current. */
  readonly error?: string | undefined;
};

type Progress = {
  /** The first digits. */
  readonly commit: string;
  /** The last progress. Absent while no deadline runs. */
  readonly sinceMs?: number;
  /** The most pods that have been ready since the deadline began to run. */
  readonly readyPods?: number;
  /** Once it has been available on the commit, only pods that start and fail count against it. */
  readonly wasAvailable?: true;
  /** Lasts until it is available, so that the moments between two crashes do not end it. */
  readonly hasFailed?: true;
};

export type WorkloadFacts = {
  readonly workload: Workload;
  /** The result of `livePods`. */
  readonly pods: readonly V1Pod[];
  /** By `namespace/name`. */
  readonly waiting: ReadonlyMap<string, PendingPod>;
  readonly nowMs: number;
};

export type WorkloadVerdict = {
  /** One for each alias. */
  readonly rows: WorkloadReportRow[];
  /** Those of `rows` whose deadline has only now passed. */
  readonly newlyFailed: WorkloadReportRow[];
  /** The new value of `progressAnnotation`. */
  readonly progress: string | undefined;
};

export function judgeWorkload(facts: WorkloadFacts, followed: readonly Followed[]): WorkloadVerdict {
  const recorded = recordedProgress(facts.workload);
  const starts = followed.map((each) => {
    const commit = each.commit?.slice(0, commitDigits) ?? "";
    const known = recorded[each.alias];
    const before: Progress = known?.commit === commit ? known : { commit };
    return { each, before };
  });
  const isAnyNew = starts.some(({ each, before }) => each.error === undefined && before.wasAvailable !== true);
  const verdicts = starts.map(({ each, before }) => ({
    alias: each.alias,
    before,
    ...judge(facts, each, before, isAnyNew),
  }));
  const progress = Object.fromEntries(verdicts.map(({ alias, after }) => [alias, after]));
  const newlyFailed = verdicts.flatMap(({ before, after, row }) => (after.hasFailed && !before.hasFailed ? row : []));
  return {
    rows: verdicts.map(({ row }) => row),
    newlyFailed,
    progress: followed.length === 0 ? undefined : JSON.stringify(progress),
  };
}

/** Whether a pod has the commit wherever it names the alias. */
export function isOnCommit(pod: V1Pod, { names, commit }: Followed): boolean {
  const uses = modelUses(pod).filter(({ name }) => names.includes(name));
  return uses.length > 0 && uses.every((use) => use.commit === commit);
}

/** Undefined if the annotation is invalid. */
export function deadlineSecondsOf({ kind, metadata, spec }: Workload): number | undefined {
  if (kind === "Deployment") return spec.progressDeadlineSeconds ?? deadlineSecondsDefault;
  const text = metadata.annotations?.[deadlineAnnotation] ?? String(deadlineSecondsDefault);
  return /^[1-9]\d*$/.test(text) ? Number(text) : undefined;
}

/** `isAnyNew`: the workload is trying a new commit of some alias, which then gets the blame for failing pods. */
function judge(facts: WorkloadFacts, followed: Followed, before: Progress, isAnyNew: boolean) {
  const { workload, pods, nowMs } = facts;
  const own = pods.filter((pod) => isOnCommit(pod, followed));
  const count = (...kinds: PodHealth[]) => own.filter((pod) => kinds.includes(healthOf(pod, workload, nowMs))).length;
  const { series: model, name: alias } = splitAlias(followed.alias);
  const wantedPods = workload.spec.replicas ?? 1;
  const readyPods = count("ready");
  const otherPods = pods.length - own.length;
  const counts = { wantedPods, readyPods, otherPods };
  const about = { workload: workloadName(workload), model, alias, ...defined({ commit: followed.commit }), ...counts };
  const verdict = (after: Progress, row: Pick<WorkloadReportRow, "state" | "failure">, problem?: Problem) => {
    const shown = problem && { ...problem, message: problem.message.slice(0, workloadLimits.messageCharactersMax) };
    return { after, row: { ...about, ...row, ...defined({ problem: shown }) } };
  };
  const { commit, wasAvailable, hasFailed } = before;
  const idle: Progress = { commit, ...defined({ wasAvailable }) };

  if (followed.error !== undefined)
    return verdict(before, { state: "failed", failure: "cannot-follow" }, { message: followed.error });
  if (readyPods >= wantedPods && otherPods === 0)
    return verdict(wantedPods === 0 ? idle : { commit, wasAvailable: true }, { state: "available" });
  const pause = pauseOf(workload, own.length, readyPods, otherPods);
  if (pause !== undefined) return verdict(idle, { state: "paused" }, { message: pause });
  const problem = firstProblem(facts, own);
  if (hasFailed === true) return verdict(before, { state: "failed", failure: "deadline" }, problem ?? noProgress);
  const isSound = count("crashing", "unready") === 0;
  // Further pods that find no node say nothing about a commit that has worked, and would hold its rollout for ever.
  const isServing = isSound && readyPods > 0 && otherPods === 0;
  if (wasAvailable === true && (isAnyNew || isSound))
    return verdict(idle, { state: isServing ? "available" : "progressing" }, problem);

  const { sinceMs, readyPods: readyBefore = 0 } = before;
  if (sinceMs === undefined || readyPods > readyBefore)
    return verdict({ ...idle, sinceMs: nowMs, readyPods }, { state: "progressing" }, problem);
  // These pods only need time to prove themselves.
  const isSettling = count("settling") > 0 || (otherPods === 0 && own.filter(isReadyNow).length >= wantedPods);
  const isOverdue = nowMs - sinceMs >= (deadlineSecondsOf(workload) ?? deadlineSecondsDefault) * 1000 && !isSettling;
  if (!isOverdue && (wasAvailable === true || !hasTimedOut(workload, sinceMs)))
    return verdict(before, { state: "progressing" }, problem);
  return verdict({ ...idle, hasFailed: true }, { state: "failed", failure: "deadline" }, problem ?? noProgress);
}

type Problem = NonNullable<WorkloadReportRow["problem"]>;

const noProgress: Problem = { message: "Kubernetes has not replaced its pods: see the workload's events" };

/** Why Kubernetes replaces no further pod. A StatefulSet is paused only once the pods that it may replace are ready. */
function pauseOf({ spec }: Workload, ownPods: number, readyPods: number, otherPods: number): string | undefined {
  if (otherPods === 0) return undefined;
  if (spec.paused === true) return "the Deployment is paused: run kubectl rollout resume";
  if (spec.updateStrategy?.type === "OnDelete")
    return readyPods === ownPods ? "its update strategy is OnDelete: delete its old pods" : undefined;
  const partition = spec.updateStrategy?.rollingUpdate?.partition ?? 0;
  const isAtPartition = partition > 0 && readyPods >= (spec.replicas ?? 1) - partition;
  return isAtPartition ? `its partition is ${partition}: lower it to replace the other pods` : undefined;
}

/** Kubernetes keeps the condition of an earlier commit until a later one makes progress. */
function hasTimedOut(workload: Workload, sinceMs: number): boolean {
  const conditions: readonly { reason?: string; lastUpdateTime?: Date }[] = workload.status?.conditions ?? [];
  const condition = conditions.find(({ reason }) => reason === "ProgressDeadlineExceeded");
  return condition !== undefined && !isUnobserved(workload) && timeOf(condition.lastUpdateTime) > sinceMs;
}

/** Prefers the pods on the commit, and among them one that has crashed. An old pod can block a StatefulSet too. */
function firstProblem({ workload, pods, waiting, nowMs }: WorkloadFacts, own: readonly V1Pod[]): Problem | undefined {
  const byName = (a: V1Pod, b: V1Pod) => ((a.metadata?.name ?? "") < (b.metadata?.name ?? "") ? -1 : 1);
  const worstOf = (group: readonly V1Pod[]): V1Pod | undefined => {
    const byHealth = Map.groupBy(group.toSorted(byName), (pod) => healthOf(pod, workload, nowMs));
    return (byHealth.get("crashing") ?? byHealth.get("pending") ?? byHealth.get("unready"))?.[0];
  };
  const refusal = workload.status?.conditions?.find(
    ({ type, status }) => type === "ReplicaFailure" && status === "True",
  );
  const found = worstOf(own) ?? (refusal === undefined ? worstOf(pods) : undefined);
  if (found === undefined) return refusal && { message: refusal.message ?? "Kubernetes cannot create its pods" };
  const pod = `${workload.metadata.namespace}/${found.metadata?.name}`;
  return { pod, message: problemOf(found, waiting.get(pod), nowMs) };
}

/** Anyone who may edit the workload may have edited this. */
function recordedProgress({ metadata }: Workload): Readonly<Record<string, Progress | undefined>> {
  try {
    return { ...(JSON.parse(metadata.annotations?.[progressAnnotation] ?? "{}") as Record<string, Progress>) };
  } catch {
    return {};
  }
}
