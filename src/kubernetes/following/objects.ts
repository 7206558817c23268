/** Reduces pods and their owners to what the controller reads, so that those of a large cluster fit into its memory. */

import type {
  V1Container,
  V1ContainerStatus,
  V1DeploymentSpec,
  V1DeploymentStatus,
  V1ObjectMeta,
  V1OwnerReference,
  V1PersistentVolume,
  V1Pod,
  V1StatefulSetSpec,
  V1StatefulSetStatus,
} from "@kubernetes/client-node";
import { defined } from "../../base/defined.ts";
import { followLabel, modelAnnotation } from "../model-annotations.ts";
import { jobIndexAnnotation } from "../pod-groups.ts";
import { driverName, ownAnnotations, type Scan, scanObject } from "./markers.ts";
import { setupDigests } from "./setup-digest.ts";

/** An object of any kind. Other kinds have some of the fields of the built-in ones, with the same meaning. */
export type OwnerObject = {
  readonly metadata?: V1ObjectMeta;
  readonly spec?: Partial<V1DeploymentSpec & V1StatefulSetSpec>;
  readonly status?: Partial<V1DeploymentStatus & V1StatefulSetStatus>;
};

export type Kind = { readonly apiVersion: string; readonly kind: string };
export type Metadata = V1ObjectMeta & { readonly name: string; readonly namespace: string; readonly uid: string };

/** An object that pods can descend from. */
export type Owner = Kind &
  Scan &
  Partial<ReturnType<typeof setupDigests>> &
  Required<Omit<OwnerObject, "metadata">> & { readonly metadata: Metadata };

export function ownerOf({ apiVersion, kind }: Kind, { metadata = {}, spec = {}, status = {} }: OwnerObject): Owner {
  const scan = scanObject(spec, metadata.annotations);
  const base = { apiVersion, kind, metadata: reducedMetadata(metadata, [followLabel]), ...scan };
  if (scan.markers.length === 0) return { ...base, spec: {}, status: {} };
  const counts = (["replicas", "minReadySeconds", "progressDeadlineSeconds"] as const).filter(
    (key) => Number.isSafeInteger(spec[key]) && Number(spec[key]) >= 0,
  );
  const common = pick(spec, ["paused", ...counts]);
  const digests = setupDigests(spec);
  if (!isBuiltIn(base)) return { ...base, ...digests, spec: common, status: {} };
  return {
    ...base,
    ...digests,
    spec: { ...common, ...pick(spec, ["strategy", "updateStrategy", "ordinals"]) },
    status: pick(status, ["observedGeneration", "conditions", "currentRevision", "updateRevision"]),
  };
}

/** A pod that cannot have a model keeps only its metadata, because it may own pods that do. */
export function reducedPod({ metadata = {}, spec, status = {} }: V1Pod, groupLabels: readonly string[]): V1Pod {
  const volumes = (spec?.volumes ?? [])
    .filter(({ csi, persistentVolumeClaim }) => csi?.driver === driverName || persistentVolumeClaim !== undefined)
    .map((volume) => pick(volume, ["name", "csi", "persistentVolumeClaim"]));
  if (spec === undefined || (volumes.length === 0 && metadata.annotations?.[modelAnnotation] === undefined))
    return { metadata: reducedMetadata(metadata, []) };
  const reduced = (container: V1ContainerStatus): V1ContainerStatus => ({
    image: "",
    imageID: "",
    ...pick(container, ["name", "ready", "restartCount", "state", "lastState"]),
  });
  const withMounts = (container: V1Container): V1Container => ({
    ...pick(container, ["name", "restartPolicy"]),
    volumeMounts: (container.volumeMounts ?? []).filter(({ name }) => volumes.some((volume) => volume.name === name)),
  });
  return {
    metadata: reducedMetadata(metadata, ["controller-revision-hash", ...groupLabels]),
    spec: {
      containers: (spec.containers ?? []).map(withMounts),
      ...defined({ initContainers: spec.initContainers?.map(withMounts) }),
      volumes,
      ...pick(spec, ["nodeName", "serviceAccountName"]),
    },
    status: defined({
      phase: status.phase,
      conditions: status.conditions?.filter(({ type }) =>
        /^(Ready|PodScheduled|PodReadyToStartContainers)$/.test(type),
      ),
      initContainerStatuses: status.initContainerStatuses?.map(reduced),
      containerStatuses: status.containerStatuses?.map(reduced),
    }),
  };
}

/** By `namespace/name`. A released volume still names its former claim, whose name a new one may have. */
export function volumesByClaim(volumes: readonly V1PersistentVolume[]): Map<string, V1PersistentVolume> {
  return new Map(
    volumes
      .filter(({ status }) => status?.phase !== "Released" && status?.phase !== "Failed")
      .map((volume) => [`${volume.spec?.claimRef?.namespace}/${volume.spec?.claimRef?.name}`, volume]),
  );
}

export function controllerOf({ metadata }: { readonly metadata?: V1ObjectMeta }): V1OwnerReference | undefined {
  return metadata?.ownerReferences?.find(({ controller }) => controller);
}

/** A Deployment or a StatefulSet, whose replicas are its pods. */
export function isBuiltIn({ apiVersion, kind }: Kind): boolean {
  return apiVersion === "apps/v1" && (kind === "Deployment" || kind === "StatefulSet");
}

/** A StatefulSet whose update replaces every pod. The ranks of its groups are replaced together. */
export function rollsAllPods(owner: Owner): boolean {
  const { type, rollingUpdate } = owner.spec.updateStrategy ?? {};
  return isBuiltIn(owner) && owner.kind === "StatefulSet" && type !== "OnDelete" && !rollingUpdate?.partition;
}

/** The same for all versions of a kind: `Deployment.apps`. */
export function kindName({ apiVersion, kind }: Kind): string {
  return [kind, ...apiVersion.split("/").slice(0, -1)].join(".");
}

/** Kubernetes has not yet acted on the present specification, so the status is that of an earlier one. */
export function isUnobserved({ metadata, status }: Owner): boolean {
  return (status.observedGeneration ?? 0) < (metadata.generation ?? 0);
}

function reducedMetadata(metadata: V1ObjectMeta, labels: readonly string[]): Metadata {
  const { name = "", namespace = "", uid = "", annotations } = metadata;
  return {
    name,
    namespace,
    uid,
    labels: pick(metadata.labels ?? {}, labels),
    ...pick(metadata, ["resourceVersion", "generation", "creationTimestamp", "deletionTimestamp", "ownerReferences"]),
    ...(annotations && { annotations: { ...ownAnnotations(annotations), ...pick(annotations, [jobIndexAnnotation]) } }),
  };
}

function pick<T extends object, Key extends keyof T>(object: T, keys: readonly Key[]): Pick<T, Key> {
  const picked = {} as Pick<T, Key>;
  for (const key of keys) if (object[key] !== undefined) picked[key] = object[key];
  return picked;
}
