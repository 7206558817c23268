/** The Kubernetes controller's latest report. Only the leader has it, in memory. */

import type { LeaseStatus } from "../../base/models/leases.ts";
import {
  isBlocked,
  type KubernetesReport,
  type KubernetesStatus,
  type PendingPod,
  podHolderPrefix,
  podLimits,
} from "../../base/status/pods.ts";
import type { Clock } from "../../io/clock.ts";

type ReceivedReport = { readonly term: number; readonly atMs: number; readonly report: KubernetesReport | undefined };

type Dependencies = {
  readonly clock: Clock;
  readonly term: () => number;
  /** The workloads whose new ranks wait for the controller. */
  readonly dependents: () => readonly string[];
  /** A worker has the name of its node. */
  readonly leasesOn: (node: string) => readonly Pick<LeaseStatus, "holder" | "createdMs">[];
};

export class KubernetesReports {
  readonly #clock: Clock;
  readonly #leasesOn: Dependencies["leasesOn"];
  readonly #dependents: Dependencies["dependents"];
  readonly #term: () => number;
  #received: ReceivedReport | undefined;

  constructor(parts: Dependencies) {
    this.#leasesOn = parts.leasesOn;
    this.#dependents = parts.dependents;
    this.#clock = parts.clock;
    this.#term = parts.term;
  }

  receive(report: KubernetesReport): void {
    // The event of a failed load outlasts the attempt that succeeds.
    const pods = report.pods.filter((pod) => (isBlocked(pod) && pod.cause !== "load-failed") || !this.#hasVolumes(pod));
    this.#received = { term: this.#term(), atMs: this.#clock.monotonicMs(), report: { ...report, pods } };
  }

  /** Kubernetes does not say which volumes are mounted, so the report includes pods that wait for something else. */
  #hasVolumes({ pod, node, sinceMs, volumeCount = Number.POSITIVE_INFINITY }: PendingPod): boolean {
    // An older lease belongs to an earlier pod of the same name.
    const own = this.#leasesOn(node).filter(
      ({ holder, createdMs }) => holder === podHolderPrefix + pod && createdMs >= sinceMs,
    );
    return own.length >= volumeCount;
  }

  /** The longest wait among the waiting pods: 0 if none waits, undefined without a current report. */
  longestWaitMs(): number | undefined {
    if (this.#received?.report === undefined || this.#received.term !== this.#term()) return undefined;
    if (this.#clock.monotonicMs() - this.#received.atMs >= podLimits.silentMs) return undefined;
    const nowMs = this.#clock.wallMs();
    return Math.round(Math.max(0, ...this.#received.report.pods.map(({ sinceMs }) => nowMs - sinceMs)));
  }

  status(): KubernetesStatus {
    const term = this.#term();
    const nowMs = this.#clock.monotonicMs();
    // In between, the reports went to another leader.
    if (this.#received?.term !== term) this.#received = { term, atMs: nowMs, report: undefined };
    const { atMs, report } = this.#received;
    const silentMs = Math.round(nowMs - atMs);
    const current = report !== undefined && silentMs < podLimits.silentMs ? report : { pods: [] };
    const dependentWorkloads = silentMs < podLimits.silentMs ? [] : this.#dependents().slice(0, podLimits.reportedMax);
    return {
      ...current,
      silentMs,
      hasReported: report !== undefined,
      ...(dependentWorkloads.length > 0 && { dependentWorkloads }),
    };
  }
}
