/**
 * Reports how far a workload has come on the commit of each alias that it follows. The masters judge the version. No I/O.
 *
 * It counts the pods itself, because most kinds have no deadline, and a Deployment's ends for good once its pods have
 * been ready for a moment. The timer is in the workload's record, so a restart does not reset it.
 */

import type { V1Pod } from "@kubernetes/client-node";
import { defined } from "../../base/defined.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { noEngines } from "../../base/models/engine-counts.ts";
import { countEngines, excuseOf } from "../../base/models/standings.ts";
import type { WorkloadProgress } from "../../base/models/workload-record.ts";
import {
  type CommitPods,
  type WorkloadProblem,
  type WorkloadReportRow,
  workloadLimits,
} from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import type { PendingPod } from "../../base/status/pods.ts";
import { provisionalAnnotation } from "../model-annotations.ts";
import { nextBaseline, standingOf, startMsOf } from "./baseline.ts";
import { type Companions, companionsOf } from "./companions.ts";
import { countOf, type Engine, type GroupedPod, observeEngines, tallyOf } from "./engines.ts";
import { isBuiltIn, type Owner, rollsAllPods } from "./objects.ts";
import { hasRestarted, hasStarted, healthOf, problemOf, timeOf } from "./pod-health.ts";
import type { Workload } from "./workloads.ts";

/** On a workload without `progressDeadlineSeconds`, by its author. */
export const deadlineAnnotation = "headpond.dev/progress-deadline-seconds";
const deadlineSecondsDefault = 600;
/** The default deadline is at least this multiple of the time that the workload's engines have needed to start. */
const startMargin = 1.5;
export const commitDigits = 12;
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
  readonly pods: readonly (GroupedPod & { readonly commit: string | undefined })[];
  /** Pods on `commit` that are terminating or have finished. */
  readonly leaving: readonly GroupedPod[];
};

export type WorkloadFacts = {
  readonly workload: Pick<Workload, "name" | "owner" | "leaving">;
  /** By `namespace/name`. */
  readonly waiting: ReadonlyMap<string, PendingPod>;
  readonly arePodsOutdated?: boolean;
  /** When the pods were last known to be current. Default: now. */
  readonly observedMs?: number;
  readonly nowMs: number;
};

export type WorkloadObservation = {
  /** One for each alias. */
  readonly rows: WorkloadReportRow[];
  /** Those of `rows` that have only now failed. */
  readonly newlyFailed: WorkloadReportRow[];
  readonly progress: WorkloadProgress[];
};

export function observeWorkload(
  facts: WorkloadFacts,
  followed: readonly Followed[],
  recorded: readonly WorkloadProgress[],
): WorkloadObservation {
  const aliases = followed.map((each) => {
    const last = recorded.find(({ alias }) => alias === each.alias);
    return { followed: each, last, commit: digitsOf(each.commit), baseline: last?.baseline };
  });
  const results = aliases.map((own) => {
    const { followed: each, last } = own;
    if (facts.arePodsOutdated === true) return { last, ...unobserved(facts, each, last) };
    return { last, ...observe(facts, each, last, companionsOf(own, aliases)) };
  });
  return {
    rows: results.map(({ row }) => row),
    newlyFailed: results.flatMap(({ last, after, row }) => (after.hasFailed && !last?.hasFailed ? row : [])),
    progress: results.map(({ after }) => after),
  };
}

/** Undefined if the annotation is invalid. */
export function deadlineSecondsOf({ metadata, spec }: Owner): number | undefined {
  const text = metadata.annotations?.[deadlineAnnotation] ?? String(deadlineSecondsDefault);
  return spec.progressDeadlineSeconds ?? (/^[1-9]\d*$/.test(text) ? Number(text) : undefined);
}

type Result = { readonly row: WorkloadReportRow; readonly after: WorkloadProgress };
type Stage = Pick<WorkloadReportRow, "state" | "failure"> & {
  readonly timers: WorkloadProgress;
  readonly problem?: WorkloadProblem | undefined;
};

function digitsOf(commit: string | undefined): string {
  return commit?.slice(0, commitDigits) ?? "";
}

/** The API server writes the default into each Deployment, so that value is nobody's choice. */
function deadlineMsOf(owner: Owner, startMs: number): number {
  const seconds = deadlineSecondsOf(owner) ?? deadlineSecondsDefault;
  return Math.max(seconds * 1000, seconds === deadlineSecondsDefault ? startMargin * startMs : 0);
}

