/**
 * Tells the writes that this process makes to a file, on any thread, from those of other programs. The threads share
 * the number of running writes and the ctime after the last one. A later ctime while none is running is foreign.
 */

import fs from "node:fs";

const runningAt = 0;
const changedUsAt = 1;
const foreignAt = 2;

export class OwnWrites {
  /** Can be posted to another thread. */
  readonly buffer: SharedArrayBuffer;
  readonly #state: BigInt64Array;

  constructor(buffer = new SharedArrayBuffer(3 * BigInt64Array.BYTES_PER_ELEMENT)) {
    this.buffer = buffer;
    this.#state = new BigInt64Array(buffer);
  }

  /** Runs a write to the descriptor, and remembers a foreign one that it would hide. */
  async run<T>(descriptor: number, write: () => Promise<T>): Promise<T> {
    if (this.sawForeign(fs.fstatSync(descriptor).ctimeMs)) Atomics.store(this.#state, foreignAt, 1n);
    this.count(1);
    try {
      const result = await write();
      this.raise(fs.fstatSync(descriptor).ctimeMs);
      return result;
    } finally {
      this.count(-1);
    }
  }

  /** Counts changes that do not go through `run`. Call `raise` before one is subtracted. */
  count(step: number): void {
    Atomics.add(this.#state, runningAt, BigInt(step));
  }

  /** Whether another program has written since `accept`. `changedMs` must have been read before this call. */
  sawForeign(changedMs: number): boolean {
    const state = this.#state;
    if (Atomics.load(state, foreignAt) === 1n) return true;
    return Atomics.load(state, runningAt) === 0n && microseconds(changedMs) > Atomics.load(state, changedUsAt);
  }

  /** All changes up to this ctime are accounted for. */
  accept(changedMs: number): void {
    this.raise(changedMs);
    Atomics.store(this.#state, foreignAt, 0n);
  }

  /** Records the ctime after an own change. */
  raise(changedMs: number): void {
    const changedUs = microseconds(changedMs);
    for (let known = Atomics.load(this.#state, changedUsAt); known < changedUs;) {
      known = Atomics.compareExchange(this.#state, changedUsAt, known, changedUs);
    }
  }
}

function microseconds(ms: number): bigint {
  return BigInt(Math.round(ms * 1000));
}
