/** Finds the group of ranks that a pod's own metadata puts it in. The controller and the driver must agree on that. */

import type { V1ObjectMeta } from "@kubernetes/client-node";
import { annotatedNames } from "./model-annotations.ts";

/** Kubernetes sets it on the pods of an Indexed Job. */
export const jobIndexAnnotation = "batch.kubernetes.io/job-completion-index";

/** Equal for pods with the same value of one of `groupLabels`, and for those of one Indexed Job that follows a name. */
export function declaredGroup(metadata: V1ObjectMeta, groupLabels: readonly string[]): string | undefined {
  const { namespace, labels, annotations, ownerReferences } = metadata;
  const label = groupLabels.find((key) => labels?.[key] !== undefined);
  if (label !== undefined) return `${namespace} ${label} ${labels?.[label]}`;
  const isIndexed = annotations?.[jobIndexAnnotation] !== undefined && annotatedNames(annotations).length > 0;
  return isIndexed ? ownerReferences?.find(({ controller }) => controller)?.uid : undefined;
}
