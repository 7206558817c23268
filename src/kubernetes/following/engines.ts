/**
 * Finds the state of each engine of a workload on one commit. An engine is a pod, or the pods of one group. Each has its
 * own deadline, which runs only once all its pods have started, and fails earlier by its third crash. No I/O.
 */

import type { V1Pod } from "@kubernetes/client-node";
import { crashesMax, type Tally } from "../../base/models/standings.ts";
import { type BackOff, type EngineCrashes, recordLimits } from "../../base/models/workload-record.ts";
import type { Owner } from "./objects.ts";
import {
  failedRestartsOf,
  hasRestarted,
  hasWaitedSince,
  healthOf,
  isBlocked,
  isReadyNow,
  lastCrashOf,
  readinessChangedMs,
  startedMsOf,
  timeOf,
} from "./pod-health.ts";

/** Crashes that are further apart than this plus a start, and than the deadline, are separate accidents. */
const crashMemoryMs = 900_000;
/** The kubelet may report a new container as not ready a little after its start. */
const statusLagMs = 5000;

export type GroupedPod = { readonly pod: V1Pod; readonly group: string };

export type Engine = {
  /** `blocked`: it lacks a node or an image. `troubled`: it has crashed or lost its readiness, and may still recover. */
  readonly state: "blocked" | "pending" | "starting" | "ready" | "troubled" | "failed";
  readonly createdMs: number;
  /** It is `troubled` only by a single crash, as after a reboot of its node. */
  readonly isRestarting: boolean;
  /** It has crashed, and has not recovered. */
  readonly hasCrashed: boolean;
  /** It has crashed more than once, and has not recovered. */
  readonly isLooping: boolean;
  /** It has failed, or is only between crashes that have gone on for a whole deadline. */
  readonly isUnreliable: boolean;
  /** If it is ready: the time from the start of its last container until it last became so. */
  readonly startMs: number;
};

export type EngineFacts = {
  readonly owner: Owner;
  readonly pods: readonly GroupedPod[];
  /** Some operators delete all pods of an engine when one restarts. */
  readonly leaving: readonly GroupedPod[];
  readonly deadlineMs: number;
  /** How long its engines have needed to become ready. */
  readonly startMs: number;
  readonly nowMs: number;
  /** When the pods were last known to be current. No deadline passes later than that. */
  readonly observedMs: number;
};

type Recorded = { readonly crashes?: readonly EngineCrashes[]; readonly backOffs?: readonly BackOff[] };

export function observeEngines(facts: EngineFacts, recorded: Recorded = {}) {
  const backOffs = noteBackOffs(facts, recorded.backOffs ?? []);
  const all = noteCrashes(facts, recorded.crashes ?? [], backOffs);
  const exhausted = new Set<Engine>();
  const crashes = [...all.values()].slice(0, recordLimits.crashesMax);
  const engines = Array.from(podsByGroup(facts.pods), ([group, pods]): Engine => {
    const own = all.get(group);
    const index = own === undefined ? -1 : crashes.indexOf(own);
    const known = index < 0 ? beyondLimit(pods, own, crashes[recordLimits.crashesMax - 1]) : own;
    const timed = known?.hasRecovered === true ? undefined : known;
    const createdMs = Math.max(...pods.map(({ metadata }) => timeOf(metadata?.creationTimestamp)));
    const state = stateOf(pods, timed, backOffs.get(group) ?? 0, facts);
    if (own !== undefined && index >= 0 && state === "ready") crashes[index] = { ...own, hasRecovered: true };
    const engine = {
      state,
      createdMs,
      isRestarting: state === "troubled" && timed?.count === 1,
      hasCrashed: (state === "troubled" || state === "failed") && timed !== undefined,
      isLooping: (state === "troubled" || state === "failed") && (timed?.count ?? 0) > 1,
      isUnreliable: state === "failed" || (own !== undefined && own.lastMs - own.firstMs >= facts.deadlineMs),
      startMs: Math.max(0, Math.max(...pods.map(readinessChangedMs)) - Math.max(...pods.map(startedMsOf))),
    };
    if (state === "troubled" && (timed?.count ?? 0) >= crashesMax) exhausted.add(engine);
    return engine;
  });
  // One on a broken GPU can crash three times while the others still pull their image.
  const isConclusive = exhausted.size > countOf(engines, "pending");
  return {
    engines: engines.map(
      (each): Engine => (isConclusive && exhausted.has(each) ? { ...each, state: "failed", isUnreliable: true } : each),
    ),
    earlyFailures: isConclusive ? exhausted.size : 0,
    crashes,
    backOffs: Array.from(backOffs, ([engine, untilMs]) => ({ engine, untilMs })).slice(-recordLimits.backOffsMax),
  };
}

/** An engine for which the record has no room shares the timer of the `last` one in it, and its pods count its crashes. */
function beyondLimit(
  pods: readonly V1Pod[],
  own: EngineCrashes | undefined,
  last: EngineCrashes | undefined,
): EngineCrashes | undefined {
  if (last === undefined) return own;
  const restarts = Math.max(...pods.map((pod) => failedRestartsOf(pod, statusLagMs)));
  if (restarts > 1 && !pods.some((pod) => hasWaitedSince(pod, Infinity)))
    return { ...last, count: pods.length > 1 ? 2 : restarts, hasRecovered: false };
  return own && { ...own, firstMs: last.firstMs };
}

