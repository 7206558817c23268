/**
 * A map with a size limit, and optionally a weight limit and expiry. `set` evicts the entries that were set longest ago.
 * `get` does not change the order; `touch` does, for least-recently-used caches. It runs no timers: expired entries are
 * dropped when the map is next used.
 */

export type BoundedMapOptions<Key, Value> = {
  readonly entriesMax: number;
  /** Limits the total weight. A value that alone exceeds `max` is not stored. */
  readonly weight?: { readonly max: number; readonly of: (value: Value) => number };
  /** Entries expire `afterMs` after their last `set` or `touch`. `nowMs` must be monotonic. */
  readonly expiry?: { readonly afterMs: number; readonly nowMs: () => number };
  /** Called for entries that a limit or the expiry removes; not for `delete`, `clear` or a replaced value. */
  readonly onEvict?: (value: Value, key: Key) => void;
};

type Entry<Value> = { readonly value: Value; readonly weight: number; readonly expiresMs: number };

export class BoundedMap<Key, Value> {
  /** Oldest first, so `expiresMs` never decreases along the map. */
  readonly #entries = new Map<Key, Entry<Value>>();
  readonly #options: BoundedMapOptions<Key, Value>;
  #weight = 0;

  constructor(options: BoundedMapOptions<Key, Value>) {
    this.#options = options;
  }

  get size(): number {
    this.#expire();
    return this.#entries.size;
  }

  has(key: Key): boolean {
    this.#expire();
    return this.#entries.has(key);
  }

  get(key: Key): Value | undefined {
    this.#expire();
    return this.#entries.get(key)?.value;
  }

  /** Like `get`, and makes the entry the newest. */
  touch(key: Key): Value | undefined {
    this.#expire();
    const entry = this.#entries.get(key);
    if (entry !== undefined) this.set(key, entry.value);
    return entry?.value;
  }

  /** The entry becomes the newest, also if the key was present. */
  set(key: Key, value: Value): void {
    const { expiry, weight: limit } = this.#options;
    this.#expire();
    this.delete(key);
    const weight = limit?.of(value) ?? 0;
    if (limit !== undefined && weight > limit.max) return;
    const expiresMs = expiry === undefined ? Infinity : expiry.nowMs() + expiry.afterMs;
    this.#entries.set(key, { value, weight, expiresMs });
    this.#weight += weight;
    if (this.#isOverLimit()) this.#evictWhile(() => this.#isOverLimit());
  }

  delete(key: Key): boolean {
    this.#weight -= this.#entries.get(key)?.weight ?? 0;
    return this.#entries.delete(key);
  }

  clear(): void {
    this.#entries.clear();
    this.#weight = 0;
  }

  /** Oldest first. */
  *[Symbol.iterator](): IterableIterator<[Key, Value]> {
    this.#expire();
    for (const [key, { value }] of this.#entries) yield [key, value];
  }

  #isOverLimit(): boolean {
    const { entriesMax, weight } = this.#options;
    return this.#entries.size > entriesMax || (weight !== undefined && this.#weight > weight.max);
  }

  #expire(): void {
    const nowMs = this.#options.expiry?.nowMs();
    if (nowMs !== undefined) this.#evictWhile((expiresMs) => expiresMs <= nowMs);
  }

  #evictWhile(mustGo: (expiresMs: number) => boolean): void {
    for (const [key, { value, expiresMs }] of this.#entries) {
      if (!mustGo(expiresMs)) return;
      this.delete(key);
      this.#options.onEvict?.(value, key);
    }
  }
}
