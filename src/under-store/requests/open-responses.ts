/**
 * Holds partly read responses open for the next sequential read. Each request costs time to first byte and often money,
 * so a sequential reader requests a longer range and continues in the same response. Unclaimed responses time out.
 */

import type { Clock, Timer } from "../../io/clock.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";

export type OpenResponse = {
  readonly response: HttpClientResponse;
  /** Offset in the object of the response's last byte. */
  readonly last: number;
  /** Aborts the response, also between reads. */
  readonly life: AbortController | undefined;
};

/** The next read normally starts at once, but may have to wait for a buffer or slot. */
const idleTimeoutMs = 5000;

export class OpenResponses {
  readonly #clock: Clock;
  readonly #waiting = new Map<string, { readonly answer: OpenResponse; readonly timer: Timer }>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** `position` is the offset of the response's next byte. `name` identifies the object and its version. */
  keep(name: string, position: number, answer: OpenResponse): void {
    const key = `${position} ${name}`;
    this.#discard(key);
    const timer = this.#clock.timer(idleTimeoutMs, () => this.#discard(key));
    this.#waiting.set(key, { answer, timer });
  }

  take(name: string, position: number): OpenResponse | undefined {
    const key = `${position} ${name}`;
    const found = this.#waiting.get(key);
    if (found === undefined) return undefined;
    this.#waiting.delete(key);
    found.timer.clear();
    return found.answer;
  }

  close(): void {
    for (const key of [...this.#waiting.keys()]) this.#discard(key);
  }

  #discard(key: string): void {
    const found = this.#waiting.get(key);
    this.#waiting.delete(key);
    found?.timer.clear();
    found?.answer.response.destroy();
  }
}
