/**
 * Access tokens for cloud object stores. The provider's library finds, caches and refreshes them. If the store still
 * rejects a token, credentials are loaded again from their source (a file, the machine's identity), which may have been
 * rotated.
 */

import type { Clock } from "../../io/clock.ts";

/** Returns a valid token, the same one until it nears expiry. */
export type TokenSource = () => Promise<string>;

/** What tokens are for. `remedy` is for the message if the machine has no identity. */
export type TokenUse = { readonly scope: string; readonly remedy: string };

/** Minimum time between reloads, so that missing permissions do not multiply requests. */
const renewalGapMs = 60_000;

export class AccessTokens {
  readonly #clock: Clock;
  readonly #open: () => Promise<TokenSource>;
  #source: Promise<TokenSource> | undefined;
  #latest: string | undefined;
  #renewedMs = Number.NEGATIVE_INFINITY;

  /** `open` loads credentials from scratch. It throws `denied` or a transient error. */
  constructor({ clock, open }: { readonly clock: Clock; readonly open: () => Promise<TokenSource> }) {
    this.#clock = clock;
    this.#open = open;
  }

  async get(): Promise<string> {
    this.#source ??= this.#open();
    const source = this.#source;
    try {
      this.#latest = await (await source)();
      return this.#latest;
    } catch (error) {
      if (this.#source === source) this.#source = undefined;
      throw error;
    }
  }

  /** Reports that the store rejected `token`. Returns whether a retry may get a different one. */
  renew(token: string): boolean {
    if (token !== this.#latest) return true;
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#renewedMs < renewalGapMs) return false;
    this.#renewedMs = nowMs;
    this.#source = undefined;
    return true;
  }
}
