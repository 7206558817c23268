/** Workloads and pods as the Kubernetes API returns them, for tests without a cluster. */

import type { V1ContainerStatus, V1OwnerReference, V1Pod, V1PodSpec } from "@kubernetes/client-node";
import type { Kind, Metadata, OwnerObject } from "../../kubernetes/following/objects.ts";

export type Manifest = Kind & OwnerObject & { readonly metadata: Metadata };

export type Volumes = Readonly<Record<string, Readonly<Record<string, string>>>>;

/** `volumes` has the attributes of each model volume, by its name. */
export function podSpecOf(volumes: Volumes): V1PodSpec {
  const all = Object.entries(volumes);
  return {
    containers: [],
    volumes: all.map(([name, volumeAttributes]) => ({
      name,
      csi: { driver: "csi.headpond.dev", volumeAttributes: { ...volumeAttributes } },
    })),
  };
}

/** A Deployment or a StatefulSet that follows by the label. */
export function workloadOf(kind: string, volumes: Volumes, spec: OwnerObject["spec"] = {}): Manifest {
  return {
    apiVersion: "apps/v1",
    kind,
    metadata: { name: "chat", namespace: "team", uid: kind, labels: { "headpond.dev/follow": "true" } },
    spec: { template: { spec: podSpecOf(volumes) }, ...spec },
  };
}

export function ownedBy({ apiVersion, kind, metadata: { name, uid } }: Manifest): V1OwnerReference[] {
  return [{ apiVersion, kind, name, uid, controller: true }];
}

/** A pod of `workloadOf`, whose container has run since `sinceMs` and is ready, unless `container` says otherwise. */
export function podOf(name: string, volumes: Volumes, sinceMs = 0, container: Partial<V1ContainerStatus> = {}): V1Pod {
  const since = new Date(sinceMs);
  const running = { ready: true, restartCount: 0, state: { running: { startedAt: since } } };
  const status = { name: "engine", image: "", imageID: "", ...running, ...container };
  const owner = workloadOf(/-\d+$/.test(name) ? "StatefulSet" : "Deployment", {});
  return {
    metadata: { name, namespace: "team", uid: name, ownerReferences: ownedBy(owner) },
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
