/** Remembers processed messages, so that redeliveries cause no work. An evicted entry costs only one more refresh. */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { Clock } from "../../io/clock.ts";

/** SNS retries for at most an hour, and signatures are valid for five minutes. */
const expiryMs = 65 * 60_000;
const messagesMax = 100_000;

export class SeenMessages {
  readonly #seen: BoundedMap<string, true>;

  constructor(clock: Clock) {
    const expiry = { afterMs: expiryMs, nowMs: () => clock.monotonicMs() };
    this.#seen = new BoundedMap({ entriesMax: messagesMax, expiry });
  }

  has(hook: string, id: string): boolean {
    return this.#seen.has(`${hook} ${id}`);
  }

  add(hook: string, id: string): void {
    this.#seen.set(`${hook} ${id}`, true);
  }
}
