/**
 * Finds the state of each engine of a workload on one commit. An engine is a pod, or the pods of one group. Each has its
 * own deadline, which runs only once all its pods have started. No I/O.
 */

import type { V1Pod } from "@kubernetes/client-node";
import { type EngineCrashes, recordLimits } from "../../base/models/workload-record.ts";
import type { Owner } from "./objects.ts";
import {
  hasRestarted,
  hasWaitedSince,
  healthOf,
  isBlocked,
  isReadyNow,
  keepsRestarting,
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

export function observeEngines(facts: EngineFacts, recorded: readonly EngineCrashes[] = []) {
  const all = noteCrashes(facts, recorded);
  const crashes = [...all.values()].slice(0, recordLimits.crashesMax);
  const engines = Array.from(podsByGroup(facts.pods), ([group, pods]): Engine => {
    const own = all.get(group);
    const index = own === undefined ? -1 : crashes.indexOf(own);
    const known = index < 0 ? beyondLimit(pods, own, crashes[recordLimits.crashesMax - 1]) : own;
    const timed = known?.hasRecovered === true ? undefined : known;
    const createdMs = Math.max(...pods.map(({ metadata }) => timeOf(metadata?.creationTimestamp)));
    const state = stateOf(pods, timed, facts);
    if (own !== undefined && index >= 0 && state === "ready") crashes[index] = { ...own, hasRecovered: true };
    return {
      state,
      createdMs,
      isRestarting: state === "troubled" && timed?.count === 1,
      isLooping: (state === "troubled" || state === "failed") && (timed?.count ?? 0) > 1,
      isUnreliable: state === "failed" || (own !== undefined && own.lastMs - own.firstMs >= facts.deadlineMs),
      startMs: Math.max(0, Math.max(...pods.map(readinessChangedMs)) - Math.max(...pods.map(startedMsOf))),
    };
  });
  return { engines, crashes };
}

/** An engine for which the record has no room shares the timer of the `last` one in it, and its pods count its crashes. */
function beyondLimit(
  pods: readonly V1Pod[],
  own: EngineCrashes | undefined,
  last: EngineCrashes | undefined,
): EngineCrashes | undefined {
  if (last === undefined) return own;
  if (pods.some((pod) => keepsRestarting(pod, statusLagMs)) && !pods.some((pod) => hasWaitedSince(pod, Infinity)))
    return { ...last, count: 2, hasRecovered: false };
  return own && { ...own, firstMs: last.firstMs };
}

export function countOf(engines: readonly Engine[], ...states: Engine["state"][]): number {
  return engines.filter(({ state }) => states.includes(state)).length;
}

function stateOf(
  pods: readonly V1Pod[],
  crashes: EngineCrashes | undefined,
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
  const startedMs = Math.max(...pods.map(startedMsOf), crashes?.firstMs ?? 0);
  const sinceMs = Math.max(startedMs, Math.min(...unready.map(readinessChangedMs)));
  if (observedMs - sinceMs >= deadlineMs) return "failed";
  return crashes !== undefined || sinceMs > startedMs + statusLagMs ? "troubled" : "starting";
}

function noteCrashes({ pods, leaving, deadlineMs, startMs, nowMs }: EngineFacts, recorded: readonly EngineCrashes[]) {
  const all = new Map(recorded.map((each) => [each.engine, each]));
  const left = new Set(leaving.map(({ pod }) => pod));
  const crashing = new Set<string>();
  for (const [engine, ranks] of podsByGroup([...pods, ...leaving])) {
    // A rank may give up waiting for one that cannot start, or whose image or volume is still loading.
    if (ranks.some(isBlocked)) continue;
    for (const pod of ranks) {
      const isStopped = left.has(pod) && !(pod.metadata?.deletionTimestamp !== undefined && hasRestarted(pod, nowMs));
      const crash = isStopped ? undefined : lastCrashOf(pod, nowMs);
      if (crash === undefined || ranks.some((rank) => rank !== pod && hasWaitedSince(rank, crash.endedMs))) continue;
      crashing.add(engine);
      const { startedMs, endedMs, isLooping } = crash;
      const known = all.get(engine);
      if (known === undefined)
        all.set(engine, { engine, count: isLooping ? 2 : 1, firstMs: nowMs, lastMs: nowMs, endedMs });
      // Ranks that ran together have crashed once.
      else if (endedMs > known.endedMs && startedMs >= known.endedMs)
        all.set(engine, { engine, count: known.count + 1, firstMs: known.firstMs, lastMs: nowMs, endedMs });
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
