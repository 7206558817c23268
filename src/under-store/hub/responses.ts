/**
 * Answers of the Hub, each asked for once however many want it at the same time, and remembered for as long as it may be. What is
 * remembered has a bounded weight; what was wanted least lately goes first. When all who wait for an answer have left, the question ends.
 */

import { HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";

/** `weight` counts against the limit; 1 if absent. `keptMs` 0: for those only who have asked already. */
export type Answer<Value> = { readonly value: Value; readonly keptMs: number; readonly weight?: number };

type Known<Value> = {
  readonly value: Value;
  readonly weight: number;
  readonly sinceMs: number;
  readonly untilMs: number;
};
type Flight<Value> = { readonly answer: Promise<Value>; readonly controller: AbortController; waiters: number };

export class HubResponses<Value> {
  readonly #clock: Clock;
  readonly #weightMax: number;
  /** Least lately wanted first. Those whose time is over stay, for `last`, until others need the room. */
  readonly #known = new Map<string, Known<Value>>();
  readonly #flights = new Map<string, Flight<Value>>();
  #weight = 0;

  constructor(clock: Clock, weightMax: number) {
    this.#clock = clock;
    this.#weightMax = weightMax;
  }

  /** `ask` must end when its signal fires. */
  async get(
    question: string,
    signal: AbortSignal | undefined,
    ask: (signal: AbortSignal) => Promise<Answer<Value>>,
  ): Promise<Value> {
    throwIfCancelled(signal);
    const known = this.#known.get(question);
    if (known !== undefined && known.untilMs > this.#clock.monotonicMs()) {
      this.#known.delete(question);
      this.#known.set(question, known);
      return known.value;
    }
    let flight = this.#flights.get(question);
    if (flight === undefined || flight.controller.signal.aborted) flight = this.#begin(question, ask);
    flight.waiters++;
    try {
      return await untilAborted(flight.answer, signal);
    } catch (error) {
      throwIfCancelled(signal);
      throw error;
    } finally {
      flight.waiters--;
      if (flight.waiters === 0) flight.controller.abort(new HeadpondError("cancelled", "nobody waits for the answer"));
    }
  }

  /** The last answer, also one whose time is over, and how old it is. */
  last(question: string): { readonly value: Value; readonly ageMs: number } | undefined {
    const known = this.#known.get(question);
    return known && { value: known.value, ageMs: this.#clock.monotonicMs() - known.sinceMs };
  }

  /** `value`: only if that is what is remembered. */
  forget(question: string, value?: Value): void {
    const known = this.#known.get(question);
    if (known === undefined || (value !== undefined && known.value !== value)) return;
    this.#known.delete(question);
    this.#weight -= known.weight;
  }

  #begin(question: string, ask: (signal: AbortSignal) => Promise<Answer<Value>>): Flight<Value> {
    const controller = new AbortController();
    const answer = ask(controller.signal)
      .then(({ value, keptMs, weight = 1 }) => {
        this.#keep(question, value, keptMs, weight);
        return value;
      })
      .finally(() => {
        if (this.#flights.get(question) === flight) this.#flights.delete(question);
      });
    // Whoever has left does not hear of it.
    answer.catch(() => {});
    const flight: Flight<Value> = { answer, controller, waiters: 0 };
    this.#flights.set(question, flight);
    return flight;
  }

  #keep(question: string, value: Value, keptMs: number, weight: number): void {
    this.forget(question);
    if (weight > this.#weightMax) return;
    const sinceMs = this.#clock.monotonicMs();
    this.#known.set(question, { value, weight, sinceMs, untilMs: sinceMs + keptMs });
    this.#weight += weight;
    for (const oldest of this.#known.keys()) {
      if (this.#weight <= this.#weightMax) return;
      this.forget(oldest);
    }
  }
}
