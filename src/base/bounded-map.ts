/**
 * A map with a size limit and optional expiry. When it is full, `set` evicts the entry that was set longest ago.
 * `get` does not change the order; `touch` does, for least-recently-used caches. It runs no timers: expired entries are
 * dropped when the map is next used.
 */

export type BoundedMapOptions<Key, Value> = {
  readonly entriesMax: number;
  /** Entries expire `afterMs` after their last `set` or `touch`. `nowMs` must be monotonic. */
  readonly expiry?: { readonly afterMs: number; readonly nowMs: () => number };
  /** Called for entries that the limit or the expiry removes; not for `delete`, `clear` or a replaced value. */
  readonly onEvict?: (value: Value, key: Key) => void;
};

export class BoundedMap<Key, Value> {
  /** Oldest first, so `expiresMs` never decreases along the map. */
  readonly #entries = new Map<Key, { readonly value: Value; readonly expiresMs: number }>();
  readonly #options: BoundedMapOptions<Key, Value>;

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
    const { entriesMax, expiry } = this.#options;
    this.#expire();
    this.#entries.delete(key);
    this.#entries.set(key, { value, expiresMs: expiry === undefined ? Infinity : expiry.nowMs() + expiry.afterMs });
    if (this.#entries.size > entriesMax) this.#evictWhile(() => this.#entries.size > entriesMax);
  }

  delete(key: Key): boolean {
    return this.#entries.delete(key);
  }

  clear(): void {
    this.#entries.clear();
  }

  /** Oldest first. */
  *[Symbol.iterator](): IterableIterator<[Key, Value]> {
    this.#expire();
    for (const [key, { value }] of this.#entries) yield [key, value];
  }

  #expire(): void {
    const nowMs = this.#options.expiry?.nowMs();
    if (nowMs !== undefined) this.#evictWhile((expiresMs) => expiresMs <= nowMs);
  }

  #evictWhile(mustGo: (expiresMs: number) => boolean): void {
    for (const [key, { value, expiresMs }] of this.#entries) {
      if (!mustGo(expiresMs)) return;
      this.#entries.delete(key);
      this.#options.onEvict?.(value, key);
    }
  }
}
