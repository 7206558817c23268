/**
 * A set-associative cache from directory and name to inode id. Results are hints that the caller verifies against the
 * inode, so the cache needs no invalidation. Slots take eight bytes and no objects, because memory latency dominates a
 * lookup.
 */

const firstSlots = 4096;
/** Slots that a name may be in: as many as half a line of the processor's cache holds. */
const waysMax = 4;

export class NameCache {
  readonly #slotsMax: number;
  readonly #ways: number;
  /** A slot is two numbers: the whole hash, and the inode's id (0: empty). They are widened at the first large id. */
  #slots: Int32Array | Float64Array;
  #mask: number;
  #used = 0;

  /** Holds at most about `namesMax` names. */
  constructor(namesMax: number) {
    this.#slotsMax = 2 ** Math.ceil(Math.log2(Math.max(2, namesMax)));
    this.#ways = Math.min(waysMax, this.#slotsMax);
    const slots = Math.min(firstSlots, this.#slotsMax);
    this.#slots = new Int32Array(2 * slots);
    this.#mask = slots / this.#ways - 1;
  }

  /** The id last set under this hash; 0: none. */
  get(hash: number): number {
    const slots = this.#slots;
    const first = 2 * this.#ways * (hash & this.#mask);
    const end = first + 2 * this.#ways;
    for (let at = first; at < end; at += 2) {
      if (slots[at] === hash) return slots[at + 1] as number;
    }
    return 0;
  }

  set(hash: number, id: number): void {
    if (id >= 2 ** 31 && this.#slots instanceof Int32Array) this.#slots = Float64Array.from(this.#slots);
    const slots = this.#slots;
    const first = 2 * this.#ways * (hash & this.#mask);
    const last = first + 2 * this.#ways - 2;
    // Entries before its old slot, or before the first empty one, shift back by one. If there is neither, the oldest is
    // evicted.
    let at = first;
    while (at < last && slots[at + 1] !== 0 && slots[at] !== hash) at += 2;
    if (slots[at + 1] === 0) this.#used++;
    for (; at > first; at -= 2) {
      slots[at] = slots[at - 2] as number;
      slots[at + 1] = slots[at - 1] as number;
    }
    slots[first] = hash;
    slots[first + 1] = id;
    if (this.#used > slots.length / 4 && slots.length < 2 * this.#slotsMax) this.#grow();
  }

  #grow(): void {
    const old = this.#slots;
    this.#slots = new Int32Array(2 * old.length);
    this.#mask = 2 * this.#mask + 1;
    this.#used = 0;
    // Iterate backwards, so that the newest entry of a set is inserted last.
    for (let at = old.length - 2; at >= 0; at -= 2) {
      const id = old[at + 1] as number;
      if (id !== 0) this.set(old[at] as number, id);
    }
  }
}

/** 32 bits, signed. */
export function hashName(directoryId: number, name: string): number {
  let hash = Math.imul(directoryId | 0, 0x85ebca6b) ^ 0x27d4eb2f;
  for (let i = 0; i < name.length; i++) {
    hash = Math.imul(hash ^ name.charCodeAt(i), 0x01000193);
    hash ^= hash >>> 15;
  }
  hash = Math.imul(hash ^ (hash >>> 16), 0x7feb352d);
  return hash ^ (hash >>> 15);
}
