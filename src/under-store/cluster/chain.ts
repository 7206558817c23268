/**
 * Detects mount cycles between clusters. Mounting rejects a cycle, but concurrent mounts or a changed address can still
 * create one. So the chain is checked before a store's first use, periodically after that, and whenever a request is
 * slow, because it may be waiting for itself. No request goes around a cycle more than once.
 */

import { isChainError } from "../../base/cluster-chain.ts";
import { type HeadpondError, mayHaveTakenEffect } from "../../base/errors.ts";
import type { Clock, Timer } from "../../io/clock.ts";

export type ChainLimits = {
  /** How long a successful check is cached, and how long any other result. */
  readonly goodMs: number;
  readonly badMs: number;
  /** A request that takes this long triggers a check. */
  readonly longMs: number;
};

const limitsDefault: ChainLimits = { goodMs: 60_000, badMs: 3000, longMs: 10_000 };

type Verdict = { readonly error: HeadpondError | undefined; readonly untilMs: number };

export class HeadpondChain {
  readonly #ask: () => Promise<void>;
  readonly #clock: Clock;
  readonly #limits: ChainLimits;
  #verdict: Verdict | undefined;
  #asking: Promise<Verdict> | undefined;

  /** `ask` fails like `UnderStore.checkChain`. */
  constructor(parts: { readonly ask: () => Promise<void>; readonly clock: Clock; readonly limits?: ChainLimits }) {
    this.#ask = parts.ask;
    this.#clock = parts.clock;
    this.#limits = parts.limits ?? limitsDefault;
  }

  /** Runs a request. Throws the error that names the cycle if there is one. */
  async run<T>(signal: AbortSignal | undefined, request: (signal: AbortSignal) => Promise<T>): Promise<T> {
    await this.#check();
    const cycle = new AbortController();
    let hasEnded = false;
    const watch = (): Timer =>
      this.#clock.timer(this.#limits.longMs, () => {
        void this.#refresh().then(({ error }) => {
          if (error !== undefined) cycle.abort(error);
          else if (!hasEnded) timer = watch();
        });
      });
    let timer = watch();
    try {
      return await request(signal === undefined ? cycle.signal : AbortSignal.any([signal, cycle.signal]));
    } catch (error) {
      throw cycle.signal.aborted && !mayHaveTakenEffect(error) ? cycle.signal.reason : error;
    } finally {
      hasEnded = true;
      timer.clear();
    }
  }

  async #check(): Promise<void> {
    const verdict = this.#verdict;
    const isOld = verdict === undefined || verdict.untilMs < this.#clock.monotonicMs();
    const refreshing = isOld ? this.#refresh() : undefined;
    // An expired success remains valid while it is being refreshed.
    const counts = verdict !== undefined && (verdict.error === undefined || !isOld);
    const { error } = counts ? verdict : await (refreshing ?? this.#refresh());
    if (error !== undefined) throw error;
  }

  #refresh(): Promise<Verdict> {
    this.#asking ??= this.#askNow().finally(() => {
      this.#asking = undefined;
    });
    return this.#asking;
  }

  /** An inconclusive check does not block requests. */
  async #askNow(): Promise<Verdict> {
    const { goodMs, badMs } = this.#limits;
    const verdictOf = (error: HeadpondError | undefined, forMs: number): Verdict => {
      this.#verdict = { error, untilMs: this.#clock.monotonicMs() + forMs };
      return this.#verdict;
    };
    try {
      await this.#ask();
      return verdictOf(undefined, goodMs);
    } catch (error) {
      return verdictOf(isChainError(error) ? error : undefined, badMs);
    }
  }
}
