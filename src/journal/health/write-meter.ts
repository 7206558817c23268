/** Measures the durable writes to one disk or store, including those that have not ended. */

import type { Clock } from "../../io/clock.ts";

/** `flushMs` is the shortest of this many writes. */
const samplesMax = 5;

export class WriteMeter {
  readonly #clock: Clock;
  /** Start times, oldest first. */
  readonly #pending: number[] = [];
  readonly #samples: number[] = [];
  #endedAtMs = Number.NEGATIVE_INFINITY;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Measures a write that has just begun. One that fails is no sample. */
  track<T>(write: Promise<T>): Promise<T> {
    const beganMs = this.#clock.monotonicMs();
    this.#pending.push(beganMs);
    const end = (): void => void this.#pending.splice(this.#pending.indexOf(beganMs), 1);
    write.then(() => {
      end();
      this.#endedAtMs = this.#clock.monotonicMs();
      if (this.#samples.push(this.#endedAtMs - beganMs) > samplesMax) this.#samples.shift();
    }, end);
    return write;
  }

  /** The minimum, because a busy process lengthens some writes, and a slow disk all. */
  get flushMs(): number {
    return this.#samples.length === 0 ? 0 : Math.min(...this.#samples);
  }

  get lastFlushMs(): number {
    return this.#samples.at(-1) ?? 0;
  }

  get pendingMs(): number {
    const [oldestMs] = this.#pending;
    return oldestMs === undefined ? 0 : this.#clock.monotonicMs() - oldestMs;
  }

  /** Time since a write last succeeded; 0 while one is pending. */
  get idleMs(): number {
    return this.#pending.length > 0 ? 0 : this.#clock.monotonicMs() - this.#endedAtMs;
  }
}
