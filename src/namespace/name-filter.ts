/**
 * A Bloom filter of names, so that a create in a directory made since startup needs no store lookup. Layers are added
 * as names grow, each much larger than the last, because a lookup visits all of them. When the last layer is full the
 * filter resets, and existing directories fall back to the store.
 */

import type { Inode } from "./inode.ts";

/** All bits of a name lie in one CPU cache line, because memory latency dominates a lookup. */
const blockWords = 16;
const bitsPerName = 12;
const layerBytes = [128 * 1024, 8 * 1024 * 1024, 32 * 1024 * 1024] as const;

export class NameFilter {
  #layers: Int32Array[] = [];
  #namesLeft = 0;
  #epoch = 1;

  /** The directory is empty: from now on all its names are in the filter. */
  begin(directory: Inode): void {
    directory.filterEpoch = this.#epoch;
  }

  /** `hash` is `hashName` of the two, here and below. */
  add(directory: Inode, hash: number): void {
    if (directory.filterEpoch !== this.#epoch) return;
    if (this.#namesLeft === 0 && !this.#grow()) return;
    this.#namesLeft--;
    const layer = this.#layers[this.#layers.length - 1] as Int32Array;
    const block = blockOf(layer, hash);
    let bits = Math.imul(hash, 0x9e3779b1);
    bits ^= bits >>> 15;
    setBit(layer, block, bits);
    setBit(layer, block, bits >>> 9);
    setBit(layer, block, bits >>> 18);
    setBit(layer, block, hash >>> 23);
  }

  /** True: the directory does not hold the name. False: it may. */
  isAbsent(directory: Inode, hash: number): boolean {
    if (directory.filterEpoch !== this.#epoch) return false;
    let bits = Math.imul(hash, 0x9e3779b1);
    bits ^= bits >>> 15;
    for (const layer of this.#layers) {
      const block = blockOf(layer, hash);
      if (
        hasBit(layer, block, bits) &&
        hasBit(layer, block, bits >>> 9) &&
        hasBit(layer, block, bits >>> 18) &&
        hasBit(layer, block, hash >>> 23)
      ) {
        return false;
      }
    }
    return true;
  }

  #grow(): boolean {
    const bytes = layerBytes[this.#layers.length];
    if (bytes === undefined) {
      this.#epoch++;
      this.#layers = [];
      this.#namesLeft = 0;
      return false;
    }
    this.#layers.push(new Int32Array(bytes / 4));
    this.#namesLeft = Math.floor((bytes * 8) / bitsPerName);
    return true;
  }
}

/** Its first word. */
function blockOf(layer: Int32Array, hash: number): number {
  return Math.imul(hash, blockWords) & (layer.length - 1) & -blockWords;
}

/** `bit`: its low nine bits say which of the block's 512 it is. */
function setBit(layer: Int32Array, block: number, bit: number): void {
  const at = block + ((bit >>> 5) & (blockWords - 1));
  layer[at] = (layer[at] as number) | (1 << (bit & 31));
}

function hasBit(layer: Int32Array, block: number, bit: number): boolean {
  return ((layer[block + ((bit >>> 5) & (blockWords - 1))] as number) & (1 << (bit & 31))) !== 0;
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
