/**
 * Read-ahead for a mapping that is walked backwards, as glibc's `memcpy` does for some alignments. Under
 * `MADV_SEQUENTIAL` the kernel reads only from a fault onwards, so such a walk costs one request per page. This
 * recognizes the walk, and has the bytes before it put into the page cache. Pure.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { KiB, MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";

export const readBehindLimits = {
  /** The first range that is stored. Each further one is twice as large, up to `bytesMax`. */
  bytesMin: 256 * KiB,
  bytesMax: 4 * MiB,
  /** How long a reply waits for its store, which may in turn wait for a page that another reply would unlock. */
  waitMsMax: 100,
  /** Recent reads of a file that may be the start of a walk. */
  walksMax: 64,
} as const;

/** Adjacent reads that make a walk. Random reads are sometimes adjacent by chance. */
const stepsMin = 2;
const stepsAfterFailure = 256;
/** The largest page size. */
const stepBytesMax = 64 * KiB;

/** Puts a range into the page cache. */
type Store = (position: number, lengthBytes: number) => Promise<void>;
type Walk = { steps: number; nextBytes: number; isStoring: boolean };

export class ReadBehind {
  readonly #clock: Clock;
  readonly #store: Store;
  /** By the position at which the walk's next read will end. */
  readonly #walks = new BoundedMap<number, Walk>({ entriesMax: readBehindLimits.walksMax });

  constructor(clock: Clock, store: Store) {
    this.#clock = clock;
    this.#store = store;
  }

  /** The reply should wait for the result, which never rejects. Else the reader would race the store page by page. */
  noteRead(position: number, lengthBytes: number): Promise<void> | undefined {
    const known = lengthBytes <= stepBytesMax ? this.#walks.get(position + lengthBytes) : undefined;
    const walk = known ?? { steps: -1, nextBytes: readBehindLimits.bytesMin, isStoring: false };
    if (known !== undefined) this.#walks.delete(position + lengthBytes);
    this.#walks.set(position, walk);
    if (++walk.steps < stepsMin || walk.isStoring || position === 0) return undefined;
    return new Promise((resolve) => {
      const timer = this.#clock.timer(readBehindLimits.waitMsMax, resolve);
      void this.#storeBefore(position, walk).then(() => {
        timer.clear();
        resolve();
      });
    });
  }

  async #storeBefore(position: number, walk: Walk): Promise<void> {
    const first = Math.max(0, position - walk.nextBytes);
    walk.nextBytes = Math.min(2 * walk.nextBytes, readBehindLimits.bytesMax);
    walk.isStoring = true;
    this.#walks.set(first, walk);
    try {
      await this.#store(first, position - first);
    } catch {
      // The reader gets its pages one by one, and their errors.
      walk.steps = -stepsAfterFailure;
      walk.nextBytes = readBehindLimits.bytesMin;
    }
    walk.isStoring = false;
  }
}
