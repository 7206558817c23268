/** A wake-up signal for a loop that sleeps with a timeout. A signal sent before the wait is not lost. */

import type { Clock } from "../../io/clock.ts";

export class WakeUp {
  readonly #clock: Clock;
  #isSignaled = false;
  #wake: (() => void) | undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  signal(): void {
    this.#isSignaled = true;
    this.#wake?.();
  }

  async wait(durationMs: number): Promise<void> {
    if (!this.#isSignaled) {
      await new Promise<void>((resolve) => {
        const timer = this.#clock.timer(durationMs, resolve);
        this.#wake = () => {
          timer.clear();
          resolve();
        };
      });
      this.#wake = undefined;
    }
    this.#isSignaled = false;
  }
}
