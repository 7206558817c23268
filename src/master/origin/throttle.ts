/**
 * How many requests at once an under store bore lately: one that throttles anybody gets half as many from all workers together, and then a
 * few more each second, until long after nothing has been heard of it. Pure; time is an argument.
 *
 * Requests at once, and not a second: where the store counts those, fewer at once are fewer a second, too.
 */

import type { OriginRates } from "../../base/origin-lease.ts";

export type ThrottleLimits = {
  /** What is left of the requests that the store did not bear. */
  readonly decreaseFactor: number;
  /** Of the requests that it did not bear, so much more each second. */
  readonly increasePerSecond: number;
  /** Complaints so soon after another, or after the end of its pause, are about the same requests. */
  readonly episodeMs: number;
  /** Quiet for so long: there is no limit any more. */
  readonly forgetMs: number;
  /** No store stops everybody for longer at a time. */
  readonly pauseMaxMs: number;
};

export const throttleLimits: ThrottleLimits = {
  decreaseFactor: 0.5,
  increasePerSecond: 0.02,
  episodeMs: 2000,
  forgetMs: 120_000,
  pauseMaxMs: 60_000,
};

export class OriginThrottle {
  readonly #limits: ThrottleLimits;
  /** Requests at once that the store did not bear, and that all may have under way at `#atMs`. */
  #peak = 0;
  #level: number | undefined;
  #atMs = 0;
  #episodeEndMs = 0;
  #pausedUntilMs = 0;
  #episodes = 0;

  constructor(limits: Partial<ThrottleLimits> = {}) {
    this.#limits = { ...throttleLimits, ...limits };
  }

  /** How often less was asked for. */
  get episodeCount(): number {
    return this.#episodes;
  }

  /** A worker was told by the store to slow down, and to pause for `pauseMs`; `used`: what all of them together did lately. */
  complained(nowMs: number, pauseMs: number, used: OriginRates): void {
    const { decreaseFactor, episodeMs, pauseMaxMs } = this.#limits;
    const pauseEndMs = nowMs + Math.min(pauseMs, pauseMaxMs);
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, pauseEndMs);
    if (nowMs < this.#episodeEndMs) return;
    this.#peak = Math.max(1, Math.min(this.#levelAt(nowMs) ?? Number.POSITIVE_INFINITY, used.requests ?? 1));
    this.#level = Math.max(1, this.#peak * decreaseFactor);
    // What was asked for before everybody had heard of it may still be answered so.
    this.#episodeEndMs = this.#pausedUntilMs + episodeMs;
    this.#atMs = this.#pausedUntilMs;
    this.#episodes++;
  }

  /** What all workers together may do; empty: as much as they like. */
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
    if (quietMs > this.#limits.forgetMs) {
      this.#level = undefined;
      return undefined;
    }
    return level + Math.max(this.#peak, growthOfMin) * (quietMs / 1000) * this.#limits.increasePerSecond;
  }
}

/** From one request at a time on it would take for ever otherwise. */
const growthOfMin = 4;