/** The pods on another commit that share their group with a further pod. Only the groups of the `counted` pods count. */
export function outdatedRanks({ pods, commit }: Followed, counted = pods): V1Pod[] {
  const names = new Set(counted.map(({ group }) => group));
  const groups = [...Map.groupBy(pods, ({ group }) => group)].filter(
    ([name, all]) => names.has(name) && all.length > 1,
  );
  return groups.flatMap(([, all]) => all.flatMap((each) => (each.commit === commit ? [] : each.pod)));
}

function ownPods({ pods, commit }: Followed): GroupedPod[] {
  return pods.filter((each) => each.commit === commit);
}

/** All wanted pods still serve an earlier commit, as beside a surge, so a return would start none. */
function hasReplacedNone({ workload, nowMs }: WorkloadFacts, { pods, commit, replicas = Infinity }: Followed): boolean {
  const earlier = pods.filter((each) => each.commit !== commit);
  return earlier.filter(({ pod }) => healthOf(pod, workload.owner, nowMs) === "ready").length >= replicas;
}

function countPods(facts: WorkloadFacts, followed: Followed) {
  const { name: workload, owner } = facts.workload;
  const { commit, pods, replicas = pods.length } = followed;
  const { series: model, name: alias } = splitAlias(followed.alias);
  const own = ownPods(followed);
  return {
    ...{ workload, model, alias, ...defined({ commit }) },
    wantedPods: Math.max(replicas, isBuiltIn(owner) ? 0 : own.length),
    readyPods: own.filter(({ pod }) => healthOf(pod, owner, facts.nowMs) === "ready").length,
    otherPods: pods.length - own.length,
    commits: podsByCommit(facts, followed),
  };
}

/** The last known pods prove nothing, and the workload's deadline starts again afterwards. */
function unobserved(facts: WorkloadFacts, followed: Followed, last: WorkloadProgress | undefined): Result {
  const known: WorkloadProgress = last ?? { alias: followed.alias, commit: digitsOf(followed.commit) };
  const { sinceMs: _, outdatedSinceMs = facts.nowMs, ...rest } = known;
  const started = new Set(ownPods(followed).flatMap(({ pod, group }) => (hasStarted(pod) ? group : [])));
  return {
    after: { ...rest, outdatedSinceMs },
    row: {
      ...countPods({ ...facts, nowMs: outdatedSinceMs }, followed),
      state: "progressing",
      problem: { message: "the controller cannot watch its pods: check the Kubernetes API server" },
      engines: { ...noEngines, unobserved: started.size },
      ...(facts.nowMs - outdatedSinceMs >= workloadLimits.staleMs && { isOutdated: true }),
    },
  };
}

