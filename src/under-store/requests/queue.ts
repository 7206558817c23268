/**
 * Admits requests to one throttling scope (a bucket, an account or a server): a concurrency limit, a FIFO queue and a
 * shared pause. All stores of a process that use the same scope share one queue.
 */

import { cancellation, HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";

export type QueueLimits = {
  /** Maximum concurrent requests. If several stores share the queue, the lowest limit applies. */
  readonly requestsMax: number;
  /** Maximum queued requests; more are refused with `overloaded`. */
  readonly queueMax: number;
  /** If the store asks for a longer pause, the caller gets `overloaded` immediately. */
  readonly pauseMaxMs: number;
};

type Waiting = { readonly admit: () => void };

/** Keyed by clock, which separates the simulated processes of a test. */
const known = new WeakMap<Clock, Map<string, RequestQueue>>();

export class RequestQueue {
  readonly #clock: Clock;
  readonly #forget: () => void;
  /** The gates that share the queue, with their limits. The queue is dropped when the last one leaves. */
  readonly #members = new Map<object, QueueLimits>();
  #limits: QueueLimits = { requestsMax: 0, queueMax: 0, pauseMaxMs: 0 };
  /** The current concurrency limit, in [1, requestsMax]; may be fractional. */
  #allowance = 0;
  #active = 0;
  readonly #queue: Waiting[] = [];
  /** Monotonic time before which no request starts. */
  #pausedUntilMs = 0;

  private constructor(clock: Clock, forget: () => void) {
    this.#clock = clock;
    this.#forget = forget;
  }

  /** The shared queue of a scope, or a private queue if there is no scope. */
  static of(clock: Clock, place: string | undefined): RequestQueue {
    if (place === undefined) return new RequestQueue(clock, () => {});
    const places = known.get(clock) ?? new Map<string, RequestQueue>();
    known.set(clock, places);
    const queue = places.get(place) ?? new RequestQueue(clock, () => void places.delete(place));
    places.set(place, queue);
    return queue;
  }

  join(member: object, limits: QueueLimits): void {
    this.#members.set(member, limits);
    this.#limit();
  }

  part(member: object): void {
    this.#members.delete(member);
    if (this.#members.size === 0) this.#forget();
    else this.#limit();
  }

  get allowance(): number {
    return Math.floor(this.#allowance);
  }

  /** Waits for a slot. The caller must release it with `leave`. */
  async enter(store: string, signal: AbortSignal | undefined): Promise<void> {
    throwIfCancelled(signal);
    if (this.#active >= this.allowance || this.#queue.length > 0) await this.#waitForSlot(store, signal);
    else this.#active++;
    try {
      for (;;) {
        const pauseMs = this.#pausedUntilMs - this.#clock.monotonicMs();
        if (pauseMs <= 0) return;
        await this.sleep(pauseMs, signal);
      }
    } catch (error) {
      this.leave();
      throw error;
    }
  }

  leave(): void {
    this.#active--;
    this.#admit();
  }

  succeeded(): void {
    this.#allowance = Math.min(this.#limits.requestsMax, this.#allowance + 1 / this.#allowance);
  }

  /** Records a throttling response. Returns whether it starts a new pause: a burst halves the limit only once. */
  pause(pauseMs: number): boolean {
    const nowMs = this.#clock.monotonicMs();
    const isNewPause = nowMs >= this.#pausedUntilMs;
    if (isNewPause) this.#allowance = Math.max(1, this.#allowance / 2);
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, nowMs + Math.min(pauseMs, this.#limits.pauseMaxMs));
    return isNewPause;
  }

  async sleep(durationMs: number, signal: AbortSignal | undefined): Promise<void> {
    try {
      await this.#clock.sleep(durationMs, signal);
    } catch (error) {
      throwIfCancelled(signal);
      throw error;
    }
  }

  #limit(): void {
    const all = [...this.#members.values()];
    const lowest = (name: keyof QueueLimits): number => Math.min(...all.map((limits) => limits[name]));
    const before = this.#limits.requestsMax;
    this.#limits = {
      requestsMax: lowest("requestsMax"),
      queueMax: lowest("queueMax"),
      pauseMaxMs: lowest("pauseMaxMs"),
    };
    const { requestsMax } = this.#limits;
    // An unthrottled queue may use a raised limit immediately.
    this.#allowance = this.#allowance === before ? requestsMax : Math.min(this.#allowance, requestsMax);
    this.#admit();
  }

  #admit(): void {
    while (this.#active < this.allowance) {
      const next = this.#queue.shift();
      if (next === undefined) return;
      this.#active++;
      next.admit();
    }
  }

  #waitForSlot(store: string, signal: AbortSignal | undefined): Promise<void> {
    if (this.#queue.length >= this.#limits.queueMax) {
      throw new HeadpondError("overloaded", `${this.#queue.length} requests already wait for ${store}`, {
        details: { retryAfterMs: 1000 },
      });
    }
    return new Promise((resolve, reject) => {
      const waiting: Waiting = {
        admit: () => {
          signal?.removeEventListener("abort", onAbort);
          resolve();
        },
      };
      const onAbort = (): void => {
        this.#queue.splice(this.#queue.indexOf(waiting), 1);
        reject(cancellation(signal as AbortSignal));
      };
      signal?.addEventListener("abort", onAbort, { once: true });
      this.#queue.push(waiting);
    });
  }
}
