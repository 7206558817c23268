/** Under store metrics: one set per registry, shared by all stores of a process. */

import type { Labels, Metrics } from "../io/metrics.ts";

export type UnderStoreMetrics = {
  /** Labels: store, operation, outcome (`ok` or an error code). */
  readonly request: (labels: Labels) => void;
  /** Labels: store. Counted once per throttling pause, however many requests it delays. */
  readonly throttled: (labels: Labels) => void;
  /** Labels: store. Includes bytes that were received and discarded. */
  readonly readBytes: (bytes: number, labels: Labels) => void;
  readonly skippedNames: (count: number, labels: Labels) => void;
};

const known = new WeakMap<Metrics, UnderStoreMetrics>();

export function underStoreMetrics(metrics: Metrics): UnderStoreMetrics {
  const existing = known.get(metrics);
  if (existing !== undefined) return existing;
  const request = metrics.counter(
    "headpond_under_store_requests_total",
    "Requests to under stores, including retries.",
    ["store", "operation", "outcome"],
  );
  const throttled = metrics.counter(
    "headpond_under_store_pauses_total",
    "Pauses caused by throttling responses from under stores.",
    ["store"],
  );
  const readBytes = metrics.counter("headpond_under_store_read_bytes_total", "Bytes read from under stores.", [
    "store",
  ]);
  const skippedNames = metrics.counter(
    "headpond_under_store_skipped_names_total",
    "Names skipped in listings because the namespace cannot represent them.",
    ["store"],
  );
  const result: UnderStoreMetrics = {
    request: (labels) => request(1, labels),
    throttled: (labels) => throttled(1, labels),
    readBytes,
    skippedNames,
  };
  known.set(metrics, result);
  return result;
}
