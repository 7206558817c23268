/** The metrics of the FUSE mounts that one process serves. */

import type { Metrics } from "../../io/metrics.ts";
import type { Errno, Operation } from "./protocol.ts";

export type FuseGauges = {
  readonly mounts: number;
  readonly waitingRequests: number;
  readonly openFiles: number;
  readonly unpublishedFiles: number;
  readonly unpublishedBytes: number;
};

const latencyBuckets = [0.0001, 0.001, 0.01, 0.1, 1, 10, 60, 600];

export class FuseMetrics {
  readonly #requests;
  readonly #errors;
  readonly #seconds;
  readonly #opens;
  readonly #publishSeconds;
  readonly #publishedBytes;
  readonly #publishFailures;
  readonly #publishConflicts;
  readonly #earlyUploads;
  readonly readBytes: (bytes: number) => void;
  readonly writtenBytes: (bytes: number) => void;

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
    this.writtenBytes = metrics.counter("headpond_fuse_written_bytes_total", "Bytes that programs wrote to mounts.");
    this.#publishedBytes = metrics.counter(
      "headpond_fuse_published_bytes_total",
      "Bytes of the files that mounts have published. A file counts in full each time.",
    );
    this.#publishSeconds = metrics.histogram(
      "headpond_fuse_publish_seconds",
      "Time to upload and commit a file that was written to a mount.",
      latencyBuckets.slice(2),
    );
    this.#publishFailures = metrics.counter(
      "headpond_fuse_publish_failures_total",
      "Files written to a mount that could not be published. `headpond fuse status` shows the causes.",
    );
    this.#publishConflicts = metrics.counter(
      "headpond_fuse_publish_conflicts_total",
      "Failed publishes whose file another writer had changed since it was opened. The program got `ESTALE`.",
    );
    this.#earlyUploads = metrics.counter(
      "headpond_fuse_early_uploads_total",
      "Uploads that began while their file was being written. Unless one is `committed`, the file is uploaded again.",
      ["outcome"],
    );
    metrics.gauge(
      "headpond_fuse_unpublished_files",
      "Files whose changes only a mount's spool has.",
      () => read().unpublishedFiles,
    );
    metrics.gauge(
      "headpond_fuse_unpublished_bytes",
      "Size of the files whose changes only a mount's spool has.",
      () => read().unpublishedBytes,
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

  published(sizeBytes: number, durationMs: number): void {
    this.#publishedBytes(sizeBytes);
    this.#publishSeconds(durationMs / 1000);
  }

  publishFailed(isConflict: boolean): void {
    if (isConflict) this.#publishConflicts(1);
    this.#publishFailures(1);
  }

  earlyUploadEnded(outcome: "committed" | "abandoned" | "failed"): void {
    this.#earlyUploads(1, { outcome });
  }

  opened(mode: "passthrough" | "cached" | "write"): void {
    this.#opens(1, { mode });
  }
}
