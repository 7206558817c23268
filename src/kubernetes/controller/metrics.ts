/** The controller's metrics. They name no models, resources or nodes. */

import type { Metrics } from "../../io/metrics.ts";

const states = ["ready", "progressing", "degraded", "idle"] as const;

export class ControllerMetrics {
  /** The state of each `CachedModel` in the last pass. */
  resources: readonly string[] = [];
  taintedNodes = 0;
  readonly pass: (outcome: "ok" | "failed") => void;
  readonly taintRemoved: (reason: "ready" | "timeout") => void;
  readonly workerForgotten: () => void;

  constructor(metrics: Metrics) {
    metrics.gaugeVector(
      "headpond_controller_cached_models",
      "CachedModel resources by state. An idle one selects no node.",
      ["state"],
      () =>
        states.map((state) => ({ labels: { state }, value: this.resources.filter((each) => each === state).length })),
    );
    metrics.gauge("headpond_controller_starting_nodes", "Nodes with the startup taint.", () => this.taintedNodes);
    const passes = metrics.counter(
      "headpond_controller_passes_total",
      "Reconciliations. One fails if a request to the masters or to Kubernetes does.",
      ["outcome"],
    );
    const taints = metrics.counter(
      "headpond_controller_startup_taints_removed_total",
      "Startup taints removed because the node was ready, or after the timeout.",
      ["reason"],
    );
    const forgotten = metrics.counter(
      "headpond_controller_workers_forgotten_total",
      "Workers that were forgotten because their Node was deleted or terminated.",
    );
    this.pass = (outcome) => passes(1, { outcome });
    this.taintRemoved = (reason) => taints(1, { reason });
    this.workerForgotten = () => forgotten(1);
  }
}
