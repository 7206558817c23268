/**
 * One timer for all deadlines of a connection. Requests are many and short and rarely reach their deadlines, so nothing
 * is stored per request. When the earliest announced deadline passes, the owner scans its pending requests and returns
 * the next one.
 */

import type { Clock, Timer } from "../io/clock.ts";

/** Minimum interval between scans, and so the precision of deadlines. */
const precisionMs = 5;

export class Deadlines {
  readonly #clock: Clock;
  readonly #expire: (nowMs: number) => number;
  #nextMs = Number.POSITIVE_INFINITY;
  #timer: Timer | undefined;

  /** `expire` ends what is due at `nowMs` and returns the next deadline, or Infinity. */
  constructor(options: { readonly clock: Clock; readonly expire: (nowMs: number) => number }) {
    this.#clock = options.clock;
    this.#expire = options.expire;
  }

  /** Announces a deadline on the monotonic clock, or Infinity. */
  expect(deadlineMs: number): void {
    if (deadlineMs < this.#nextMs) this.#arm(deadlineMs);
  }

  close(): void {
    this.#timer?.clear();
    this.#nextMs = Number.NEGATIVE_INFINITY;
  }

  #arm(deadlineMs: number): void {
    this.#timer?.clear();
    this.#nextMs = deadlineMs;
    const waitMs = Math.max(precisionMs, Math.ceil(deadlineMs - this.#clock.monotonicMs()));
    this.#timer = this.#clock.timer(waitMs, () => {
      this.#nextMs = Number.POSITIVE_INFINITY;
      this.expect(this.#expire(this.#clock.monotonicMs()));
    });
  }
}
