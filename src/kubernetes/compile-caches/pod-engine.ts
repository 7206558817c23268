/** Describes the engine that uses a compile cache, from its Pod: the containers that mount that volume. Pure. */

import type { V1Container, V1ObjectMeta, V1Pod } from "@kubernetes/client-node";
import { compareText } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";

export type PodEngine = {
  /** All that decides what it compiles, except its models and its node. Equal for the replicas of a workload. */
  readonly inputs: unknown;
  /** The pod's place in a group of LeaderWorkerSet. */
  readonly workerIndex: number;
  readonly mountPath: string;
  /** Undefined if the image decides. */
  readonly uid: number | undefined;
  /** The digests of its images. Known only once the containers have started. */
  readonly imageDigests: string;
  readonly isReady: boolean;
  /** Without a probe, a pod is ready before its engine has compiled anything. */
  readonly hasProbe: boolean;
  readonly isEnding: boolean;
  /** It is the volume's only user, has crashed several times, and waits for its next start. */
  readonly isCrashLooping: boolean;
  /** It has asked for a device, such as a GPU. */
  readonly hasDevices: boolean;
};

const crashLoopRestartsMin = 2;
/** Labels and annotations that controllers set for each replica or version. */
const replicaField = /(kubernetes\.io|k8s\.io|ray\.io|headpond\.dev)\/|-hash$/;

/** Operators write these addresses and names into each replica. */
const replicaVariable =
  /^(LWS_LEADER_ADDRESS|TPU_WORKER_HOSTNAMES|TPU_NAME|MASTER_ADDR|(FQ_)?RAY_IP|RAY_ADDRESS|KUBERAY_GEN_RAY_START_CMD)$/;

/** `modelVolumes` are the names of the pod's model volumes. Throws `invalid`. */
export function engineOf(pod: V1Pod, volume: string, modelVolumes: readonly string[] = []): PodEngine {
  const { metadata, spec, status } = pod;
  const mountIn = ({ volumeMounts }: V1Container) => volumeMounts?.find(({ name }) => name === volume);
  const containers = [...(spec?.containers ?? []), ...(spec?.initContainers ?? [])].filter(mountIn);
  const [first] = containers;
  if (first === undefined) {
    throw new HeadpondError(
      "invalid",
      `no container mounts a volume ${volume}: a compile cache must be an inline volume`,
    );
  }
  const statuses = [...(status?.containerStatuses ?? []), ...(status?.initContainerStatuses ?? [])];
  const statusOf = ({ name }: V1Container) => statuses.find((each) => each.name === name);
  const digestOf = (container: V1Container) =>
    (container.image?.includes("@") ? container.image : statusOf(container)?.imageID)?.replace(/.*@/, "");
  const { restartCount = 0, state } = statusOf(first) ?? {};
  const index = metadata?.labels?.["leaderworkerset.sigs.k8s.io/worker-index"] ?? "";
  return {
    inputs: containers.map((container) => inputsOf(pod, container, [volume, ...modelVolumes])),
    workerIndex: /^\d{1,9}$/.test(index) ? Number(index) : 0,
    mountPath: mountIn(first)?.mountPath ?? "/",
    uid: first.securityContext?.runAsUser ?? spec?.securityContext?.runAsUser,
    imageDigests: containers.map(digestOf).join(" "),
    isReady: status?.conditions?.some((each) => each.type === "Ready" && each.status === "True") === true,
    hasProbe: containers.some(({ readinessProbe, startupProbe }) => (readinessProbe ?? startupProbe) !== undefined),
    isEnding: metadata?.deletionTimestamp !== undefined || status?.phase === "Succeeded" || status?.phase === "Failed",
    isCrashLooping: containers.length === 1 && restartCount >= crashLoopRestartsMin && state?.running === undefined,
    hasDevices: containers.some((container) => devicesOf(container).length > 0),
  };
}

/** A ConfigMap or a Secret counts by its reference, because the driver reads neither. */
function inputsOf({ metadata, spec }: V1Pod, container: V1Container, volumes: readonly string[]): unknown {
  const { image, command = [], args = [], workingDir, env = [], envFrom = [], volumeMounts = [] } = container;
  const variables = env
    .filter(({ name }) => !replicaVariable.test(name))
    .toSorted((a, b) => compareText(a.name, b.name))
    .map(({ name, value = "", valueFrom }) => {
      const reference = valueFrom?.configMapKeyRef ?? valueFrom?.secretKeyRef;
      const isArgument = [...command, ...args].some((word) => word.split(/[^\w]/).includes(name));
      const field = isArgument ? fieldOf(metadata, valueFrom?.fieldRef?.fieldPath) : undefined;
      return [name, field ?? value, reference?.name, reference?.key];
    });
  const sources = envFrom.map(({ prefix, configMapRef, secretRef }) => [prefix, configMapRef?.name, secretRef?.name]);
  const mounts = volumes.map((volume) =>
    volumeMounts.filter(({ name }) => name === volume).map(({ mountPath, subPath }) => [mountPath, subPath]),
  );
  const configMaps = volumeMounts.flatMap(
    ({ name }) => spec?.volumes?.find((volume) => volume.name === name)?.configMap?.name ?? [],
  );
  return [image, command, args, workingDir, variables, sources, mounts, devicesOf(container), configMaps];
}

/** The label or annotation that a variable takes from its pod. */
function fieldOf(metadata: V1ObjectMeta | undefined, fieldPath = ""): string | undefined {
  const [, kind, key] = /^metadata\.(labels|annotations)\['(.+)'\]$/.exec(fieldPath) ?? [];
  if (key === undefined || replicaField.test(key)) return undefined;
  return (kind === "labels" ? metadata?.labels : metadata?.annotations)?.[key];
}

function devicesOf({ resources }: V1Container): readonly (readonly [string, string])[] {
  return Object.entries(resources?.limits ?? {})
    .filter(([name]) => name.includes("/"))
    .sort(([a], [b]) => compareText(a, b));
}
