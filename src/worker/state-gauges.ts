/** Metrics of a worker's condition: its cache directories, problems, bottleneck, and what each gateway has sent. */

import type { WorkerLimit } from "../base/cluster.ts";
import { limitCauses } from "../base/status/waits.ts";
import type { Metrics } from "../io/metrics.ts";
import type { BlockCache } from "./cache/block-cache.ts";

export type StateGauges = {
  readonly cache: Pick<BlockCache, "directories" | "list" | "hungDrives">;
  readonly unevictableBytes: () => number;
  readonly sentBytes: () => ReadonlyMap<string, number>;
  readonly problemCount: () => number;
  readonly limit: () => WorkerLimit | undefined;
};

export function addStateGauges(metrics: Metrics, parts: StateGauges): void {
  metrics.gaugeVector(
    "headpond_worker_directory_state",
    "1 for the state of each cache directory: `healthy`, `full` (its file system) or `failed`.",
    ["directory", "state"],
    () =>
      parts.cache.directories.flatMap(({ path: directory, state: now }) =>
        ["healthy", "full", "failed"].map((state) => ({ labels: { directory, state }, value: Number(state === now) })),
      ),
  );
  metrics.gauge(
    "headpond_worker_unevictable_bytes",
    "Cache space that is pinned, leased or being read, apart from running loads.",
    parts.unevictableBytes,
  );
  metrics.gauge(
    "headpond_worker_layer_bytes",
    "Cache space that unpacked layers of registries take until they are loaded.",
    () => parts.cache.directories.reduce((sum, { scratchBytes }) => sum + scratchBytes, 0),
  );
  metrics.gauge(
    "headpond_worker_unsynced_bytes",
    "Cached bytes that wait for their background sync. After a power cut they would be fetched again.",
    () => [...parts.cache.list()].reduce((sum, file) => sum + file.unsyncedBytes, 0),
  );
  metrics.gaugeVector(
    "headpond_worker_drive_stalled_seconds",
    "How long requests have waited for a cache directory's drive while it completed none.",
    ["directory"],
    () =>
      parts.cache.directories.map(({ path, watchdog }) => ({
        labels: { directory: path },
        value: watchdog.idleMs / 1000,
      })),
  );
  metrics.gauge(
    "headpond_worker_displaced_bytes",
    "Bytes that stay on a drive that hangs or has hung, while new starts use a copy on another drive.",
    () => parts.cache.hungDrives.displaced.reduce((sum, file) => sum + file.heldBytes, 0),
  );
  metrics.totalVector(
    "headpond_worker_directory_failures_total",
    "How often a cache directory has gone out of service. It returns by itself when its drive works.",
    ["directory"],
    () =>
      parts.cache.directories.map(({ path, failureCount }) => ({ labels: { directory: path }, value: failureCount })),
  );
  metrics.totalVector(
    "headpond_worker_background_sync_failures_total",
    "Failed background syncs. Their pages are written again, and the directory takes only direct writes for ten minutes.",
    ["directory"],
    () =>
      parts.cache.directories.map(({ path, backgroundSync }) => ({
        labels: { directory: path },
        value: backgroundSync.failures,
      })),
  );
  metrics.totalVector(
    "headpond_gateway_sent_bytes_total",
    "File bytes sent to clients of each gateway. `sdk` is the data port.",
    ["gateway"],
    () => {
      const totals = parts.sentBytes();
      return ["s3", "hf", "files", "sdk"].map((gateway) => ({ labels: { gateway }, value: totals.get(gateway) ?? 0 }));
    },
  );
  metrics.gauge(
    "headpond_worker_problems",
    "Problems that `headpond status` lists for this worker.",
    parts.problemCount,
  );
  metrics.gaugeVector(
    "headpond_worker_bottleneck",
    "1 for the resource that limits this worker, if it is busy: `network`, `cpu`, `disk` or `origin-slow`.",
    ["cause"],
    () => {
      const now = parts.limit();
      return Object.entries(limitCauses).map(([limit, cause]) => ({ labels: { cause }, value: Number(limit === now) }));
    },
  );
}