export function countOf(engines: readonly Engine[], ...states: Engine["state"][]): number {
  return engines.filter(({ state }) => states.includes(state)).length;
}

/** Beyond `replicas`, only failed engines count. A surge would let one replica pass for two that have tried a version. */
export function tallyOf(engines: readonly Engine[], replicas = Number.POSITIVE_INFINITY): Tally {
  const failed = countOf(engines, "failed");
  const ready = Math.min(countOf(engines, "ready"), replicas);
  const troubled = Math.min(countOf(engines, "troubled"), Math.max(0, replicas - ready - failed));
  const starting = Math.min(countOf(engines, "starting"), Math.max(0, replicas - ready - failed - troubled));
  const crashed = engines.filter(({ hasCrashed }) => hasCrashed).length;
  return { ready, starting, troubled, failed, crashed, pending: countOf(engines, "pending", "blocked") };
}

function stateOf(
  pods: readonly V1Pod[],
  crashes: EngineCrashes | undefined,
  backOffUntilMs: number,
  { owner, deadlineMs, nowMs, observedMs }: EngineFacts,
): Engine["state"] {
  const healths = pods.map((pod) => healthOf(pod, owner, nowMs));
  if (healths.every((health) => health === "ready")) return "ready";
  if (pods.some(isBlocked)) return "blocked";
  const unready = pods.filter((pod) => !isReadyNow(pod));
  if (crashes !== undefined && crashes.count > 1)
    return (unready.length > 0 ? observedMs : crashes.lastMs) - crashes.firstMs >= deadlineMs ? "failed" : "troubled";
  if (healths.includes("pending")) return "pending";
  if (unready.length === 0) return crashes === undefined ? "starting" : "troubled";
  const startedMs = Math.max(...pods.map(startedMsOf), crashes?.firstMs ?? 0, backOffUntilMs);
  const sinceMs = Math.max(startedMs, Math.min(...unready.map(readinessChangedMs)));
  if (observedMs - sinceMs >= deadlineMs) return "failed";
  return crashes !== undefined || sinceMs > startedMs + statusLagMs ? "troubled" : "starting";
}

/** A rank may give up waiting for one that cannot start, or whose image or volume is still loading. */
function lacksRank(pod: V1Pod, ranks: readonly V1Pod[], endedMs: number): boolean {
  return ranks.some((rank) => rank !== pod && (isBlocked(rank) || hasWaitedSince(rank, endedMs)));
}

/** By engine. An entry lasts for as long as a pod can still show a crash that it covers. */
function noteBackOffs({ pods, nowMs }: EngineFacts, recorded: readonly BackOff[]): Map<string, number> {
  const recent = recorded.filter(({ untilMs }) => nowMs - untilMs < crashMemoryMs);
  const all = new Map(recent.map(({ engine, untilMs }) => [engine, untilMs]));
  for (const [engine, ranks] of podsByGroup(pods))
    for (const pod of ranks) {
      const crash = lastCrashOf(pod, nowMs);
      if (crash !== undefined && (isBlocked(pod) || lacksRank(pod, ranks, crash.endedMs)))
        all.set(engine, Math.max(all.get(engine) ?? 0, crash.endedMs + crash.backOffMs));
    }
  return all;
}

function noteCrashes(
  { pods, leaving, deadlineMs, startMs, nowMs }: EngineFacts,
  recorded: readonly EngineCrashes[],
  backOffs: ReadonlyMap<string, number>,
) {
  const all = new Map(recorded.map((each) => [each.engine, each]));
  const left = new Set(leaving.map(({ pod }) => pod));
  const crashing = new Set<string>();
  for (const [engine, ranks] of podsByGroup([...pods, ...leaving])) {
    if (ranks.some(isBlocked)) continue;
    const backOffUntilMs = backOffs.get(engine);
    for (const pod of ranks) {
      const isStopped = left.has(pod) && !(pod.metadata?.deletionTimestamp !== undefined && hasRestarted(pod, nowMs));
      const crash = isStopped ? undefined : lastCrashOf(pod, nowMs);
      if (crash === undefined || crash.endedMs < (backOffUntilMs ?? 0) || lacksRank(pod, ranks, crash.endedMs))
        continue;
      crashing.add(engine);
      const { startedMs, endedMs, isLooping } = crash;
      const known = all.get(engine);
      // The kubelet also counts the crashes between two passes, but says neither when nor why they happened.
      const isYoung = ranks.length === 1 && nowMs - timeOf(pod.metadata?.creationTimestamp) < crashMemoryMs;
      const least = backOffUntilMs !== undefined ? 1 : isYoung ? crash.count : isLooping ? 2 : 1;
      // Ranks that ran together have crashed once.
      const isNew = known === undefined || (endedMs > known.endedMs && startedMs >= known.endedMs);
      const count = Math.max((known?.count ?? 0) + 1, least);
      if (isNew) all.set(engine, { engine, count, firstMs: known?.firstMs ?? nowMs, lastMs: nowMs, endedMs });
    }
  }
  for (const { engine, lastMs } of recorded)
    if (!crashing.has(engine) && nowMs - lastMs > Math.max(crashMemoryMs + startMs, deadlineMs)) all.delete(engine);
  return all;
}

function podsByGroup(pods: readonly GroupedPod[]): Map<string, V1Pod[]> {
  const groups = Map.groupBy(pods, ({ group }) => group);
  return new Map(Array.from(groups, ([group, own]) => [group, own.map(({ pod }) => pod)]));
}