function observe(
  facts: WorkloadFacts,
  followed: Followed,
  last: WorkloadProgress | undefined,
  companions: Companions,
): Result {
  const { nowMs, observedMs = nowMs } = facts;
  const { owner } = facts.workload;
  const { laterMoves } = companions;
  const commit = digitsOf(followed.commit);
  const hasMoved = last?.commit !== commit;
  // New pods come with the move of any alias, and the crashes and timers are those of the old ones.
  const fresh = { alias: followed.alias, commit, ...(!hasMoved && defined({ wasAvailable: last?.wasAvailable })) };
  const known: WorkloadProgress = last === undefined || hasMoved || companions.haveMoved ? fresh : last;
  const {
    crashes: _crashes,
    backOffs: _backOffs,
    crash: lastCrash,
    isStarved: _starved,
    outdatedSinceMs: _ms,
    ...before
  } = known;
  const startMs = startMsOf(last?.baseline);
  const shared = { owner, deadlineMs: deadlineMsOf(owner, startMs), startMs, nowMs, observedMs };
  const without = (suspect: ReadonlySet<V1Pod>, all: readonly GroupedPod[]): GroupedPod[] => {
    const troubled = all.filter(({ pod }) => suspect.has(pod) && healthOf(pod, owner, nowMs) !== "ready");
    const groups = new Set(troubled.map(({ group }) => group));
    return all.filter(({ group }) => !groups.has(group));
  };
  const own = without(companions.outdatedPods, ownPods(followed));
  const observed = observeEngines({ ...shared, pods: own, leaving: followed.leaving }, known);
  const { engines, crashes, backOffs } = observed;
  const others = new Map<string, Engine[]>();
  for (const [other, all] of Map.groupBy(followed.pods, (each) => digitsOf(each.commit))) {
    const pods = without(companions.unprovenPods, all);
    if (other !== commit) others.set(other, observeEngines({ ...shared, pods, leaving: [] }).engines);
  }
  const isPaused = owner.spec.paused === true || isRefused(owner);
  const baseline = nextBaseline(last?.baseline, {
    ...shared,
    commit,
    hasMoved,
    lastCommit: last?.commit,
    setup: owner.setup ?? "",
    engines,
    others,
    laterMoves,
    areOthersStable: companions.areStable,
    isPaused,
  });
  const standing = standingOf(baseline, { commit, others, laterMoves });

  const pods = countPods(facts, followed);
  const { timers, problem: obstacle, ...stage } = stageOf(facts, followed, before, pods, observed, shared.deadlineMs);
  const isFailing = countOf(engines, "troubled", "failed") > 0;
  const crashing = crashOf(facts, followed);
  const crash = crashes.length > 0 ? (lastCrash ?? crashing) : undefined;
  const found = obstacle ?? (isFailing ? (crashing ?? crash) : undefined) ?? firstProblem(facts, followed);
  const problem = found ?? (stage.state === "failed" ? noProgress : undefined);
  const excuse = isFailing ? excuseOf(standing) : undefined;
  const counts = countEngines(
    standing,
    tallyOf(engines, isBuiltIn(owner) ? followed.replicas : undefined),
    baseline.failingBefore ?? 0,
  );
  const earlyFailures = Math.min(observed.earlyFailures, counts.failed);
  const lacksNodes = (countOf(engines, "blocked") > 0 || isRefused(owner)) && counts.starting === 0;
  const isStarved = lacksNodes
    ? (last?.isStarved ?? timers.hasFailed ?? timers.wasAvailable) === true
    : last?.isStarved === true && counts.ready + counts.starting === 0;
  const isAwaited = isFailing ? excuse === undefined : timers.wasAvailable !== true && !(isStarved && lacksNodes);
  return {
    after: {
      ...timers,
      baseline,
      ...defined({ crash }),
      ...(crashes.length > 0 && { crashes }),
      ...(isStarved && { isStarved }),
      ...(backOffs.length > 0 && { backOffs }),
    },
    row: {
      ...pods,
      ...(stage.state === "failed" && counts.failed > counts.ready + counts.starting && { failure: "deadline" }),
      ...stage,
      ...(problem && {
        problem: shortened(excuse ? { ...problem, message: `${problem.message} (${excuse})` } : problem),
      }),
      ...(crash && { hasCrashed: true }),
      engines:
        earlyFailures > 0 && hasReplacedNone(facts, followed) ? { ...counts, uncompared: earlyFailures } : counts,
      ...(earlyFailures > 0 && { earlyFailures }),
      ...(stage.state === "progressing" && !isAwaited && { isAwaited }),
      ...(standing === "broken" && { isBroken: true }),
    },
  };
}

/** The state of the workload as a whole. Its deadline ends a wait, and blames nobody. */
function stageOf(
  { workload: { owner, leaving }, nowMs }: WorkloadFacts,
  followed: Followed,
  before: WorkloadProgress,
  { wantedPods, readyPods, otherPods }: ReturnType<typeof countPods>,
  observed: ReturnType<typeof observeEngines>,
  deadlineMs: number,
): Stage {
  const { engines } = observed;
  const { alias, commit, wasAvailable } = before;
  const idle: WorkloadProgress = { alias, commit, ...defined({ wasAvailable }) };
  const own = followed.pods.length - otherPods;
  // The timestamp is the end of the grace period. On a lost node, a pod stays beyond it.
  const isReplacing = leaving.some(
    ({ pod: { metadata } }) =>
      metadata?.deletionTimestamp !== undefined && nowMs - timeOf(metadata.deletionTimestamp) < terminationMs,
  );
  if (followed.error !== undefined)
    return { timers: before, state: "failed", failure: "cannot-follow", problem: { message: followed.error } };
  if (readyPods >= wantedPods && otherPods === 0) {
    const arrived = wantedPods === 0 ? idle : { ...idle, wasAvailable: true };
    if (followed.replicas !== undefined || wasAvailable === true) return { timers: arrived, state: "available" };
    // Its operator may be about to create further pods.
    const { wholeSinceMs = nowMs, ...earlier } = before;
    if (isReplacing) return { timers: earlier, state: "progressing" };
    const isWhole = nowMs - wholeSinceMs >= operatorMs;
    return { timers: { ...(isWhole ? arrived : earlier), wholeSinceMs }, state: isWhole ? "available" : "progressing" };
  }
  const pause = keepsItsGroup(owner, followed) ? notTogether : pauseOf(owner, own, readyPods, otherPods);
  if (pause !== undefined) return { timers: idle, state: "paused", problem: { message: pause } };
  // Further pods that find no node, or are starting, do not take back a rollout that has ended.
  const isServing = countOf(engines, "troubled", "failed") === 0 && readyPods > 0 && otherPods === 0;
  if (wasAvailable === true && isServing) return { timers: idle, state: "available" };

  const isHeld =
    !isBuiltIn(owner) && otherPods > 0 && readyPods === own && followed.pods.length >= wantedPods && !isReplacing;
  if (!isHeld) return timed(idle, before, observed, deadlineMs, nowMs);
  const { heldSinceMs = nowMs } = before;
  // The deadline starts again when the operator goes on.
  const timers = { ...idle, heldSinceMs };
  const heldMs = nowMs - heldSinceMs;
  if (heldMs < deadlineMs)
    return { timers, state: "progressing", problem: heldMs >= operatorMs ? notReplaced : undefined };
  return {
    timers,
    problem: notReplaced,
    ...(own > 0 ? { state: "paused" } : { state: "failed", failure: "cannot-follow" }),
  };
}

