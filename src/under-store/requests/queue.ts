/**
 * When a request may go out to one place: how many may be under way, in which order the others wait, and until when nobody begins. What throttles is a
 * bucket, an account or a server, whoever asks it: so all stores of a process that ask one place take turns together.
 */

import { cancellation, HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";

export type TurnLimits = {
  /** Requests under way at once, at most. Of several who ask one place, the lowest counts. */
  readonly requestsMax: number;
  /** Requests that wait for their turn, at most; more are refused with `overloaded`. */
  readonly queueMax: number;
  /** A place that asks for a longer pause than this is not waited for: the caller gets `overloaded` at once. */
  readonly pauseMaxMs: number;
};

type Waiting = { readonly admit: () => void };

/** A process has one clock; what tests simulate has others. */
const known = new WeakMap<Clock, Map<string, RequestQueue>>();

export class RequestQueue {
  readonly #clock: Clock;
  readonly #forget: () => void;
  /** Who asks the place, with their limits; the turns end with the last of them. */
  readonly #members = new Map<object, TurnLimits>();
  #limits: TurnLimits = { requestsMax: 0, queueMax: 0, pauseMaxMs: 0 };
  /** Requests allowed at once now; in [1, requestsMax], with fractions. */
  #allowance = 0;
  #active = 0;
  readonly #queue: Waiting[] = [];
  /** Monotonic; nobody starts before. */
  #pausedUntilMs = 0;

  private constructor(clock: Clock, forget: () => void) {
    this.#clock = clock;
    this.#forget = forget;
  }

  /** Those of a place; without one, turns that nobody else takes. */
  static of(clock: Clock, place: string | undefined): RequestQueue {
    if (place === undefined) return new RequestQueue(clock, () => {});
    const places = known.get(clock) ?? new Map<string, RequestQueue>();
    known.set(clock, places);
    const turns = places.get(place) ?? new RequestQueue(clock, () => void places.delete(place));
    places.set(place, turns);
    return turns;
  }

  join(member: object, limits: TurnLimits): void {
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

  /** Resolves when it is the caller's turn, who calls `leave` afterwards. */
  async enter(store: string, signal: AbortSignal | undefined): Promise<void> {
    throwIfCancelled(signal);
    if (this.#active >= this.allowance || this.#queue.length > 0) await this.#waitForTurn(store, signal);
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

  /** The place has asked for less. Returns whether that was news: one answer of a burst speaks for all that were under way with it. */
  pause(pauseMs: number): boolean {
    const nowMs = this.#clock.monotonicMs();
    const isNews = nowMs >= this.#pausedUntilMs;
    if (isNews) this.#allowance = Math.max(1, this.#allowance / 2);
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, nowMs + Math.min(pauseMs, this.#limits.pauseMaxMs));
    return isNews;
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
    const lowest = (name: keyof TurnLimits): number => Math.min(...all.map((limits) => limits[name]));
    const before = this.#limits.requestsMax;
    this.#limits = {
      requestsMax: lowest("requestsMax"),
      queueMax: lowest("queueMax"),
      pauseMaxMs: lowest("pauseMaxMs"),
    };
    const { requestsMax } = this.#limits;
    // Who was not throttled may use at once what there is more.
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

  #waitForTurn(store: string, signal: AbortSignal | undefined): Promise<void> {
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
