/** The Kubernetes controller's latest report. Only the leader has it, in memory. */

import { type KubernetesReport, type KubernetesStatus, podLimits } from "../../base/status/pods.ts";
import type { Clock } from "../../io/clock.ts";

type Heard = { readonly term: number; readonly atMs: number; readonly report: KubernetesReport | undefined };

export class KubernetesReports {
  readonly #clock: Clock;
  readonly #term: () => number;
  #heard: Heard | undefined;

  constructor(parts: { readonly clock: Clock; readonly term: () => number }) {
    this.#clock = parts.clock;
    this.#term = parts.term;
  }

  receive(report: KubernetesReport): void {
    this.#heard = { term: this.#term(), atMs: this.#clock.monotonicMs(), report };
  }

  /** Of the pods that wait now: 0 if none does, undefined without a current report. */
  longestWaitMs(): number | undefined {
    if (this.#heard?.report === undefined || this.#heard.term !== this.#term()) return undefined;
    if (this.#clock.monotonicMs() - this.#heard.atMs >= podLimits.silentMs) return undefined;
    const nowMs = this.#clock.wallMs();
    return Math.round(Math.max(0, ...this.#heard.report.pods.map(({ sinceMs }) => nowMs - sinceMs)));
  }

  status(): KubernetesStatus {
    const [term, nowMs] = [this.#term(), this.#clock.monotonicMs()];
    // In between, the reports went to another leader.
    if (this.#heard?.term !== term) this.#heard = { term, atMs: nowMs, report: undefined };
    const { atMs, report } = this.#heard;
    const silentMs = Math.round(nowMs - atMs);
    const current = report !== undefined && silentMs < podLimits.silentMs ? report : { pods: [] };
    return { ...current, silentMs, hasReported: report !== undefined };
  }
}
