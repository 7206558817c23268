/** The location of a small cached file in a pack. A location that the file has left is freed after its last reader. */

import type { PackPlace } from "./packs.ts";

export class PackEntry {
  /** Undefined while the file is in no pack. */
  place: PackPlace | undefined;
  /** The file has been in a pack, and has had no data file since. */
  wasPacked: boolean;
  #left: PackPlace[] | undefined;

  constructor(place: PackPlace | undefined) {
    this.place = place;
    this.wasPacked = place !== undefined;
  }

  /** Undefined leaves the pack. `freeLeft` must follow when the file has no reader. */
  moveTo(place: PackPlace | undefined): void {
    if (this.place !== undefined) (this.#left ??= []).push(this.place);
    this.place = place;
    this.wasPacked ||= place !== undefined;
  }

  /** Undefined if there is nothing to free. */
  freeLeft(): Promise<unknown> | undefined {
    const left = this.#left;
    this.#left = undefined;
    return left && Promise.all(left.map((place) => place.free()));
  }
}
