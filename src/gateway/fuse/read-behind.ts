/**
 * Read-ahead for a mapping that is walked backwards, as glibc's `memcpy` does for some alignments. Under
 * `MADV_SEQUENTIAL` the kernel reads only from a fault onwards, so such a walk costs one request per page. This
 * recognizes the walk, and has the bytes before it put into the page cache. Pure.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { KiB, MiB } from "../../base/units.ts";

export const readBehindLimits = {
  /** The first range that is stored. Each further one is twice as large, up to `bytesMax`. */
  bytesMin: 256 * KiB,
  bytesMax: 16 * MiB,
  /** Bytes of one store. */
  pieceBytes: 1 * MiB,
  /** Recent reads of a file that may be the start of a walk. */
  walksMax: 64,
} as const;

/** Adjacent reads that make a walk. Random reads are sometimes adjacent by chance. */
const stepsMin = 2;
const stepsAfterFailure = 256;
/** The largest page size. */
const stepBytesMax = 64 * KiB;

/** `stored` is the start of the range that is being stored. */
type Walk = { steps: number; nextBytes: number; stored: number | undefined };

export class ReadBehind {
  readonly #store: (position: number, lengthBytes: number) => Promise<void>;
  /** By the position at which the walk's next read will end. */
  readonly #walks = new BoundedMap<number, Walk>({ entriesMax: readBehindLimits.walksMax });

  /** `store` puts a range into the page cache. A failure ends the range. */
  constructor(store: (position: number, lengthBytes: number) => Promise<void>) {
    this.#store = store;
  }

  noteRead(position: number, lengthBytes: number): void {
    const known = lengthBytes <= stepBytesMax ? this.#walks.get(position + lengthBytes) : undefined;
    const walk = known ?? { steps: -1, nextBytes: readBehindLimits.bytesMin, stored: undefined };
    if (known !== undefined) this.#walks.delete(position + lengthBytes);
    this.#walks.set(position, walk);
    if (++walk.steps >= stepsMin && walk.stored === undefined) void this.#storeBefore(position, walk);
  }

  async #storeBefore(position: number, walk: Walk): Promise<void> {
    const { bytesMax, pieceBytes } = readBehindLimits;
    const first = Math.max(0, position - walk.nextBytes);
    walk.nextBytes = Math.min(2 * walk.nextBytes, bytesMax);
    try {
      for (let end = position; end > first; end = walk.stored) {
        walk.stored = Math.max(first, end - pieceBytes);
        // A reader that catches up with the stores continues this walk.
        this.#walks.set(walk.stored, walk);
        await this.#store(walk.stored, end - walk.stored);
      }
    } catch {
      // The reader gets its pages one by one, and their errors.
      walk.steps = -stepsAfterFailure;
    }
    walk.stored = undefined;
  }
}
