/**
 * Fallback cache of the masters' last responses. It is used only while no master is reachable, and never saves a
 * request otherwise. Its users decide which responses may be repeated (outage-cache.ts).
 */

import { BoundedMap } from "../base/bounded-map.ts";
import { type HeadpondError, isHeadpondError, isOutage } from "../base/errors.ts";
import type { Clock } from "../io/clock.ts";

export type MetadataCacheLimits = {
  readonly entriesMax: number;
  /** Limit on the total weight of the entries. A revision, for example, weighs its number of files. */
  readonly weightMax: number;
  /** After a failure, how long to return the cached response or the last error without contacting a master. */
  readonly retryAfterMs: number;
  /** While the masters are considered down, how long a request with a cached response waits for a fresh one. */
  readonly probeMs: number;
};

const defaultLimits: MetadataCacheLimits = { entriesMax: 10_000, weightMax: 200_000, retryAfterMs: 1000, probeMs: 250 };

export type AnswerOptions<T> = {
  readonly weigh?: ((value: T) => number) | undefined;
  /** Whether the value may be returned without a master. Default: every value. */
  readonly mayRepeat?: (value: T) => boolean;
  /** Also keep values that may not be repeated, to pass them to `ask`. */
  readonly needsLast?: boolean | undefined;
};

type Entry = { readonly value: unknown; readonly weight: number; readonly mayRepeat: boolean };

export class MetadataCache {
  readonly #clock: Clock;
  readonly #limits: MetadataCacheLimits;
  readonly #reachesMasters: () => Promise<boolean>;
  readonly #entries: BoundedMap<string, Entry>;
  /** Why the masters are considered down, and when to try them again. */
  #down: { readonly error: HeadpondError; readonly untilMs: number } | undefined;

  constructor(parts: {
    readonly clock: Clock;
    /** Sends a request that concerns no particular path, to tell an outage from an error about one path. */
    readonly reachesMasters?: () => Promise<boolean>;
    readonly limits?: Partial<MetadataCacheLimits>;
  }) {
    this.#reachesMasters = parts.reachesMasters ?? (() => Promise.resolve(false));
    this.#clock = parts.clock;
    this.#limits = { ...defaultLimits, ...parts.limits };
    const { entriesMax, weightMax } = this.#limits;
    this.#entries = new BoundedMap({ entriesMax, weight: { max: weightMax, of: ({ weight }) => weight } });
  }

  get size(): number {
    return this.#entries.size;
  }

  /** Whether the last request found no master. */
  get isDown(): boolean {
    return this.#down !== undefined;
  }

  /** Calls `ask` with the cached value and caches the result. Returns the cached value if no master is reachable. */
  async answer<T>(key: string, ask: (last: T | undefined) => Promise<T>, options: AnswerOptions<T> = {}): Promise<T> {
    const known = this.#repeatable(key);
    const down = this.#down;
    if (down !== undefined && this.#clock.monotonicMs() < down.untilMs) {
      if (known === undefined) throw down.error;
      return this.#use<T>(key, known);
    }
    const fresh = this.#refresh(key, () => ask(this.#entries.get(key)?.value as T | undefined), options);
    if (down === undefined || known === undefined) return fresh;
    const settled = new AbortController();
    const fallback = this.#clock.sleep(this.#limits.probeMs, settled.signal).then(
      () => {
        this.#markDown(down.error);
        return this.#use<T>(key, known);
      },
      () => fresh,
    );
    // The loser of the race is not awaited, but a late response still updates the cache.
    fallback.catch(() => {});
    return Promise.race([fresh, fallback]).finally(() => settled.abort());
  }

  forget(key: string): void {
    this.#entries.delete(key);
  }

  async #refresh<T>(key: string, ask: () => Promise<T>, options: AnswerOptions<T>, isRetry = false): Promise<T> {
    try {
      const value = await ask();
      this.#down = undefined;
      const mayRepeat = options.mayRepeat?.(value) ?? true;
      if (!mayRepeat && options.needsLast !== true) this.#entries.delete(key);
      else this.#entries.set(key, { value, weight: options.weigh?.(value) ?? 1, mayRepeat });
      return value;
    } catch (error) {
      if (!isOutage(error)) {
        // A master responded, and the cached value is no longer valid.
        if (isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "unauthenticated"))
          this.#entries.delete(key);
        throw error;
      }
      if (await this.#reachesMasters()) {
        this.#down = undefined;
        // The masters may have come back only just now.
        if (isRetry || !this.#entries.has(key)) throw error;
        return this.#refresh(key, ask, options, true);
      }
      this.#markDown(error);
      const last = this.#repeatable(key);
      if (last === undefined) throw error;
      return this.#use<T>(key, last);
    }
  }

  #repeatable(key: string): Entry | undefined {
    const entry = this.#entries.get(key);
    return entry?.mayRepeat === true ? entry : undefined;
  }

  #markDown(error: HeadpondError): void {
    this.#down = { error, untilMs: this.#clock.monotonicMs() + this.#limits.retryAfterMs };
  }

  #use<T>(key: string, entry: Entry): T {
    this.#entries.set(key, entry);
    return entry.value as T;
  }
}
