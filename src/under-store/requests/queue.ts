/**
 * Admits requests to one throttling scope (a bucket, an account or a server): a concurrency limit, a priority queue
 * and a shared pause. All stores of a process that use the same scope share one queue, and none can take all its slots.
 */

import { HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { type Release, Slots } from "../../base/slots.ts";
import type { Priority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";

export type QueueLimits = {
  /** Maximum concurrent requests. If several stores share the queue, the lowest limit applies. */
  readonly requestsMax: number;
  /** No option has set `requestsMax`. Only the highest default counts, or a master would limit the worker in its process. */
  readonly isDefault?: boolean;
  /** Maximum queued requests of one store; more are refused with `overloaded`. */
  readonly queueMax: number;
  /** If the store asks for a longer pause, the caller gets `overloaded` immediately. */
  readonly pauseMaxMs: number;
};

/** Keyed by clock, which separates the simulated processes of a test. */
const known = new WeakMap<Clock, Map<string, RequestQueue>>();

export class RequestQueue {
  readonly #clock: Clock;
  readonly #forget: () => void;
  /** The gates that share the queue, with their limits. The queue is dropped when the last one leaves. */
  readonly #members = new Map<object, QueueLimits & { readonly store: string }>();
  #limits: QueueLimits = { requestsMax: 0, queueMax: 0, pauseMaxMs: 0 };
  /** The current concurrency limit, in [1, requestsMax]; may be fractional. */
  #allowance = 0;
  /** Distinct stores among the members. */
  #storeCount = 0;
  readonly #slots = new Slots({ name: "requests", limit: 0, waitersMax: Number.POSITIVE_INFINITY });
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

  join(member: object, store: string, limits: QueueLimits): void {
    this.#members.set(member, { ...limits, store });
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

  /** Waits for a slot, and for the end of a pause. */
  async enter(
    store: string,
    signal: AbortSignal | undefined,
    priority?: () => Priority,
    team?: string,
  ): Promise<Release> {
    throwIfCancelled(signal);
    if (this.#slots.waitersOf(store) >= this.#limits.queueMax) {
      throw new HeadpondError("overloaded", `${this.#limits.queueMax} requests already wait for ${store}`, {
        details: { retryAfterMs: 1000 },
      });
    }
    let release: Release | undefined;
    try {
      release = await this.#slots.take({ store, signal, priority, team });
      for (;;) {
        const pauseMs = this.#pausedUntilMs - this.#clock.monotonicMs();
        if (pauseMs <= 0) return release;
        await this.#clock.sleep(pauseMs, signal);
      }
    } catch (error) {
      release?.();
      throwIfCancelled(signal);
      throw error;
    }
  }

  succeeded(): void {
    this.#allowance = Math.min(this.#limits.requestsMax, this.#allowance + 1 / this.#allowance);
    this.#apply();
  }

  /** Records a throttling response. Returns whether it starts a new pause: a burst halves the limit only once. */
  pause(pauseMs: number): boolean {
    const nowMs = this.#clock.monotonicMs();
    const isNewPause = nowMs >= this.#pausedUntilMs;
    if (isNewPause) this.#allowance = Math.max(1, this.#allowance / 2);
    this.#apply();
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
    const lowest = (name: "queueMax" | "pauseMaxMs"): number => Math.min(...all.map((limits) => limits[name]));
    this.#storeCount = new Set(all.map(({ store }) => store)).size;
    const defaultMax = Math.max(...all.map(({ isDefault, requestsMax }) => (isDefault === true ? requestsMax : 0)));
    const before = this.#limits.requestsMax;
    this.#limits = {
      requestsMax: Math.min(
        ...all.map(({ isDefault, requestsMax }) => (isDefault === true ? defaultMax : requestsMax)),
      ),
      queueMax: lowest("queueMax"),
      pauseMaxMs: lowest("pauseMaxMs"),
    };
    const { requestsMax } = this.#limits;
    // An unthrottled queue may use a raised limit immediately.
    this.#allowance = this.#allowance === before ? requestsMax : Math.min(this.#allowance, requestsMax);
    this.#apply();
  }

  /** The store's limit is a hard bound, so the reserve is a part of it: a slot for each further store, up to a quarter. */
  #apply(): void {
    const total = Math.max(0, Math.min(this.#storeCount - 1, Math.floor(this.allowance / 4)));
    this.#slots.setLimit(this.allowance - total, { perStore: 1, total });
  }
}
