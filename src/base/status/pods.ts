/** Pods that wait for a model volume, as the Kubernetes controller reports them to the leader. */

import { Count, type Static, TimeMs, Type } from "../schema.ts";
import { formatCount } from "../units.ts";
import { knownProblems, overQuota } from "./problem-codes.ts";

export const PendingPod = Type.Object({
  /** `namespace/name` */
  pod: Type.String({ maxLength: 512 }),
  node: Type.String({ maxLength: 512 }),
  /** The model name as written in the pod's volume. */
  model: Type.String({ maxLength: 1024 }),
  /** When the pod was bound to its node. */
  sinceMs: TimeMs,
  /** One of `podCauses`. Any text on the wire, so that a newer controller's cause cannot invalidate its report. */
  cause: Type.String({ maxLength: 64 }),
  /** The kubelet's latest message about the volume. */
  detail: Type.Optional(Type.String({ maxLength: 1024 })),
  /** Its model volumes. */
  volumeCount: Type.Optional(Count),
});
export type PendingPod = Static<typeof PendingPod>;

/** Something wrong with the versions of a workload's pods. */
const WorkloadFinding = Type.Object({
  /** `Kind/namespace/name` */
  workload: Type.String({ maxLength: 400 }),
  /** `workload-versions`, `workload-frozen` or `workload-cannot-follow`. */
  code: Type.String({ maxLength: 64 }),
  message: Type.String({ maxLength: 1024 }),
  remedy: Type.Optional(Type.String({ maxLength: 1024 })),
});
export type WorkloadFinding = Static<typeof WorkloadFinding>;

const workloadFindings = Type.Optional(Type.Array(WorkloadFinding, { maxItems: 1000 }));

const podFields = {
  /** Those that cannot start come first. */
  pods: Type.Array(PendingPod, { maxItems: 1000 }),
  /** Why the controller's last pass failed, if it did. */
  problem: Type.Optional(Type.String({ maxLength: 1024 })),
};

export const KubernetesReport = Type.Object({ ...podFields, workloadFindings });
export type KubernetesReport = Static<typeof KubernetesReport>;

export const KubernetesStatus = Type.Object({
  ...podFields,
  /** Since the last report, or since this leader was first asked. */
  silentMs: Count,
  hasReported: Type.Boolean(),
  /** Blocked pods that the caller may not see. */
  hiddenBlockedCount: Type.Optional(Count),
  workloadFindings,
  /** While the controller is silent: the workloads whose new ranks wait for it. */
  dependentWorkloads: Type.Optional(Type.Array(Type.String({ maxLength: 400 }), { maxItems: 1000 })),
});
export type KubernetesStatus = Static<typeof KubernetesStatus>;

export const podLimits = {
  /** Pods per report, and findings about workloads. */
  reportedMax: 1000,
  /** Characters of a message in a report. */
  detailCharactersMax: 1024,
  /** A pod whose volume has been refused for this long is a problem. A driver that restarts needs less. */
  stuckMs: 60_000,
  /** The controller reports every five seconds. After this time, its last report no longer counts. */
  silentMs: 60_000,
} as const;

/** The remedy for each cause. A pod without one starts by itself. */
const podCauses: Readonly<Record<string, string | undefined>> = {
  loading: undefined,
  "no-driver": "Run a worker on that node (gpuNodeLabels, workers.nodeSelector), or check its container csi.",
  denied: "Give the pod's service account an entry in grants, or its volume a Hub token.",
  "no-space": "Free models on that node, or raise cache.capacity.",
  "not-found": "Check the model's name in the volume.",
  "load-failed": "Run `headpond why` with the model's name. The driver keeps trying.",
  invalid: "Correct the volume's attributes.",
  error: "Run `headpond doctor`, and read the log of the container csi on that node.",
};

/** Begins the holder of a volume's lease, and is followed by `namespace/name`. */
export const podHolderPrefix = "pod ";

export function describeHidden(count: number): string {
  return `${formatCount(count, "pod")} of other teams cannot mount a model: details need the permission to read /`;
}

export function isBlocked({ cause }: Pick<PendingPod, "cause">): boolean {
  return cause !== "loading";
}

export function describePod(pod: PendingPod): { readonly message: string; readonly remedy: string | undefined } {
  const verb = isBlocked(pod) ? "cannot mount" : "waits for";
  const usual = Object.hasOwn(podCauses, pod.cause) ? podCauses[pod.cause] : podCauses["error"];
  const remedy = pod.detail?.includes(overQuota) === true ? knownProblems["over-quota"].remedy : usual;
  return { message: `pod ${pod.pod} on ${pod.node} ${verb} ${pod.model}`, remedy };
}
