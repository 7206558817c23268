/** The recent past of a worker's under stores and cache, for heartbeats and metrics: origin requests and evictions. */

import { BoundedMap } from "../base/bounded-map.ts";
import type { MountId } from "../base/ids.ts";
import { likelyModelOf } from "../base/models/model-roots.ts";
import type { Path } from "../base/path.ts";
import { RecentStoreRequests } from "../base/status/store-requests.ts";
import type { Eviction } from "../base/status/summaries.ts";
import type { Clock } from "../io/clock.ts";
import type { Metrics } from "../io/metrics.ts";
import type { CachedFile } from "./cache/cached-file.ts";

export const historyLimits = {
  /** Directories whose evictions a heartbeat reports, and for how long. */
  evictionsReportedMax: 20,
  evictionReportedMs: 30_000,
} as const;

const firstByteBuckets = [0.01, 0.05, 0.25, 1, 5, 30];
const idleBuckets = [60, 600, 3600, 6 * 3600, 86_400, 7 * 86_400];

export type WorkerHistoryDependencies = {
  readonly clock: Clock;
  readonly metrics: Metrics;
  readonly hubRoot?: Path | undefined;
};

export class WorkerHistory {
  readonly originRequests: RecentStoreRequests;
  readonly #deps: WorkerHistoryDependencies;
  readonly #evictions: BoundedMap<Path, Eviction>;
  readonly #observeFirstByte;
  readonly #observeIdle;
  readonly #countEvicted;

  constructor(dependencies: WorkerHistoryDependencies) {
    const { clock, metrics } = dependencies;
    const nowMs = (): number => clock.monotonicMs();
    this.#deps = dependencies;
    this.originRequests = new RecentStoreRequests(nowMs);
    this.#evictions = new BoundedMap({
      entriesMax: historyLimits.evictionsReportedMax,
      expiry: { afterMs: historyLimits.evictionReportedMs, nowMs },
    });
    this.#observeFirstByte = metrics.histogram(
      "headpond_worker_origin_first_byte_seconds",
      "Time from a read request to an under store until its first byte.",
      firstByteBuckets,
      ["mount"],
    );
    this.#observeIdle = metrics.histogram(
      "headpond_worker_evicted_idle_seconds",
      "Time for which evicted files had not been read. Short times mean that the cache is too small.",
      idleBuckets,
    );
    this.#countEvicted = metrics.counter("headpond_worker_evicted_bytes_total", "Bytes evicted to free space.");
  }

  firstByte(mount: { readonly id: MountId; readonly path: string }, afterMs: number): void {
    this.originRequests.succeeded(mount.id, afterMs);
    this.#observeFirstByte(afterMs / 1000, { mount: mount.path });
  }

  evicted({ descriptor, lastAccessMs }: CachedFile, bytes: number): void {
    const { clock, hubRoot } = this.#deps;
    const idleMs = Math.round(clock.monotonicMs() - lastAccessMs);
    const path = likelyModelOf(descriptor.path, hubRoot);
    const before = this.#evictions.get(path) ?? { timeMs: Math.round(clock.wallMs()), bytes: 0, idleMs };
    const { timeMs } = before;
    this.#evictions.set(path, { path, timeMs, bytes: before.bytes + bytes, idleMs: Math.min(before.idleMs, idleMs) });
    this.#observeIdle(idleMs / 1000);
    this.#countEvicted(bytes);
  }

  evictions(): Eviction[] {
    return Array.from(this.#evictions, ([, eviction]) => eviction);
  }
}
