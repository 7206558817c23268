/**
 * A set-associative cache of recently resolved directory paths. It compares a prefix of the request's path in place. A
 * `Map` would allocate and intern a string per request, which cost as much as the rest of a create.
 */

import type { Path } from "../base/path.ts";
import type { Inode } from "./inode.ts";

const firstSlots = 1024;
/** Slots that a path may be in, the newest first. */
const waysMax = 4;
const hashSeed = 0x2545f491;

export class PathCache {
  readonly #slotsMax: number;
  readonly #ways: number;
  /** A slot is a path and its directory, side by side in memory. */
  #slots: (Path | Inode | undefined)[];
  #used = 0;

  constructor(pathsMax: number) {
    this.#slotsMax = 2 ** Math.ceil(Math.log2(Math.max(2, pathsMax)));
    this.#ways = Math.min(waysMax, this.#slotsMax);
    this.#slots = emptySlots(Math.min(firstSlots, this.#slotsMax));
  }

  /** The directory at the first `length` characters of `text`; undefined once its inode is evicted. */
  get(text: string, length: number): Inode | undefined {
    const slots = this.#slots;
    const first = this.#first(text, length);
    const end = first + 2 * this.#ways;
    for (let at = first; at < end; at += 2) {
      const path = slots[at] as Path | undefined;
      if (path === undefined) return undefined;
      if (begins(text, length, path)) return living(slots[at + 1] as Inode);
    }
    return undefined;
  }

  set(path: Path, inode: Inode): void {
    const slots = this.#slots;
    const first = this.#first(path, path.length);
    const last = first + 2 * this.#ways - 2;
    // Entries before its old slot, or before the first empty one, shift back by one. If there is neither, the oldest is
    // evicted.
    let at = first;
    while (at < last && slots[at] !== undefined && slots[at] !== path) at += 2;
    if (slots[at] === undefined) this.#used++;
    for (; at > first; at -= 2) {
      slots[at] = slots[at - 2];
      slots[at + 1] = slots[at - 1];
    }
    slots[first] = path;
    slots[first + 1] = inode;
    if (this.#used > slots.length / 4 && slots.length < 2 * this.#slotsMax) this.#grow();
  }

  clear(): void {
    if (this.#used === 0) return;
    this.#slots.fill(undefined);
    this.#used = 0;
  }

  #first(text: string, length: number): number {
    let hash = hashSeed;
    for (let i = 0; i < length; i++) {
      hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193);
      hash ^= hash >>> 15;
    }
    hash = Math.imul(hash ^ (hash >>> 16), 0x7feb352d);
    return 2 * ((hash ^ (hash >>> 15)) & (this.#slots.length / 2 - 1) & -this.#ways);
  }

  #grow(): void {
    const old = this.#slots;
    this.#slots = emptySlots(old.length);
    this.#used = 0;
    // Iterate backwards, so that the newest entry of a set is inserted last.
    for (let at = old.length - 2; at >= 0; at -= 2) {
      if (old[at] !== undefined) this.set(old[at] as Path, old[at + 1] as Inode);
    }
  }
}

function emptySlots(count: number): (Path | Inode | undefined)[] {
  return new Array<Path | Inode | undefined>(2 * count).fill(undefined);
}

function living(inode: Inode): Inode | undefined {
  if (!inode.live || inode.removed) return undefined;
  inode.referenced = true;
  return inode;
}

/** Compare from the end, where paths usually differ. */
function begins(text: string, length: number, path: string): boolean {
  if (path.length !== length) return false;
  for (let i = length - 1; i >= 0; i--) if (text.charCodeAt(i) !== path.charCodeAt(i)) return false;
  return true;
}
