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
  /**
   * Whether an entry is about something that no longer exists. Each new key has a few entries checked, so the map stays
   * in proportion to what exists, however much has come and gone. An obsolete entry can still be read until its turn.
   */
  readonly isObsolete?: (key: Key, value: Value) => boolean;
  /** Called for entries that a limit, the expiry or `isObsolete` removes; not for `delete`, `clear` or a replaced value. */
  readonly onEvict?: (value: Value, key: Key) => void;
};

type Entry<Value> = { readonly value: Value; readonly weight: number; readonly expiresMs: number };

/** The map settles at about twice its useful entries. */
const checksPerKey = 2;
/** A smaller map is not worth checking. */
const checkedSizeMin = 64;

export class BoundedMap<Key, Value> {
  /** Oldest first, so `expiresMs` never decreases along the map. */
  readonly #entries = new Map<Key, Entry<Value>>();
  readonly #options: BoundedMapOptions<Key, Value>;
  #weight = 0;
  /** The rest of this round of `isObsolete`. A paused iterator would keep the map's former tables alive. */
  #unchecked: Key[] = [];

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

  getOrInsertComputed(key: Key, create: () => Value): Value {
    let value = this.get(key);
    if (value === undefined) this.set(key, (value = create()));
    return value;
  }

  /** The entry becomes the newest, also if the key was present. */
  set(key: Key, value: Value): void {
    const { expiry, weight: limit } = this.#options;
    this.#expire();
    if (!this.delete(key)) this.#dropObsolete();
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
    this.#unchecked = [];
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

  #dropObsolete(): void {
    const { isObsolete } = this.#options;
    if (isObsolete === undefined || this.#entries.size < checkedSizeMin) return;
    if (this.#unchecked.length === 0) this.#unchecked = [...this.#entries.keys()].reverse();
    for (const key of this.#unchecked.splice(-checksPerKey)) {
      const entry = this.#entries.get(key);
      if (entry === undefined || !isObsolete(key, entry.value)) continue;
      this.delete(key);
      this.#options.onEvict?.(entry.value, key);
    }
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
