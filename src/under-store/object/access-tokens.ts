/**
 * Tokens by which a cloud's store lets requests in. The cloud's own library finds, keeps and renews them; one that the store refuses all the same is
 * looked up anew, where it may have been replaced meanwhile: a file, the account of the machine.
 */

import type { Clock } from "../../io/clock.ts";

/** Gives a token that is good for a while; the same one as long as it can. */
export type TokenSource = () => Promise<string>;

/** Whoever is refused with new tokens, too, has no rights, and must not make the store's requests many. */
const renewalGapMs = 60_000;

export class AccessTokens {
  readonly #clock: Clock;
  readonly #open: () => Promise<TokenSource>;
  #source: Promise<TokenSource> | undefined;
  #latest: string | undefined;
  #renewedMs = Number.NEGATIVE_INFINITY;

  /** `open`: looks for credentials from the beginning; throws `denied` or what may be temporary. */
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

  /** The store has refused `token`. Returns whether there may be a better one. */
  renew(token: string): boolean {
    if (token !== this.#latest) return true;
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - this.#renewedMs < renewalGapMs) return false;
    this.#renewedMs = nowMs;
    this.#source = undefined;
    return true;
  }
}
