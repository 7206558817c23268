/** Workloads and pods as the Kubernetes API returns them, for tests without a cluster. */

import type { V1ContainerStatus, V1Pod, V1PodSpec } from "@kubernetes/client-node";
import type { Workload } from "../../kubernetes/controller/workloads.ts";

export type Volumes = Readonly<Record<string, Readonly<Record<string, string>>>>;

/** `volumes` has the attributes of each model volume, by its name. */
export function podSpecOf(volumes: Volumes): V1PodSpec {
  const all = Object.entries(volumes);
  return {
    containers: [],
    volumes: all.map(([name, volumeAttributes]) => ({ name, csi: { driver: "csi.headpond.dev", volumeAttributes } })),
  };
}

export function workloadOf(kind: Workload["kind"], volumes: Volumes, spec: Workload["spec"] = {}): Workload {
  return {
    kind,
    metadata: { name: "chat", namespace: "team" },
    spec: { template: { spec: podSpecOf(volumes) }, ...spec },
  };
}

/** A pod of `workloadOf`, whose container has run since `sinceMs` and is ready, unless `container` says otherwise. */
export function podOf(name: string, volumes: Volumes, sinceMs = 0, container: Partial<V1ContainerStatus> = {}): V1Pod {
  const since = new Date(sinceMs);
  const running = { ready: true, restartCount: 0, state: { running: { startedAt: since } } };
  const status = { name: "engine", image: "", imageID: "", ...running, ...container };
  const owner = /-\d+$/.test(name) ? { kind: "StatefulSet", name: "chat" } : { kind: "ReplicaSet", name: "chat-5d9c" };
  return {
    metadata: { name, namespace: "team", ownerReferences: [{ apiVersion: "apps/v1", uid: "", ...owner }] },
    spec: podSpecOf(volumes),
    status: {
      conditions: [{ type: "Ready", status: status.ready ? "True" : "False", lastTransitionTime: since }],
      containerStatuses: [status],
    },
  };
}

export const crashLoop: Partial<V1ContainerStatus> = {
  ready: false,
  restartCount: 3,
  state: { waiting: { reason: "CrashLoopBackOff" } },
  lastState: { terminated: { exitCode: 7, reason: "Error" } },
};
