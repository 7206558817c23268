/** The masters' StatefulSet and its volume claims, as far as the chart's hook changes them. */

import { AppsV1Api } from "@kubernetes/client-node";
import { type Kubernetes, kubernetesError } from "./api.ts";

/** `revision` is the chart's hash of the pod's template. */
export type MasterPod = {
  readonly isReady: boolean;
  readonly revision: string | undefined;
  readonly isUnscheduled?: boolean;
};

/** What the StatefulSet gives its new pods. `config` is the masters' configuration file. */
export type MasterTemplate = {
  readonly revision: string | undefined;
  readonly config: string | undefined;
  readonly storageClass: string | undefined;
};

export type MasterSet = {
  /** Undefined if the pod does not exist. */
  pod(ordinal: number): Promise<MasterPod | undefined>;
  scale(replicas: number): Promise<void>;
  /** Undefined if the StatefulSet does not exist. */
  replicas(): Promise<number | undefined>;
  /** Undefined if the StatefulSet does not exist. */
  template(): Promise<MasterTemplate | undefined>;
  /** Starts deleting the StatefulSet. By default it exists until its last pod is gone. The claims stay. */
  remove(propagation?: "Foreground" | "Background"): Promise<void>;
  removePod(ordinal: number): Promise<void>;
  /** Whether the claim exists, and has no volume yet. */
  isClaimUnbound(ordinal: number): Promise<boolean>;
  /** Kubernetes keeps the claim until its pod is gone. */
  removeClaim(ordinal: number): Promise<void>;
};

const revisionAnnotation = "headpond.dev/revision";

export function masterSet({ config, core, namespace }: Kubernetes, name: string): MasterSet {
  const apps = config.makeApiClient(AppsV1Api);
  const unlessMissing = <T>(action: string, request: Promise<T>): Promise<T | undefined> =>
    request.catch((thrown: unknown) => {
      const error = kubernetesError(action, thrown);
      if (error.code !== "not-found") throw error;
      return undefined;
    });
  return {
    replicas: async () => {
      const set = await unlessMissing(`read ${name}`, apps.readNamespacedStatefulSet({ name, namespace }));
      return set && (set.spec?.replicas ?? 1);
    },
    pod: async (ordinal) => {
      const target = { name: `${name}-${ordinal}`, namespace };
      const pod = await unlessMissing(`read ${target.name}`, core.readNamespacedPod(target));
      if (pod === undefined) return undefined;
      const isReady = pod.status?.conditions?.some(({ type, status }) => type === "Ready" && status === "True");
      return {
        isReady: isReady === true && pod.metadata?.deletionTimestamp === undefined,
        revision: pod.metadata?.annotations?.[revisionAnnotation],
        isUnscheduled: pod.spec?.nodeName === undefined,
      };
    },
    template: async () => {
      const set = await unlessMissing(`read ${name}`, apps.readNamespacedStatefulSet({ name, namespace }));
      const annotations = set?.spec?.template.metadata?.annotations;
      const storageClass = set?.spec?.volumeClaimTemplates?.[0]?.spec?.storageClassName;
      const config = annotations?.["headpond.dev/master-config"];
      return set && { revision: annotations?.[revisionAnnotation], config, storageClass };
    },
    removePod: async (ordinal) => {
      const pod = { name: `${name}-${ordinal}`, namespace };
      await unlessMissing(`delete ${pod.name}`, core.deleteNamespacedPod(pod));
    },
    isClaimUnbound: async (ordinal) => {
      const claim = { name: `data-${name}-${ordinal}`, namespace };
      const found = await unlessMissing(`read ${claim.name}`, core.readNamespacedPersistentVolumeClaim(claim));
      return found !== undefined && !found.spec?.volumeName;
    },
    scale: async (replicas) => {
      const body = { metadata: { name, namespace }, spec: { replicas } };
      await unlessMissing(`scale ${name}`, apps.replaceNamespacedStatefulSetScale({ name, namespace, body }));
    },
    remove: async (propagationPolicy = "Foreground") => {
      const request = apps.deleteNamespacedStatefulSet({ name, namespace, propagationPolicy });
      await unlessMissing(`delete ${name}`, request);
    },
    removeClaim: async (ordinal) => {
      const claim = { name: `data-${name}-${ordinal}`, namespace };
      await unlessMissing(`delete ${claim.name}`, core.deleteNamespacedPersistentVolumeClaim(claim));
    },
  };
}
