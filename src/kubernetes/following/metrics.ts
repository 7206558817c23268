/** The metrics of workloads that follow an alias. They name no models or workloads. */

import type { WorkloadReportRow } from "../../base/models/workload-report.ts";
import type { Metrics } from "../../io/metrics.ts";

const workloadStates = ["available", "progressing", "paused", "failed"] as const;
const podStates = ["pending", "started", "ready", "failing"] as const;
const patchTypes = ["template", "restore", "pod"] as const;

export class FollowingMetrics {
  /** Those of the last pass. */
  workloads: readonly WorkloadReportRow[] = [];
  readonly patched: (type: (typeof patchTypes)[number]) => void;

  constructor(metrics: Metrics) {
    metrics.gaugeVector(
      "headpond_controller_workloads",
      "Workloads by state, once for each alias that they follow.",
      ["state"],
      () =>
        workloadStates.map((state) => ({
          labels: { state },
          value: this.workloads.filter((each) => each.state === state).length,
        })),
    );
    metrics.gaugeVector(
      "headpond_controller_following_pods",
      "Their pods: pending, started, ready or failing.",
      ["state"],
      () => {
        const counts = this.workloads.flatMap(({ commits = [] }) => commits);
        return podStates.map((state) => ({
          labels: { state },
          value: counts.reduce((sum, each) => sum + each[state], 0),
        }));
      },
    );
    const count = metrics.counter(
      "headpond_controller_commit_patches_total",
      "Commits written to a `template`, to `restore` one that was reverted, or to a `pod` whose template has none.",
      ["type"],
    );
    for (const type of patchTypes) count(0, { type });
    this.patched = (type) => count(1, { type });
  }
}
