/**
 * A cache of Hub responses with single-flight requests, per-entry lifetimes and LRU eviction by weight. A request is
 * aborted when its last waiter leaves.
 */

import { HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";

/** `weight` counts against the limit (default 1). With `ttlMs` 0, only current waiters share the response. */
export type Answer<Value> = { readonly value: Value; readonly ttlMs: number; readonly weight?: number };

type Entry<Value> = {
  readonly value: Value;
  readonly weight: number;
  readonly sinceMs: number;
  readonly untilMs: number;
};
type Flight<Value> = { readonly answer: Promise<Value>; readonly controller: AbortController; waiters: number };

export class HubResponses<Value> {
  readonly #clock: Clock;
  readonly #weightMax: number;
  /** Least recently used first. Expired entries remain available to `last` until they are evicted. */
  readonly #entries = new Map<string, Entry<Value>>();
  readonly #flights = new Map<string, Flight<Value>>();
  #weight = 0;

  constructor(clock: Clock, weightMax: number) {
    this.#clock = clock;
    this.#weightMax = weightMax;
  }

  /** `ask` must stop when its signal fires. */
  async get(
    key: string,
    signal: AbortSignal | undefined,
    ask: (signal: AbortSignal) => Promise<Answer<Value>>,
  ): Promise<Value> {
    throwIfCancelled(signal);
    const known = this.#entries.get(key);
    if (known !== undefined && known.untilMs > this.#clock.monotonicMs()) {
      this.#entries.delete(key);
      this.#entries.set(key, known);
      return known.value;
    }
    let flight = this.#flights.get(key);
    if (flight === undefined || flight.controller.signal.aborted) flight = this.#begin(key, ask);
    flight.waiters++;
    try {
      return await untilAborted(flight.answer, signal);
    } catch (error) {
      throwIfCancelled(signal);
      throw error;
    } finally {
      flight.waiters--;
      if (flight.waiters === 0)
        flight.controller.abort(new HeadpondError("cancelled", "all callers cancelled the request"));
    }
  }

  /** The latest response and its age, even if it has expired. */
  last(key: string): { readonly value: Value; readonly ageMs: number } | undefined {
    const known = this.#entries.get(key);
    return known && { value: known.value, ageMs: this.#clock.monotonicMs() - known.sinceMs };
  }

  /** If `value` is given, removes the entry only if it still has that value. */
  forget(key: string, value?: Value): void {
    const known = this.#entries.get(key);
    if (known === undefined || (value !== undefined && known.value !== value)) return;
    this.#entries.delete(key);
    this.#weight -= known.weight;
  }

  #begin(key: string, ask: (signal: AbortSignal) => Promise<Answer<Value>>): Flight<Value> {
    const controller = new AbortController();
    const answer = ask(controller.signal)
      .then(({ value, ttlMs, weight = 1 }) => {
        this.#keep(key, value, ttlMs, weight);
        return value;
      })
      .finally(() => {
        if (this.#flights.get(key) === flight) this.#flights.delete(key);
      });
    // Avoids an unhandled rejection if all waiters have left.
    answer.catch(() => {});
    const flight: Flight<Value> = { answer, controller, waiters: 0 };
    this.#flights.set(key, flight);
    return flight;
  }

  #keep(key: string, value: Value, ttlMs: number, weight: number): void {
    this.forget(key);
    if (weight > this.#weightMax) return;
    const sinceMs = this.#clock.monotonicMs();
    this.#entries.set(key, { value, weight, sinceMs, untilMs: sinceMs + ttlMs });
    this.#weight += weight;
    for (const oldest of this.#entries.keys()) {
      if (this.#weight <= this.#weightMax) return;
      this.forget(oldest);
    }
  }
}
