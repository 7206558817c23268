/** The Hub's rate limits: a quota per caller and request kind, in fixed windows. */

export type BudgetName = "api" | "resolvers";

export type RateLimits = Readonly<Record<BudgetName, number>> & { readonly windowSeconds: number };

export class RateBudget {
  /** The Hub's limits for an anonymous caller ("Rate limits" in its documentation). */
  limits: RateLimits = { api: 500, resolvers: 3000, windowSeconds: 300 };
  readonly #used = new Map<string, number>();
  #window = -1;

  /** Counts a request. */
  take(budget: BudgetName, caller: string): { readonly ok: boolean; readonly headers: Record<string, string> } {
    const { windowSeconds } = this.limits;
    const seconds = Date.now() / 1000;
    const window = Math.floor(seconds / windowSeconds);
    if (window !== this.#window) this.refill();
    this.#window = window;
    const key = `${budget} ${caller}`;
    const used = (this.#used.get(key) ?? 0) + 1;
    this.#used.set(key, used);
    const left = this.limits[budget] - used;
    const resetSeconds = Math.ceil((window + 1) * windowSeconds - seconds);
    const headers = {
      ratelimit: `"${budget}";r=${Math.max(0, left)};t=${resetSeconds}`,
      "ratelimit-policy": `"fixed window";"${budget}";q=${this.limits[budget]};w=${windowSeconds}`,
    };
    return { ok: left >= 0, headers };
  }

  /** As if the window were over. */
  refill(): void {
    this.#used.clear();
  }
}
