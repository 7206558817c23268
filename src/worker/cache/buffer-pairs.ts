/**
 * Pool of buffer pairs for writes that must be stored: when it is empty, callers wait instead of skipping the cache.
 */

import { present } from "../../base/assert.ts";
import { Slots } from "../../base/slots.ts";
import { BufferPool, type BufferPoolOptions } from "../../io/system/aligned-buffer.ts";

export type BufferPair = {
  readonly buffers: readonly [Buffer, Buffer];
  /** Each buffer must be returned here exactly once. */
  readonly pool: Pick<BufferPool, "give">;
};

export class BufferPairs {
  readonly #pool: BufferPool;
  readonly #turns: Slots;

  constructor({ pairs, ...options }: Omit<BufferPoolOptions, "countMax"> & { readonly pairs: number }) {
    this.#pool = new BufferPool({ ...options, countMax: 2 * pairs });
    this.#turns = new Slots({ name: "write slots for workers:// files", limit: pairs });
  }

  /** Rejects with the signal's reason, or `overloaded`. */
  async take(signal: AbortSignal | undefined): Promise<BufferPair> {
    const releaseSlot = await this.#turns.take({ signal });
    const buffers = [present(this.#pool.tryTake(), "a buffer"), present(this.#pool.tryTake(), "another one")] as const;
    let left = buffers.length;
    const give = (buffer: Buffer): void => {
      this.#pool.give(buffer);
      left--;
      if (left === 0) releaseSlot();
    };
    return { buffers, pool: { give } };
  }
}
