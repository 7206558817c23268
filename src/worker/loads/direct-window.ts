/**
 * Sizes the window of runs that a worker requests from one mount while it cuts them itself; pure. It adds requests while that
 * makes the load faster, so a store that is slow per connection gets many, whatever the worker's cores.
 */

import { AdaptiveConcurrency } from "../../base/adaptive-concurrency.ts";

/** A distant store takes a second for a block, and a load may have only a few rounds of them. So it counts parts. */
const partsPerBlock = 8;

export class DirectWindow {
  readonly #concurrency: AdaptiveConcurrency;
  #parts = 0;
  #busyMs = 0;

  constructor(least: number, most: number) {
    this.#concurrency = new AdaptiveConcurrency(least, Math.max(least, most));
  }

  get runs(): number {
    return this.#concurrency.atOnce;
  }

  /** `blocks` have arrived in the last `elapsedMs`, with fractions. Further requests could take `untaken` blocks. */
  measure(blocks: number, elapsedMs: number, untaken: number): void {
    this.#parts += blocks * partsPerBlock;
    this.#busyMs += elapsedMs;
    this.#concurrency.sample(this.#parts, untaken * partsPerBlock, this.#busyMs);
  }
}
