/** Runs long work on the main thread in slices of a few milliseconds, yielding to the event loop in between. */

import type { Clock } from "../../io/clock.ts";

/** A publish needs many turns of the event loop, and waits for a slice in each. */
export const timeSliceMs = 2;
const sortedAtOnce = 1024;
/** A step may take a millisecond. */
const stepsPerCheck = 16;

export class TimeSlices {
  readonly #clock: Clock;
  readonly #sliceMs: number;
  #steps = 0;
  #pausedMs = 0;
  /** Undefined until a task has resumed in this turn of the event loop. */
  #turnEndsMs: number | undefined;
  readonly #paused: (() => void)[] = [];

  constructor({ clock, sliceMs = timeSliceMs }: { readonly clock: Clock; readonly sliceMs?: number }) {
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

  /**
   * Yields to timers and sockets. All tasks together get one slice in each turn of the event loop, so a request waits no
   * longer beside a new leader's many scans than beside one.
   */
  async pause(signal?: AbortSignal): Promise<void> {
    await new Promise<void>((resume) => {
      this.#paused.push(resume);
      void this.#resumeOldest();
    });
    signal?.throwIfAborted();
  }

  /** Resumes one task, in the next turn whose slice has time left. */
  async #resumeOldest(): Promise<void> {
    do await this.#clock.nextTurn();
    while (this.#turnEndsMs !== undefined && this.#clock.monotonicMs() >= this.#turnEndsMs);
    if (this.#turnEndsMs === undefined) {
      this.#turnEndsMs = this.#clock.monotonicMs() + this.#sliceMs;
      void this.#clock.nextTurn().then(() => (this.#turnEndsMs = undefined));
    }
    this.#paused.shift()?.();
  }
}
