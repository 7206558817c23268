/**
 * Answers to requests for more than one read asked for: a store takes its time before the first byte of each answer, and may want money for each request.
 * So whoever reads a content piece by piece says what he reads next, and finds it in the answer that he has begun. What nobody comes for is given up.
 */

import type { Clock, Timer } from "../../io/clock.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";

export type OpenAnswer = {
  readonly response: HttpClientResponse;
  /** The last byte of the content that it has. */
  readonly last: number;
  /** Ends it, also while nobody reads it. */
  readonly life: AbortController | undefined;
};

/** The next read begins as soon as the one before it has ended, unless there is no room for it: the store waits meanwhile. */
const patienceMs = 5000;

export class OpenResponses {
  readonly #clock: Clock;
  readonly #waiting = new Map<string, { readonly answer: OpenAnswer; readonly timer: Timer }>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** The next byte of the answer is that at `position`. `name`: what is read, and which content of it. */
  keep(name: string, position: number, answer: OpenAnswer): void {
    const key = `${position} ${name}`;
    this.#giveUp(key);
    const timer = this.#clock.timer(patienceMs, () => this.#giveUp(key));
    this.#waiting.set(key, { answer, timer });
  }

  take(name: string, position: number): OpenAnswer | undefined {
    const key = `${position} ${name}`;
    const found = this.#waiting.get(key);
    if (found === undefined) return undefined;
    this.#waiting.delete(key);
    found.timer.clear();
    return found.answer;
  }

  close(): void {
    for (const key of [...this.#waiting.keys()]) this.#giveUp(key);
  }

  #giveUp(key: string): void {
    const found = this.#waiting.get(key);
    this.#waiting.delete(key);
    found?.timer.clear();
    found?.answer.response.destroy();
  }
}
