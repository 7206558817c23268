/** Recent requests to each mount's under store: their latency, errors and throttling. Workers and masters count their own. */

import { toHeadpondError } from "../errors.ts";
import type { MountId } from "../ids.ts";
import { isInProgress } from "../in-progress.ts";
import { Count, MountIdSchema, PathSchema, type Static, TimeMs, Type } from "../schema.ts";

export const storeRequestLimits = {
  /** Requests are counted in this many one-minute intervals. */
  minutesMax: 5,
  /** Mounts that one heartbeat reports. */
  mountsReportedMax: 100,
  errorCharactersMax: 500,
} as const;

export const StoreRequests = Type.Object({
  /** Requests that delivered data, and the sum and maximum of their times to the first byte. */
  succeeded: Count,
  latencySumMs: Count,
  latencyMaxMs: Count,
  failed: Count,
  throttled: Count,
  lastError: Type.Optional(Type.String()),
});
export type StoreRequests = Static<typeof StoreRequests>;

export const MountRequests = Type.Object({
  mountId: MountIdSchema,
  requests: StoreRequests,
  /** A worker's reads now. */
  bytesPerSecond: Type.Optional(Type.Number()),
});
export type MountRequests = Static<typeof MountRequests>;

/** The last five minutes of one mount. */
export const MountHealth = Type.Object({
  path: PathSchema,
  /** Totals of all workers. */
  reads: StoreRequests,
  /** Listings and lookups of the responding master. */
  lookups: StoreRequests,
  /** When that master last listed one of its directories. */
  listedMs: Type.Optional(TimeMs),
  /** The cluster has lowered its request rate, because the store throttled. */
  isThrottled: Type.Boolean(),
  /** The workers' reads now, and the cluster-wide limit, in bytes per second. */
  bytesPerSecond: Type.Optional(Type.Number()),
  bytesPerSecondMax: Type.Optional(Type.Number()),
  /** Features that the store has refused that master since its start (store-features.ts). */
  missingFeatures: Type.Optional(Type.Array(Type.String())),
  /** How long that master has been waiting for a stalled listing or lookup. */
  stalledMs: Type.Optional(Count),
});
export type MountHealth = Static<typeof MountHealth>;

export const noRequests: StoreRequests = { succeeded: 0, latencySumMs: 0, latencyMaxMs: 0, failed: 0, throttled: 0 };

/** The later `lastError` wins. */
export function sumRequests(all: Iterable<StoreRequests>): StoreRequests {
  const sum = { ...noRequests };
  for (const each of all) {
    sum.succeeded += each.succeeded;
    sum.latencySumMs += each.latencySumMs;
    sum.latencyMaxMs = Math.max(sum.latencyMaxMs, each.latencyMaxMs);
    sum.failed += each.failed;
    sum.throttled += each.throttled;
    if (each.lastError !== undefined) sum.lastError = each.lastError;
  }
  return sum;
}

export class RecentStoreRequests {
  readonly #monotonicMs: () => number;
  /** By minute, oldest first. */
  readonly #minutes = new Map<number, Map<MountId, StoreRequests>>();

  constructor(monotonicMs: () => number) {
    this.#monotonicMs = monotonicMs;
  }

  succeeded(mount: MountId, latencyMs: number): void {
    const counts = this.#current(mount);
    counts.succeeded++;
    counts.latencySumMs += Math.round(latencyMs);
    counts.latencyMaxMs = Math.max(counts.latencyMaxMs, Math.round(latencyMs));
  }

  /** A missing object and a cancelled request are no failures of the store. */
  failed(mount: MountId, thrown: unknown): void {
    const { code, message, details } = toHeadpondError(thrown);
    if (code === "not-found" || code === "cancelled" || isInProgress(thrown)) return;
    if (code === "overloaded") return this.throttled(mount);
    const counts = this.#current(mount);
    const attempts = Number(details?.["attempts"]);
    counts.failed += Number.isSafeInteger(attempts) && attempts > 0 ? attempts : 1;
    counts.lastError = message.slice(0, storeRequestLimits.errorCharactersMax);
  }

  throttled(mount: MountId): void {
    this.#current(mount).throttled++;
  }

  /** Times a request. */
  async measure<T>(mount: MountId, request: () => Promise<T>): Promise<T> {
    const startMs = this.#monotonicMs();
    try {
      const result = await request();
      this.succeeded(mount, this.#monotonicMs() - startMs);
      return result;
    } catch (error) {
      this.failed(mount, error);
      throw error;
    }
  }

  /** The mounts that had requests. */
  read(): MountRequests[] {
    this.#minute();
    const all = [...this.#minutes.values()].flatMap((mounts) => [...mounts]);
    return Array.from(
      Map.groupBy(all, ([mountId]) => mountId),
      ([mountId, parts]) => ({ mountId, requests: sumRequests(parts.map(([, requests]) => requests)) }),
    );
  }

  #current(mount: MountId): StoreRequests {
    const mounts = this.#minutes.getOrInsertComputed(this.#minute(), () => new Map<MountId, StoreRequests>());
    return mounts.getOrInsertComputed(mount, () => ({ ...noRequests }));
  }

  /** Returns the current minute, and drops those that are too old. */
  #minute(): number {
    const now = Math.floor(this.#monotonicMs() / 60_000);
    for (const minute of this.#minutes.keys()) {
      if (minute > now - storeRequestLimits.minutesMax) break;
      this.#minutes.delete(minute);
    }
    return now;
  }
}
