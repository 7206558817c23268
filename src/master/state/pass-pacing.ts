/** Makes a loop rest in proportion to what its passes usually cost. */

import type { Clock } from "../../io/clock.ts";
import { restAfter } from "./loop.ts";

/** A loop may owe this much rest, so that the few passes of one change follow each other at once. */
const owedMsMax = 2000;

export class PassPacing {
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #restOf: (costMs: number) => number;
  /** The last three passes. Their median ignores an outlier caused by a busy machine. */
  #costsMs: readonly number[] = [0, 0, 0];
  /** A new leader's first passes fill its caches, and say nothing about the later ones. */
  #coldPasses = 2;
  #restUntilMs = 0;
  #waitedMs = 0;

  /** `restOf`: the rest after a pass of that cost. */
  constructor(clock: Pick<Clock, "monotonicMs">, restOf: (costMs: number) => number = restAfter) {
    this.#clock = clock;
    this.#restOf = restOf;
  }

  /** 0 once the rest is over. */
  get restMs(): number {
    return Math.max(0, this.#restUntilMs - owedMsMax - this.#clock.monotonicMs());
  }

  async measure(pass: () => Promise<void>): Promise<void> {
    const beganMs = this.#clock.monotonicMs();
    this.#waitedMs = 0;
    try {
      await pass();
    } finally {
      this.add(this.#clock.monotonicMs() - beganMs - this.#waitedMs);
    }
  }

  /** Counts a pass that has just ended. */
  add(measuredMs: number): void {
    const costMs = this.#coldPasses-- > 0 ? 0 : measuredMs;
    this.#costsMs = [...this.#costsMs.slice(1), costMs];
    const [, usualMs = 0] = this.#costsMs.toSorted((a, b) => a - b);
    this.#restUntilMs = Math.max(this.#restUntilMs + costMs, this.#clock.monotonicMs()) + this.#restOf(usualMs);
  }

  /** For a wait on an under store or the journal, which does not count as cost. */
  async excluding<Result>(wait: () => Promise<Result>): Promise<Result> {
    const beganMs = this.#clock.monotonicMs();
    try {
      return await wait();
    } finally {
      this.#waitedMs += this.#clock.monotonicMs() - beganMs;
    }
  }
}
