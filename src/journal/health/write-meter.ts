/** Measures the durable writes to one disk or store, including those that have not ended. */

import type { Clock } from "../../io/clock.ts";

/** `flushMs` covers the last five periods in which a write ended, so a burst of slow writes does not raise it. */
const periodsMax = 5;
const periodMs = 500;

export class WriteMeter {
  readonly #clock: Clock;
  /** Start times, oldest first. */
  readonly #pending: number[] = [];
  readonly #periods: { readonly sinceMs: number; shortestMs: number }[] = [];
  #lastFlushMs = 0;
  #endedAtMs = Number.NEGATIVE_INFINITY;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Measures a write that has just begun. One that fails is no sample. */
  track<T>(write: Promise<T>): Promise<T> {
    const beganMs = this.#clock.monotonicMs();
    this.#pending.push(beganMs);
    const end = (): void => void this.#pending.splice(this.#pending.indexOf(beganMs), 1);
    write.then(() => {
      end();
      this.#succeeded(beganMs);
    }, end);
    return write;
  }

  /** The minimum, because a busy process lengthens some writes, and a slow disk all. 0 until it is known. */
  get flushMs(): number {
    return this.#periods.length < periodsMax ? 0 : Math.min(...this.#periods.map(({ shortestMs }) => shortestMs));
  }

  /** At least 1, or 0 if no write has succeeded. */
  get lastFlushMs(): number {
    return this.#lastFlushMs;
  }

  get pendingMs(): number {
    const [oldestMs] = this.#pending;
    return oldestMs === undefined ? 0 : this.#clock.monotonicMs() - oldestMs;
  }

  /** Time since a write last succeeded; 0 while one is pending. */
  get idleMs(): number {
    return this.#pending.length > 0 ? 0 : this.#clock.monotonicMs() - this.#endedAtMs;
  }

  #succeeded(beganMs: number): void {
    const nowMs = this.#clock.monotonicMs();
    const durationMs = nowMs - beganMs;
    this.#endedAtMs = nowMs;
    this.#lastFlushMs = Math.max(1, durationMs);
    const period = this.#periods.at(-1);
    if (period !== undefined && nowMs - period.sinceMs < periodMs)
      period.shortestMs = Math.min(period.shortestMs, durationMs);
    else if (this.#periods.push({ sinceMs: nowMs, shortestMs: durationMs }) > periodsMax) this.#periods.shift();
  }
}
