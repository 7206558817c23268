/**
 * The key with which a master signs tickets. Every worker has it, so it is replaced when a certificate is revoked. The
 * next key is announced first, so that no worker gets a ticket that it cannot check.
 */

import type { Clock } from "../../io/clock.ts";
import type { AccessUpdates, TicketKey } from "../../rpc/access-updates.ts";
import { newTicketKey } from "../../rpc/tickets.ts";

/** Longer than the longest interval between heartbeats. */
const announcedMs = 15_000;

export class TicketKeys {
  readonly #clock: Clock;
  #current = newTicketKey();
  #next: { readonly key: TicketKey; readonly fromMs: number } | undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  get current(): TicketKey {
    if (this.#next !== undefined && this.#next.fromMs <= this.#clock.monotonicMs()) {
      this.#current = this.#next.key;
      this.#next = undefined;
    }
    return this.#current;
  }

  /** For workers. */
  announced(): Pick<AccessUpdates, "key" | "nextKey"> {
    return { key: this.current, ...(this.#next && { nextKey: this.#next.key }) };
  }

  /** Call after the revoked worker's connections have ended. */
  replace(): void {
    this.#current = this.current;
    this.#next = { key: newTicketKey(), fromMs: this.#clock.monotonicMs() + announcedMs };
  }
}
