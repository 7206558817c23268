/** Runs long work on the main thread in slices of a few milliseconds, yielding to the event loop in between. */

import type { Clock } from "../../io/clock.ts";

const sortedAtOnce = 1024;
/** A step may take a millisecond, and several tasks run their slices in one turn. */
const stepsPerCheck = 16;

export class TimeSlices {
  readonly #clock: Clock;
  readonly #sliceMs: number;
  #steps = 0;
  #pausedMs = 0;

  constructor({ clock, sliceMs = 5 }: { readonly clock: Clock; readonly sliceMs?: number }) {
    this.#clock = clock;
    this.#sliceMs = sliceMs;
  }

  /** Visits all items. Rejects with the signal's reason. */
  async forEach<T>(items: Iterable<T>, visit: (item: T) => void, signal?: AbortSignal): Promise<void> {
    let began = this.#clock.monotonicMs();
    let count = 0;
    for (const item of items) {
      visit(item);
      if (++count % stepsPerCheck !== 0 || this.#clock.monotonicMs() - began < this.#sliceMs) continue;
      signal?.throwIfAborted();
      await this.pause(signal);
      began = this.#clock.monotonicMs();
    }
  }

  /** Like `toSorted`: a merge sort. */
  async sorted<T>(items: readonly T[], compare: (a: T, b: T) => number): Promise<T[]> {
    if (items.length <= sortedAtOnce) return items.toSorted(compare);
    const left = await this.sorted(items.slice(0, items.length >> 1), compare);
    await this.pause();
    const right = await this.sorted(items.slice(left.length), compare);
    const merged: T[] = [];
    let i = 0;
    let j = 0;
    await this.forEach(items, () => {
      const isLeft = j === right.length || (i < left.length && compare(left[i] as T, right[j] as T) <= 0);
      merged.push((isLeft ? left[i++] : right[j++]) as T);
    });
    return merged;
  }

  /** For long work of many small asynchronous steps, whose promises alone would never yield. Call it in each step. */
  async pauseIfDue(): Promise<void> {
    if (++this.#steps % stepsPerCheck !== 0 || this.#clock.monotonicMs() - this.#pausedMs < this.#sliceMs) return;
    await this.pause();
    this.#pausedMs = this.#clock.monotonicMs();
  }

  /** Yields to timers and sockets. */
  pause(signal?: AbortSignal): Promise<void> {
    return this.#clock.sleep(0, signal);
  }
}