/** Each further engine that starts or becomes ready is progress. */
function timed(
  idle: WorkloadProgress,
  before: WorkloadProgress,
  { engines, crashes }: ReturnType<typeof observeEngines>,
  deadlineMs: number,
  nowMs: number,
): Stage {
  const [ready, open, failed] = [
    countOf(engines, "ready"),
    countOf(engines, "starting", "troubled"),
    countOf(engines, "failed"),
  ];
  const started = ready + open + failed;
  const { readyPods = ready, startedEngines = started } = before;
  const hasAdvanced = ready > readyPods || started > startedEngines;
  const sinceMs = hasAdvanced ? nowMs : (before.sinceMs ?? nowMs);
  const timers = {
    ...idle,
    sinceMs,
    readyPods: Math.max(ready, readyPods),
    startedEngines: Math.max(started, startedEngines),
  };
  // An engine's own deadline may end later, also while its operator recreates it after a crash.
  const isOverdue =
    nowMs - sinceMs >= (open > 0 || crashes.length > failed + ready ? 2 * deadlineMs + operatorMs : deadlineMs);
  const hasFailed = isOverdue || failed > ready + open || (before.hasFailed === true && !hasAdvanced);
  return hasFailed ? { timers: { ...timers, hasFailed }, state: "failed" } : { timers, state: "progressing" };
}

function refusalOf({ status }: Owner) {
  return status.conditions?.find(({ type, status }) => type === "ReplicaFailure" && status === "True");
}

/** Kubernetes cannot create its pods, e.g. because of a quota. */
function isRefused(owner: Owner): boolean {
  return refusalOf(owner) !== undefined;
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
    const own = counts.getOrInsertComputed(commit, () => ({ commit, pending: 0, started: 0, ready: 0, failing: 0 }));
    own[countNames[healthOf(pod, workload.owner, nowMs)]]++;
  }
  const weight = ({ commit, pending, started, ready, failing }: CommitPods): number =>
    commit === followed.commit ? followed.pods.length : pending + started + ready + failing;
  return [...counts.values()].sort((a, b) => weight(b) - weight(a)).slice(0, workloadLimits.commitsMax);
}

function crashOf({ workload: { owner }, nowMs }: WorkloadFacts, followed: Followed) {
  const own = ownPods(followed).map(({ pod }) => pod);
  const leaving = followed.leaving.map(({ pod }) => pod);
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

const notTogether = "its pods are the ranks of one engine, and keep their version: delete them together";

/** Each pod that Kubernetes replaces gets the old commit from the others. */
function keepsItsGroup(owner: Owner, followed: Followed): boolean {
  if (!isBuiltIn(owner) || rollsAllPods(owner)) return false;
  return owner.markers.some(({ values }) => provisionalAnnotation in values) && outdatedRanks(followed).length > 0;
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

/** Prefers the pods on the commit, and among them one that has crashed. An old pod can block a StatefulSet too. */
function firstProblem(
  { workload: { owner: workload }, waiting, nowMs }: WorkloadFacts,
  followed: Followed,
): WorkloadProblem | undefined {
  const worstOf = (group: readonly GroupedPod[]): V1Pod | undefined => {
    const byHealth = Map.groupBy(group.map(({ pod }) => pod).sort(byName), (pod) => healthOf(pod, workload, nowMs));
    return (byHealth.get("crashing") ?? byHealth.get("pending") ?? byHealth.get("unready"))?.[0];
  };
  const refusal = refusalOf(workload);
  const found = worstOf(ownPods(followed)) ?? (refusal === undefined ? worstOf(followed.pods) : undefined);
  if (found === undefined) return refusal && { message: refusal.message ?? "Kubernetes cannot create its pods" };
  const pod = `${workload.metadata.namespace}/${found.metadata?.name}`;
  return { pod, message: problemOf(found, waiting.get(pod), nowMs) };
}
