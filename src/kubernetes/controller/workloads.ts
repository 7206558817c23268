/**
 * Deployments and StatefulSets that follow a name. The controller writes the name's commit into the pod template, so
 * Kubernetes rolls the workload, and all pods of one revision get the same weights. It only adds fields that the
 * author's manifest lacks, which a GitOps tool therefore does not revert. No I/O.
 */

import type {
  V1DeploymentSpec,
  V1DeploymentStatus,
  V1ObjectMeta,
  V1PodTemplateSpec,
  V1StatefulSetSpec,
  V1StatefulSetStatus,
} from "@kubernetes/client-node";

export const followSelector = "headpond.dev/follow=true";
/** On the pod template of a workload without a model volume: the name to follow, and its commit. */
export const modelAnnotation = "headpond.dev/model";
const commitAnnotation = "headpond.dev/commit";
export const driverName = "csi.headpond.dev";

export type Workload = {
  readonly kind: "Deployment" | "StatefulSet";
  readonly metadata: V1ObjectMeta & { readonly name: string; readonly namespace: string };
  readonly spec: Partial<V1DeploymentSpec & V1StatefulSetSpec>;
  readonly status?: Partial<V1DeploymentStatus & V1StatefulSetStatus> | undefined;
};

/** A place where a pod or a template names a model: a volume, or else the annotation. */
export type ModelUse = {
  readonly volume: string | undefined;
  /** As its author wrote it. */
  readonly name: string;
  readonly commit: string | undefined;
};

export function workloadName({ kind, metadata }: Workload): string {
  return `${kind}/${metadata.namespace}/${metadata.name}`;
}

export function modelUses({ metadata, spec }: V1PodTemplateSpec = {}): ModelUse[] {
  const volumes = (spec?.volumes ?? []).flatMap(({ name: volume, csi }) => {
    if (csi?.driver !== driverName || csi.volumeAttributes?.["compileCache"] !== undefined) return [];
    const { model: name = "", commit, commitOf = name } = csi.volumeAttributes ?? {};
    return { volume, name, commit: commitOf === name ? commit : undefined };
  });
  const { [modelAnnotation]: name, [commitAnnotation]: commit } = metadata?.annotations ?? {};
  return name === undefined ? volumes : [...volumes, { volume: undefined, name, commit }];
}

/** A strategic merge patch of a pod template, which sets the commits of these uses. */
export function templatePatch(uses: readonly ModelUse[]): object {
  const annotated = uses.find(({ volume }) => volume === undefined);
  const volumes = uses.flatMap(({ volume, name, commit }) =>
    volume === undefined
      ? []
      : { name: volume, csi: { driver: driverName, volumeAttributes: { commit, commitOf: name } } },
  );
  return {
    ...(annotated && { metadata: { annotations: { [commitAnnotation]: annotated.commit } } }),
    ...(volumes.length > 0 && { spec: { volumes } }),
  };
}

/** The workload's selector, as the parameter `labelSelector` of the API. */
export function podSelector({ spec: { selector } }: Workload): string {
  const expressions = (selector?.matchExpressions ?? []).map(({ key, operator, values = [] }) => {
    if (operator === "In" || operator === "NotIn") return `${key} ${operator.toLowerCase()} (${values.join(",")})`;
    return operator === "Exists" ? key : `!${key}`;
  });
  return [...Object.entries(selector?.matchLabels ?? {}).map((pair) => pair.join("=")), ...expressions].join(",");
}

/** Kubernetes has not yet acted on the present specification, so the status is that of an earlier one. */
export function isUnobserved({ metadata, status }: Workload): boolean {
  return (status?.observedGeneration ?? 0) < (metadata.generation ?? 0);
}
