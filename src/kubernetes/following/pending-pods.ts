/**
 * Finds the pods that wait for a model volume, and why. It relies on the kubelet's events, so it also knows of nodes
 * whose driver is missing or broken. No I/O.
 */

import type { CoreV1Event, V1PersistentVolume, V1Pod } from "@kubernetes/client-node";
import { isBlocked, type PendingPod, podLimits } from "../../base/status/pods.ts";
import { volumesByClaim } from "./objects.ts";

export type PodObjects = {
  /** Those in the phase `Pending`. */
  readonly pods: readonly V1Pod[];
  /** The kubelet's with the reason `FailedMount`, and the driver's with `ModelDelayed`. */
  readonly events: readonly CoreV1Event[];
  readonly volumes: readonly V1PersistentVolume[];
};

/** By the gRPC status of the driver's answer. It gives up on a load that is still running with one of the first two. */
const causes: Readonly<Record<string, string>> = {
  DeadlineExceeded: "loading",
  Aborted: "loading",
  PermissionDenied: "denied",
  Unauthenticated: "denied",
  ResourceExhausted: "no-space",
  NotFound: "not-found",
  InvalidArgument: "invalid",
};

/** The driver tries a failed load again within 30 s, so an older event means that the load is running. */
const delayedMs = 90_000;

/** Blocked pods come first, and then those that have waited longest. */
export function pendingPods({ pods, events, volumes }: PodObjects, driver: string, nowMs: number): PendingPod[] {
  const claimed = volumesByClaim(volumes.filter(({ spec }) => spec?.csi?.driver === driver));
  const eventsOf = Map.groupBy(events, ({ involvedObject }) => involvedObject.uid);
  const found = pods.flatMap(({ metadata = {}, spec, status }): PendingPod[] => {
    const condition = (type: string) =>
      status?.conditions?.find((each) => each.type === type && each.status === "True");
    // The kubelet creates a pod's sandbox after it has mounted all volumes.
    const isMounted = condition("PodReadyToStartContainers") !== undefined;
    if (spec?.nodeName === undefined || metadata.deletionTimestamp !== undefined) return [];
    const own = (spec.volumes ?? []).flatMap(({ name, csi, persistentVolumeClaim: claim }) => {
      // The kubelet's messages name a claim by its PersistentVolume.
      const bound = claim && claimed.get(`${metadata.namespace}/${claim.claimName}`);
      const source = csi?.driver === driver ? csi : bound?.spec?.csi;
      if (source?.volumeAttributes?.["compileCache"] !== undefined) return [];
      return source ? { name: bound?.metadata?.name ?? name, model: source.volumeAttributes?.["model"] ?? "" } : [];
    });
    const newestFirst = (eventsOf.get(metadata.uid) ?? []).toSorted((a, b) => timeOf(b) - timeOf(a));
    const waits = own.flatMap(({ name, model }) => {
      const { message } = newestFirst.find((event) => event.message?.includes(`volume "${name}"`)) ?? {};
      const why = isMounted ? explainDelay(newestFirst, model, nowMs) : explain(message);
      return why === undefined ? [] : { model: model.slice(0, podLimits.detailCharactersMax), ...why };
    });
    const wait = waits.find(isBlocked) ?? waits[0];
    const since = condition("PodScheduled")?.lastTransitionTime ?? metadata.creationTimestamp ?? 0;
    const pod = {
      pod: `${metadata.namespace}/${metadata.name}`,
      node: spec.nodeName,
      volumeCount: own.length,
      sinceMs: new Date(since).getTime(),
    };
    return wait === undefined ? [] : [{ ...pod, ...wait }];
  });
  return found
    .sort((a, b) => Number(isBlocked(b)) - Number(isBlocked(a)) || a.sinceMs - b.sinceMs)
    .slice(0, podLimits.reportedMax);
}

/** With `wait: "false"`, the kubelet has its volume while the pod still waits for the model. */
function explainDelay(newestFirst: readonly CoreV1Event[], model: string, nowMs: number) {
  const event = newestFirst.find(
    ({ reason, message }) => reason === "ModelDelayed" && message?.startsWith(`${model.trim()}: `),
  );
  if (event === undefined || nowMs - timeOf(event) > delayedMs) return undefined;
  return { cause: "load-failed", detail: (event.message ?? "").slice(0, podLimits.detailCharactersMax) };
}

function explain(message: string | undefined): Pick<PendingPod, "cause" | "detail"> {
  if (message === undefined) return { cause: "loading" };
  const [, code = "", description] = /rpc error: code = (\w+) desc = (.*)/s.exec(message) ?? [];
  const hasNoDriver = /not found in the list of registered CSI drivers|transport: Error while dialing/.test(message);
  const cause = hasNoDriver ? "no-driver" : Object.hasOwn(causes, code) ? causes[code] : undefined;
  return { cause: cause ?? "error", detail: (description ?? message).slice(0, podLimits.detailCharactersMax) };
}

/** Objects from a watch have times as text. */
function timeOf({ lastTimestamp, eventTime }: CoreV1Event): number {
  return new Date(lastTimestamp ?? eventTime ?? 0).getTime();
}
