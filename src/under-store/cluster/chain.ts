/**
 * Whether the way through another cluster comes back to itself. A mount that would close a circle is refused; two that are made at the same
 * moment, or an address that leads elsewhere later, are found here: before a store is first used, now and then while it is, and whenever a request
 * takes long, because it may be waiting for itself. So no request goes round more than once.
 */

import { isChainError } from "../../base/cluster-chain.ts";
import type { HeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../io/clock.ts";

export type ChainLimits = {
  /** How long a good answer counts, and any other. */
  readonly goodMs: number;
  readonly badMs: number;
  /** A request that takes so long may wait for itself. */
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

  /** `ask`: fails as `checkChain` of an under store. */
  constructor(parts: { readonly ask: () => Promise<void>; readonly clock: Clock; readonly limits?: ChainLimits }) {
    this.#ask = parts.ask;
    this.#clock = parts.clock;
    this.#limits = parts.limits ?? limitsDefault;
  }

  /** Runs a request, unless it would go round: then throws the error that names the circle. */
  async run<T>(signal: AbortSignal | undefined, request: (signal: AbortSignal) => Promise<T>): Promise<T> {
    await this.#check();
    const circle = new AbortController();
    let hasEnded = false;
    const watch = (): Timer =>
      this.#clock.timer(this.#limits.longMs, () => {
        void this.#look().then(({ error }) => {
          if (error !== undefined) circle.abort(error);
          else if (!hasEnded) timer = watch();
        });
      });
    let timer = watch();
    try {
      return await request(signal === undefined ? circle.signal : AbortSignal.any([signal, circle.signal]));
    } catch (error) {
      throw circle.signal.aborted ? circle.signal.reason : error;
    } finally {
      hasEnded = true;
      timer.clear();
    }
  }

  async #check(): Promise<void> {
    const verdict = this.#verdict;
    const isOld = verdict === undefined || verdict.untilMs < this.#clock.monotonicMs();
    const looking = isOld ? this.#look() : undefined;
    // While a good answer is being renewed, it still counts.
    const counts = verdict !== undefined && (verdict.error === undefined || !isOld);
    const { error } = counts ? verdict : await (looking ?? this.#look());
    if (error !== undefined) throw error;
  }

  #look(): Promise<Verdict> {
    this.#asking ??= this.#askNow().finally(() => {
      this.#asking = undefined;
    });
    return this.#asking;
  }

  /** What cannot be found out now stops nobody. */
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
