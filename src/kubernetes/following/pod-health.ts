/** Reads a workload's pods: whether each one serves, and why not. No I/O. */

import type { V1Container, V1ContainerStatus, V1Pod, V1Volume } from "@kubernetes/client-node";
import type { PendingPod } from "../../base/status/pods.ts";
import { modelVolume } from "./markers.ts";
import { isBuiltIn, isUnobserved, type Owner } from "./objects.ts";

export const workloadPodLimits = {
  /** A pod counts once it has been ready for this long, or for `minReadySeconds`. Without a probe, it is ready at once. */
  readyMs: 10_000,
  /** A container that has restarted must outlast twice its last run, within these bounds. */
  restartedMsMin: 60_000,
  restartedMsMax: 300_000,
};

/** The kubelet doubles its pause before each restart of a container, within these bounds. */
const [backOffMsMin, backOffMsMax] = [10_000, 300_000];

/**
 * `ready`: has stayed ready. `settling`: has just become ready. `crashing`: a container has ended, and has not run for
 * long enough since. `unready`: runs, but is not ready. `pending`: a container has yet to start, or its node is lost.
 */
export type PodHealth = "ready" | "settling" | "crashing" | "unready" | "pending";

/** The kubelet has mounted all its volumes. */
export function hasStarted(pod: V1Pod): boolean {
  const hasSandbox = conditionOf(pod, "PodReadyToStartContainers")?.status === "True";
  return hasSandbox || containersOf(pod).some(({ state, restartCount }) => state?.running ?? restartCount > 0);
}

/** Also for a pod that is being deleted, whose containers end in any case. A restart long ago does not count. */
export function hasRestarted(pod: V1Pod, nowMs: number): boolean {
  const { restartCount = 0, state } = crashedContainer(pod, nowMs) ?? {};
  const lastRunMs = timeOf(state?.terminated?.finishedAt) - timeOf(state?.terminated?.startedAt);
  return restartCount > 0 && lastRunMs < workloadPodLimits.restartedMsMax;
}

export function healthOf(pod: V1Pod, { spec }: Owner, nowMs: number): PodHealth {
  if (crashedContainer(pod, nowMs) !== undefined) return "crashing";
  const ready = conditionOf(pod, "Ready");
  if (ready?.status !== "True") {
    const containers = pod.status?.containerStatuses ?? [];
    const isRunning = containers.length > 0 && containers.every(({ state }) => state?.running);
    return isRunning && !isCutOff(pod) ? "unready" : "pending";
  }
  const neededMs = Math.max(workloadPodLimits.readyMs, (spec.minReadySeconds ?? 0) * 1000);
  return nowMs - timeOf(ready.lastTransitionTime) >= neededMs ? "ready" : "settling";
}

/** It lacks a node, an image or a Secret, or its node's runtime cannot start a container. */
export function isBlocked(pod: V1Pod): boolean {
  if (conditionOf(pod, "PodScheduled")?.status === "False") return true;
  if (pod.metadata?.deletionTimestamp === undefined && isCutOff(pod)) return true;
  return containersOf(pod).some(({ state, lastState }) => {
    const ending = state?.waiting === undefined ? state?.terminated : lastState?.terminated;
    return /Image|^(Create|Run)Container/.test(state?.waiting?.reason ?? "") || ending?.reason === "StartError";
  });
}

/** It existed before `timeMs`, and has yet to run any container. Init containers that run during a load or a pull do not count. */
export function hasWaitedSince(pod: V1Pod, timeMs: number): boolean {
  const isEarly = ({ csi }: V1Volume): boolean => /false/i.test(modelVolume(csi)?.values["wait"] ?? "");
  const idle = pod.spec?.initContainers?.filter(
    (each) => each.restartPolicy === "Always" || mounts(pod, each, isEarly),
  );
  const hasRun = containersOf(pod).some(
    ({ name, state, restartCount }) =>
      restartCount > 0 || (state?.running !== undefined && idle?.some((each) => each.name === name) !== true),
  );
  const hasEnded = pod.status?.containerStatuses?.some(({ state }) => state?.terminated) === true;
  return !hasRun && !hasEnded && timeOf(pod.metadata?.creationTimestamp) < timeMs;
}

/** The most restarts of a container after whose last one the pod has not been ready. */
export function failedRestartsOf(pod: V1Pod, lagMs: number): number {
  const failing = containersOf(pod).filter(
    ({ ready, lastState }) => !ready && readinessChangedMs(pod) <= timeOf(lastState?.terminated?.finishedAt) + lagMs,
  );
  return isReadyNow(pod) ? 0 : Math.max(0, ...failing.map(({ restartCount }) => restartCount));
}

/** Its containers were last reported as ready, but it is not: its node is lost, or a readiness gate is closed. */
function isCutOff(pod: V1Pod): boolean {
  return !isReadyNow(pod) && pod.status?.containerStatuses?.every(({ ready }) => ready) === true;
}

