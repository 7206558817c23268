/** The metrics of the CSI driver and of its keeper. They name no models, pods or paths. */

import type { Metrics } from "../../io/metrics.ts";

const waitBucketsSeconds = [0.1, 0.25, 0.5, 1, 2.5, 5, 15, 30, 60, 120, 300, 600, 1800, 3600];

export class CsiMetrics {
  /** The number of volumes in each state. */
  counts: () => Readonly<Record<"mounted" | "waiting" | "releasing", number>> = () => ({
    mounted: 0,
    waiting: 0,
    releasing: 0,
  });
  isRegistered = false;
  awaitingCommit = 0;
  readonly request: (method: string, code: string) => void;
  readonly mounted: (waitedMs: number) => void;

  constructor(metrics: Metrics) {
    metrics.gaugeVector(
      "headpond_csi_volumes",
      "Volumes on this node: mounted, waiting for their model, or unmounted with a lease still to be released.",
      ["state"],
      () => Object.entries(this.counts()).map(([state, value]) => ({ labels: { state }, value })),
    );
    metrics.gauge("headpond_csi_registered", "1 if the kubelet has accepted the driver.", () =>
      Number(this.isRegistered),
    );
    metrics.gauge(
      "headpond_csi_volumes_awaiting_commit",
      "Volumes whose pods wait for the controller to give them a commit.",
      () => this.awaitingCommit,
    );
    const count = metrics.counter("headpond_csi_requests_total", "The kubelet's requests, by gRPC status.", [
      "method",
      "code",
    ]);
    const observe = metrics.histogram(
      "headpond_csi_volume_wait_seconds",
      "Time from the first request for a volume until its model was mounted.",
      waitBucketsSeconds,
    );
    this.request = (method, code) => count(1, { method, code });
    this.mounted = (waitedMs) => observe(waitedMs / 1000);
  }
}

/** Returns the function that counts one attempt. */
export function podMirrorLeaseMetric(metrics: Metrics): (result: "ok" | "failed") => void {
  const count = metrics.counter(
    "headpond_csi_mirror_leases_total",
    'Attempts to lease weights that a pod downloads from its mirror: `ok` or `failed`. The requests are in `headpond_gateway_requests_total{gateway="pod-mirror"}`.',
    ["result"],
  );
  for (const result of ["ok", "failed"]) count(0, { result });
  return (result) => count(1, { result });
}

/** `states` returns the state of each mount. */
export function addKeeperMetrics(metrics: Metrics, states: () => readonly string[]): void {
  metrics.gaugeVector(
    "headpond_csi_lazy_mounts",
    "FUSE mounts that the keeper of lazy volumes holds: serving, paused until the worker returns, or failing.",
    ["state"],
    () =>
      ["serving", "paused", "failing"].map((state) => ({
        labels: { state },
        value: states().filter((each) => each === state).length,
      })),
  );
}
