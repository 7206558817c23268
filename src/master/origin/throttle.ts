/**
 * AIMD control of an under store's request concurrency. When the store throttles any worker, the cluster-wide limit is
 * halved. It then grows each second, and is lifted after a long quiet period. Pure; time is an argument.
 *
 * Limiting concurrency also lowers the request rate, for stores that count requests per second.
 */

import type { OriginRates } from "../../base/origin-lease.ts";

/** Multiplies the concurrency at which the store throttled. */
const decreaseFactor = 0.5;
/** Growth per second, as a fraction of that concurrency. */
const increasePerSecond = 0.02;
/** Throttling this soon after the last, or after its pause, belongs to the same episode. */
const episodeMs = 2000;
/** The limit is lifted after this long without throttling. */
const forgetMs = 120_000;
/** Maximum pause that a store can impose at once. */
const pauseMaxMs = 60_000;

export class OriginThrottle {
  /** The concurrency at which the store throttled, and the limit as of `#atMs`. */
  #peak = 0;
  #level: number | undefined;
  #atMs = 0;
  #episodeEndMs = 0;
  #pausedUntilMs = 0;
  #episodes = 0;

  /** Number of throttling episodes. */
  get episodeCount(): number {
    return this.#episodes;
  }

  /** Records that the store throttled a worker and asked for `pauseMs`. `used` is the recent cluster-wide usage. */
  complained(nowMs: number, pauseMs: number, used: OriginRates): void {
    const pauseEndMs = nowMs + Math.min(pauseMs, pauseMaxMs);
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, pauseEndMs);
    if (nowMs < this.#episodeEndMs) return;
    this.#peak = Math.max(1, Math.min(this.#levelAt(nowMs) ?? Number.POSITIVE_INFINITY, used.requests ?? 1));
    this.#level = Math.max(1, this.#peak * decreaseFactor);
    // Requests sent before all workers had the new limit may still be throttled.
    this.#episodeEndMs = this.#pausedUntilMs + episodeMs;
    this.#atMs = this.#pausedUntilMs;
    this.#episodes++;
  }

  /** The cluster-wide limit. Empty means unlimited. */
  rates(nowMs: number): OriginRates {
    const requests = this.#levelAt(nowMs);
    return requests === undefined ? {} : { requests };
  }

  pauseMs(nowMs: number): number {
    return Math.max(0, this.#pausedUntilMs - nowMs);
  }

  #levelAt(nowMs: number): number | undefined {
    const level = this.#level;
    if (level === undefined) return undefined;
    const quietMs = Math.max(0, nowMs - this.#atMs);
    if (quietMs > forgetMs) {
      this.#level = undefined;
      return undefined;
    }
    return level + Math.max(this.#peak, growthOfMin) * (quietMs / 1000) * increasePerSecond;
  }
}

/** Minimum base of the growth; recovery from one request would otherwise be too slow. */
const growthOfMin = 4;
