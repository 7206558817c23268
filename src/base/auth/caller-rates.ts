/**
 * How often each caller may ask: a bucket of tokens for each, filled at the allowed rate, which holds what he may ask at once. Who asks more is told when to come again,
 * and takes nothing from the others. Parts of the cluster are not counted. Pure but for the clock that it is given.
 */

import { HeadpondError } from "../errors.ts";

/** Those who have not asked for the longest time are forgotten first: their buckets are full anyway. */
const callersMax = 10_000;
/** A program that starts asks for much at once. */
const burstMs = 5000;

type Bucket = { left: number; atMs: number };

export class CallerRates {
  readonly #perSecond: number;
  readonly #nowMs: () => number;
  readonly #buckets = new Map<string, Bucket>();

  /** `perSecond`: 0 for no limit. `nowMs`: a clock that only runs forward. */
  constructor(perSecond: number, nowMs: () => number) {
    this.#perSecond = perSecond;
    this.#nowMs = nowMs;
  }

  get isLimited(): boolean {
    return this.#perSecond > 0;
  }

  /** Counts one request. Throws `overloaded` with `details.retryAfterMs`. */
  take({ name, isPart }: { readonly name: string; readonly isPart: boolean }): void {
    const perSecond = this.#perSecond;
    if (perSecond === 0 || isPart) return;
    const nowMs = this.#nowMs();
    const max = Math.max(1, (perSecond * burstMs) / 1000);
    const bucket = this.#buckets.get(name) ?? { left: max, atMs: nowMs };
    bucket.left = Math.min(max, bucket.left + ((nowMs - bucket.atMs) / 1000) * perSecond);
    bucket.atMs = nowMs;
    this.#buckets.delete(name);
    this.#buckets.set(name, bucket);
    const [oldest] = this.#buckets.keys();
    if (this.#buckets.size > callersMax && oldest !== undefined) this.#buckets.delete(oldest);
    if (bucket.left >= 1) {
      bucket.left--;
      return;
    }
    const retryAfterMs = Math.ceil(((1 - bucket.left) / perSecond) * 1000);
    throw new HeadpondError(
      "overloaded",
      `${name} asks more than ${perSecond} times a second (access.requestsPerSecond): try again in ${retryAfterMs} ms`,
      { details: { retryAfterMs } },
    );
  }
}
