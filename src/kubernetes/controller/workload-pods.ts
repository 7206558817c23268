/** Reads a workload's pods: whether each one serves, and why not. No I/O. */

import type { V1ContainerStatus, V1Pod } from "@kubernetes/client-node";
import type { PendingPod } from "../../base/status/pods.ts";
import { isUnobserved, type Workload } from "./workloads.ts";

export const workloadPodLimits = {
  /** A pod counts once it has been ready for this long, or for `minReadySeconds`. Without a probe, it is ready at once. */
  readyMs: 10_000,
  /** A container that has restarted must outlast twice its last run, within these bounds. */
  restartedMsMin: 60_000,
  restartedMsMax: 300_000,
};

/**
 * `ready`: has stayed ready. `settling`: has just become ready. `crashing`: a container has ended, and has not run for
 * long enough since. `unready`: runs, but is not ready. `pending`: no container has started.
 */
export type PodHealth = "ready" | "settling" | "crashing" | "unready" | "pending";

/** Leaves out those that Kubernetes does not count either: terminating and finished ones, and those of other owners. */
export function livePods({ kind, metadata: { name } }: Workload, pods: readonly V1Pod[]): V1Pod[] {
  return pods.filter(({ metadata, status }) => {
    // A Deployment names its ReplicaSets by itself and a hash.
    const isOwned = metadata?.ownerReferences?.some((owner) =>
      kind === "Deployment"
        ? owner.kind === "ReplicaSet" && owner.name.replace(/-[^-]+$/, "") === name
        : owner.kind === kind && owner.name === name,
    );
    const hasEnded = status?.phase === "Failed" || status?.phase === "Succeeded";
    return isOwned === true && metadata?.deletionTimestamp === undefined && !hasEnded;
  });
}

export function healthOf(pod: V1Pod, { spec }: Workload, nowMs: number): PodHealth {
  if (crashedContainer(pod, nowMs) !== undefined) return "crashing";
  const ready = conditionOf(pod, "Ready");
  if (ready?.status !== "True") return containersOf(pod).some(({ state }) => state?.running) ? "unready" : "pending";
  const neededMs = Math.max(workloadPodLimits.readyMs, (spec.minReadySeconds ?? 0) * 1000);
  return nowMs - timeOf(ready.lastTransitionTime) >= neededMs ? "ready" : "settling";
}

export function isReadyNow(pod: V1Pod): boolean {
  return conditionOf(pod, "Ready")?.status === "True";
}

/** For a pod that is not `ready`. `waiting` is its entry among the pods that wait for a model volume. */
export function problemOf(pod: V1Pod, waiting: PendingPod | undefined, nowMs: number): string {
  const crashed = crashedContainer(pod, nowMs);
  if (crashed !== undefined) {
    const { name, state, lastState, restartCount } = crashed;
    const { exitCode, reason = "Error" } = state?.terminated ?? lastState?.terminated ?? {};
    const ending = exitCode === undefined ? "has ended" : `exited with code ${exitCode} (${reason})`;
    const now = state?.waiting?.reason === undefined ? "" : `${state.waiting.reason}: `;
    return `${now}container ${name} ${ending}, restart count ${restartCount}`;
  }
  const scheduled = conditionOf(pod, "PodScheduled");
  if (scheduled?.status === "False") return `${scheduled.reason ?? "Unschedulable"}: ${scheduled.message ?? "no node"}`;
  if (waiting?.cause === "loading") return `waits for ${waiting.model} to load`;
  if (waiting !== undefined) return `cannot mount ${waiting.model}: ${waiting.detail ?? waiting.cause}`;
  for (const { name, state } of containersOf(pod)) {
    const { reason, message } = state?.waiting ?? {};
    if (message !== undefined) return `${reason}: container ${name}: ${message}`;
  }
  const unready = containersOf(pod).find(({ ready }) => !ready);
  if (unready === undefined) return isReadyNow(pod) ? "has only just become ready" : "is not ready";
  return `container ${unready.name} ${unready.state?.running ? "runs, but is not ready" : "has not started"}`;
}

/**
 * The outdated pods that keep a StatefulSet from rolling. Kubernetes replaces no pod until all are ready, not even the
 * broken one, so someone must delete that ("Forced rollback" in its documentation of StatefulSets). `isRejected` says
 * whether an outdated pod has a rejected version. Pods that the update strategy protects stay.
 */
export function blockingPods(
  workload: Workload,
  outdated: readonly V1Pod[],
  isRejected: (pod: V1Pod) => boolean,
  nowMs: number,
): V1Pod[] {
  const { kind, spec, status } = workload;
  if (kind !== "StatefulSet" || spec.updateStrategy?.type === "OnDelete" || isUnobserved(workload)) return [];
  const first = (spec.ordinals?.start ?? 0) + (spec.updateStrategy?.rollingUpdate?.partition ?? 0);
  return outdated.filter((pod) => {
    const revision = pod.metadata?.labels?.["controller-revision-hash"];
    const ordinal = Number(/\d+$/.exec(pod.metadata?.name ?? "")?.[0]);
    if (isReadyNow(pod) || !(ordinal >= first) || (revision !== undefined && revision === status?.updateRevision))
      return false;
    // A pod of the last complete revision may only be starting or busy.
    return revision !== status?.currentRevision || healthOf(pod, workload, nowMs) === "crashing" || isRejected(pod);
  });
}

/** Objects from a watch have times as text. */
export function timeOf(time: Date | string | undefined): number {
  return new Date(time ?? 0).getTime();
}

function crashedContainer(pod: V1Pod, nowMs: number): V1ContainerStatus | undefined {
  const { restartedMsMin, restartedMsMax } = workloadPodLimits;
  return containersOf(pod).find((container) => {
    const { state, lastState, restartCount } = container;
    const isInit = pod.status?.initContainerStatuses?.includes(container) === true;
    if (state?.terminated !== undefined) return !isInit || state.terminated.exitCode !== 0;
    if (state?.running === undefined) return restartCount > 0 || state?.waiting?.reason === "CrashLoopBackOff";
    const lastRunMs = timeOf(lastState?.terminated?.finishedAt) - timeOf(lastState?.terminated?.startedAt);
    const neededMs = Math.min(Math.max(2 * lastRunMs, restartedMsMin), restartedMsMax);
    return restartCount > 0 && nowMs - timeOf(state.running.startedAt) < neededMs;
  });
}

function containersOf({ status }: V1Pod): V1ContainerStatus[] {
  return [...(status?.initContainerStatuses ?? []), ...(status?.containerStatuses ?? [])];
}

function conditionOf({ status }: V1Pod, type: string) {
  return status?.conditions?.find((condition) => condition.type === type);
}
