/**
 * A token bucket for bytes or requests. While tokens remain, a caller proceeds at once and may go into debt; otherwise
 * it waits, in the order of `base/urgency.ts`. Any interval admits at most rate x time + burst + one piece.
 */

import { present } from "../base/assert.ts";
import { type Priority, Turns, type Work } from "../base/urgency.ts";
import type { Clock, Timer } from "../io/clock.ts";

type Waiter = { readonly work: () => Work; readonly amount: number; readonly resolve: () => void };

export class RateLimiter {
  readonly #clock: Clock;
  readonly #burstMs: number;
  readonly #burstMin: number;
  readonly #waiters = new Set<Waiter>();
  readonly #turns = new Turns();
  /** Per second; undefined: unlimited. */
  #rate: number | undefined;
  #balance = 0;
  #atMs: number;
  #timer: Timer | undefined;

  /** The bucket holds `burstMs` worth of tokens, and at least `burstMin`. */
  constructor(options: { readonly clock: Clock; readonly burstMs: number; readonly burstMin: number }) {
    this.#clock = options.clock;
    this.#burstMs = options.burstMs;
    this.#burstMin = options.burstMin;
    this.#atMs = options.clock.monotonicMs();
  }

  get waiterCount(): number {
    return this.#waiters.size;
  }

  /** How many bytes an I/O thread may move before it asks again; undefined if there is no limit. */
  get stepBytes(): number | undefined {
    if (this.#rate === undefined) return undefined;
    return Math.floor(Math.min(stepBytesMax, Math.max(this.#burstMin, this.#rate / stepsPerSecond)));
  }

  setRate(rate: number | undefined): void {
    this.#refill();
    const isFirst = this.#rate === undefined;
    this.#rate = rate;
    if (isFirst) this.#balance = 0;
    this.#pump();
  }

  /** Undefined if the caller may proceed; otherwise a promise to await, which rejects with the signal's reason. */
  take(
    amount: number,
    priority: () => Priority,
    signal: AbortSignal | undefined,
    team?: string,
  ): Promise<void> | undefined {
    if (this.#rate === undefined) return undefined;
    this.#refill();
    if (this.#balance > 0 && this.#waiters.size === 0) {
      this.#balance -= amount;
      return undefined;
    }
    return new Promise((resolve, reject) => {
      if (signal?.aborted) return reject(signal.reason as Error);
      const onAbort = (): void => {
        this.#waiters.delete(waiter);
        reject(signal?.reason as Error);
      };
      const waiter: Waiter = {
        work: () => ({ priority: priority(), team }),
        amount,
        resolve: () => {
          signal?.removeEventListener("abort", onAbort);
          resolve();
        },
      };
      signal?.addEventListener("abort", onAbort, { once: true });
      this.#waiters.add(waiter);
      this.#pump();
      return undefined;
    });
  }

  close(): void {
    this.#rate = undefined;
    this.#pump();
  }

  #refill(): void {
    const nowMs = this.#clock.monotonicMs();
    const elapsedMs = nowMs - this.#atMs;
    this.#atMs = nowMs;
    if (this.#rate === undefined) return;
    const burst = this.#rate === 0 ? 0 : Math.max(this.#burstMin, (this.#rate * this.#burstMs) / 1000);
    this.#balance = Math.min(burst, this.#balance + (this.#rate * elapsedMs) / 1000);
  }

  #pump(): void {
    this.#timer?.clear();
    this.#timer = undefined;
    this.#refill();
    while (this.#waiters.size > 0 && (this.#rate === undefined || this.#balance > 0)) {
      const { waiter: next, work } = present(
        this.#turns.next(this.#waiters, (waiter) => waiter.work()),
        "a waiter",
      );
      this.#turns.granted(work);
      this.#waiters.delete(next);
      if (this.#rate !== undefined) this.#balance -= next.amount;
      next.resolve();
    }
    if (this.#waiters.size === 0 || this.#rate === undefined || this.#rate === 0) return;
    const waitMs = (-this.#balance / this.#rate) * 1000;
    this.#timer = this.#clock.timer(Math.min(waitMaxMs, Math.ceil(waitMs) + 1), () => this.#pump());
  }
}

const stepsPerSecond = 50;
const stepBytesMax = 4 * 1024 * 1024;
/** Timers need a finite delay. */
const waitMaxMs = 60_000;
