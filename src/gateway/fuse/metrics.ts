/** The metrics of the FUSE mounts that one process serves. */

import type { Metrics } from "../../io/metrics.ts";
import type { Errno, Operation } from "./protocol.ts";

export type FuseGauges = { readonly mounts: number; readonly waitingRequests: number; readonly openFiles: number };

const latencyBuckets = [0.0001, 0.001, 0.01, 0.1, 1, 10, 60, 600];

export class FuseMetrics {
  readonly #requests;
  readonly #errors;
  readonly #seconds;
  readonly #opens;
  readonly readBytes: (bytes: number) => void;

  constructor(metrics: Metrics, read: () => FuseGauges) {
    this.#requests = metrics.counter("headpond_fuse_requests_total", "Answered FUSE requests.", ["operation"]);
    this.#errors = metrics.counter(
      "headpond_fuse_errors_total",
      "FUSE requests that were answered with an error, including lookups of missing names (ENOENT).",
      ["operation", "errno"],
    );
    this.#seconds = metrics.histogram(
      "headpond_fuse_request_seconds",
      "Time from reading a FUSE request to its reply.",
      latencyBuckets,
      ["operation"],
    );
    this.#opens = metrics.counter(
      "headpond_fuse_opens_total",
      "Files opened through a mount. The kernel reads those with mode `passthrough` itself.",
      ["mode"],
    );
    this.readBytes = metrics.counter(
      "headpond_fuse_read_bytes_total",
      "Bytes read through mounts without passthrough.",
    );
    metrics.gauge("headpond_fuse_mounts", "FUSE mounts that this worker serves.", () => read().mounts);
    metrics.gauge(
      "headpond_fuse_waiting_requests",
      "FUSE requests that await their reply.",
      () => read().waitingRequests,
    );
    metrics.gauge("headpond_fuse_open_files", "Open files of all mounts.", () => read().openFiles);
  }

  answered(operation: Operation, durationMs: number, errno: Errno | undefined): void {
    const labels = { operation };
    this.#requests(1, labels);
    this.#seconds(durationMs / 1000, labels);
    if (errno !== undefined) this.#errors(1, { operation, errno });
  }

  opened(mode: "passthrough" | "cached"): void {
    this.#opens(1, { mode });
  }
}