/** The run that has made a pod `crashing`. The next one starts within `backOffMs` of its end. `count` runs have ended. */
export function lastCrashOf(pod: V1Pod, nowMs: number) {
  const container = crashedContainer(pod, nowMs);
  if (container === undefined) return undefined;
  const { startedAt, finishedAt } = endingOf(pod, container) ?? {};
  const isLooping = container.restartCount > 0 && container.state?.waiting?.reason === "CrashLoopBackOff";
  const backOffMs = Math.min(backOffMsMin * 2 ** container.restartCount, backOffMsMax + backOffMsMin);
  const isDown = container.state?.running === undefined && pod.metadata?.deletionTimestamp === undefined;
  const count = container.restartCount + Number(isDown);
  return { startedMs: timeOf(startedAt ?? finishedAt), endedMs: timeOf(finishedAt), isLooping, backOffMs, count };
}

/** A deletion ends the present run, which is no crash. */
function endingOf({ metadata }: V1Pod, { state, lastState }: V1ContainerStatus) {
  return (metadata?.deletionTimestamp === undefined ? state?.terminated : undefined) ?? lastState?.terminated;
}

/** When the last of its running containers started. */
export function startedMsOf(pod: V1Pod): number {
  return Math.max(0, ...containersOf(pod).map(({ state }) => timeOf(state?.running?.startedAt)));
}

export function readinessChangedMs(pod: V1Pod): number {
  return timeOf(conditionOf(pod, "Ready")?.lastTransitionTime);
}

export function isReadyNow(pod: V1Pod): boolean {
  return conditionOf(pod, "Ready")?.status === "True";
}

/** For a pod that is not `ready`. `waiting` is its entry among the pods that wait for a model volume. */
export function problemOf(pod: V1Pod, waiting: PendingPod | undefined, nowMs: number): string {
  const crashed = crashedContainer(pod, nowMs);
  if (crashed !== undefined) {
    const { name, state, restartCount } = crashed;
    const { exitCode, reason = "Error" } = endingOf(pod, crashed) ?? {};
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
  workload: Owner,
  outdated: readonly V1Pod[],
  isRejected: (pod: V1Pod) => boolean,
  nowMs: number,
): V1Pod[] {
  const { kind, spec, status } = workload;
  if (
    kind !== "StatefulSet" ||
    !isBuiltIn(workload) ||
    spec.updateStrategy?.type === "OnDelete" ||
    isUnobserved(workload)
  )
    return [];
  const first = (spec.ordinals?.start ?? 0) + (spec.updateStrategy?.rollingUpdate?.partition ?? 0);
  return outdated.filter((pod) => {
    const revision = pod.metadata?.labels?.["controller-revision-hash"];
    const ordinal = Number(/\d+$/.exec(pod.metadata?.name ?? "")?.[0]);
    if (isReadyNow(pod) || !(ordinal >= first) || isUpdated(pod, workload)) return false;
    // A pod of the last complete revision may only be starting or busy.
    const mayRecover = hasStarted(pod) && healthOf(pod, workload, nowMs) !== "crashing" && !isRejected(pod);
    return revision !== status.currentRevision || !mayRecover;
  });
}

/** Whether a StatefulSet has created the pod from its present template. */
export function isUpdated({ metadata }: V1Pod, { status }: Owner): boolean {
  const revision = metadata?.labels?.["controller-revision-hash"];
  return revision !== undefined && revision === status.updateRevision;
}

/**
 * The outdated pods of a Deployment that cannot mount their version, while a new pod finds no node. They hold their GPUs, and
 * Kubernetes removes none of them until a new pod is ready.
 */
export function strandedPods(
  workload: Owner,
  { outdated, current }: Record<"outdated" | "current", readonly V1Pod[]>,
  lacksVersion: (pod: V1Pod) => boolean,
): V1Pod[] {
  if (workload.kind !== "Deployment" || !isBuiltIn(workload) || workload.spec.paused === true) return [];
  const needsNode = current.some((pod) => conditionOf(pod, "PodScheduled")?.status === "False");
  return needsNode ? outdated.filter((pod) => !hasStarted(pod) && lacksVersion(pod)).slice(0, 1) : [];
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

function mounts({ spec }: V1Pod, { volumeMounts = [] }: V1Container, isMeant: (volume: V1Volume) => boolean): boolean {
  return spec?.volumes?.some((each) => isMeant(each) && volumeMounts.some(({ name }) => name === each.name)) === true;
}

function containersOf({ status }: V1Pod): V1ContainerStatus[] {
  return [...(status?.initContainerStatuses ?? []), ...(status?.containerStatuses ?? [])];
}

function conditionOf({ status }: V1Pod, type: string) {
  return status?.conditions?.find((condition) => condition.type === type);
}
