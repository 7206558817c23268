/** The masters' StatefulSet and its volume claims, as far as the chart's hook changes them. */

import { AppsV1Api } from "@kubernetes/client-node";
import { type Kubernetes, kubernetesError } from "./api.ts";

export type MasterSet = {
  /** Undefined if the StatefulSet does not exist. */
  replicas(): Promise<number | undefined>;
  /** Starts deleting the StatefulSet, which exists until its last pod is gone. The claims stay. */
  remove(): Promise<void>;
  /** Kubernetes keeps the claim until its pod is gone. */
  removeClaim(ordinal: number): Promise<void>;
};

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
    remove: async () => {
      const request = apps.deleteNamespacedStatefulSet({ name, namespace, propagationPolicy: "Foreground" });
      await unlessMissing(`delete ${name}`, request);
    },
    removeClaim: async (ordinal) => {
      const claim = { name: `data-${name}-${ordinal}`, namespace };
      await unlessMissing(`delete ${claim.name}`, core.deleteNamespacedPersistentVolumeClaim(claim));
    },
  };
}
