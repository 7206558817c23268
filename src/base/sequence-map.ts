/**
 * A map for sequential, short-lived integer keys, such as pending requests. Nearly every key gets its own slot by its
 * low bits, which avoids hashing and the constant compaction of a `Map`. Other keys work too, more slowly. Iteration
 * order is unspecified.
 */

const firstSlots = 8;

export class SequenceMap<Value> {
  #keys: number[] = [];
  #values: (Value | undefined)[] = [];
  #mask = -1;
  #size = 0;
  /** Entries whose slot was taken. */
  readonly #others = new Map<number, Value>();

  get size(): number {
    return this.#size;
  }

  get(key: number): Value | undefined {
    const slot = key & this.#mask;
    if (this.#keys[slot] === key) return this.#values[slot];
    return this.#others.size === 0 ? undefined : this.#others.get(key);
  }

  has(key: number): boolean {
    return this.get(key) !== undefined;
  }

  /** `value` must not be undefined. */
  set(key: number, value: Value): void {
    if (this.#size > this.#mask >> 1) this.#grow();
    if (!this.has(key)) this.#size++;
    this.#put(key, value);
  }

  delete(key: number): boolean {
    const slot = key & this.#mask;
    if (this.#keys[slot] === key && this.#values[slot] !== undefined) {
      this.#keys[slot] = -1;
      this.#values[slot] = undefined;
    } else if (this.#others.size === 0 || !this.#others.delete(key)) {
      return false;
    }
    this.#size--;
    return true;
  }

  keys(): number[] {
    return [...this.#keys.filter((key) => key !== -1), ...this.#others.keys()];
  }

  values(): Value[] {
    return [...this.#values.filter((value) => value !== undefined), ...this.#others.values()];
  }

  clear(): void {
    this.#keys.fill(-1);
    this.#values.fill(undefined);
    this.#others.clear();
    this.#size = 0;
  }

  #put(key: number, value: Value): void {
    const slot = key & this.#mask;
    const isOther = this.#keys[slot] !== key && (this.#keys[slot] !== -1 || this.#others.has(key));
    if (isOther) {
      this.#others.set(key, value);
      return;
    }
    this.#keys[slot] = key;
    this.#values[slot] = value;
  }

  /** At least twice as many slots as keys. */
  #grow(): void {
    const all = this.keys().map((key) => [key, this.get(key) as Value] as const);
    const slots = Math.max(firstSlots, 2 * this.#keys.length);
    this.#keys = new Array<number>(slots).fill(-1);
    this.#values = new Array<Value | undefined>(slots).fill(undefined);
    this.#mask = slots - 1;
    this.#others.clear();
    for (const [key, value] of all) this.#put(key, value);
  }
}
