/**
 * A virtual clock that advances one millisecond whenever the event loop is idle. Waits cost nothing and time never runs
 * ahead of the work, so tests with timeouts do not depend on the machine's speed or load.
 */

import { ManualClock } from "./manual-clock.ts";

export class RunningClock extends ManualClock {
  #running = true;

  constructor() {
    super();
    this.#run();
  }

  /** Stops the clock. */
  stop(): void {
    this.#running = false;
  }

  override nextTurn(): Promise<void> {
    return new Promise((resolve) => setImmediate(resolve));
  }

  #run(): void {
    setImmediate(() => {
      if (!this.#running) return;
      this.advance(1).then(
        () => this.#run(),
        (error: unknown) => {
          // Nothing awaits this loop, and a clock that stopped silently would hang every timer.
          setImmediate(() => {
            throw error;
          });
        },
      );
    });
  }
}
