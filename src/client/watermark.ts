/**
 * Allocates a session's sequence numbers, from 1, and tracks the watermark up to which all are settled. Numbers may
 * settle in any order. At most `outstandingMax` lie above the watermark; further callers wait.
 */

export class Watermark {
  readonly #outstandingMax: number;
  /** Every number up to here is settled. */
  #acknowledged = 0;
  #last = 0;
  /** Settled numbers above the mark. */
  readonly #settled = new Set<number>();
  readonly #waiting: (() => void)[] = [];
  #ended = false;

  constructor(outstandingMax: number) {
    this.#outstandingMax = outstandingMax;
  }

  get acknowledged(): number {
    return this.#acknowledged;
  }

  /** Returns the next number, or `undefined` if the window is full or the session has ended. */
  nextNow(): number | undefined {
    if (this.#ended || this.#last - this.#acknowledged >= this.#outstandingMax) return undefined;
    return ++this.#last;
  }

  /** Returns the next number, waiting while the window is full, or `undefined` once the session has ended. */
  async next(): Promise<number | undefined> {
    while (!this.#ended && this.#last - this.#acknowledged >= this.#outstandingMax) {
      await new Promise<void>((resolve) => this.#waiting.push(resolve));
    }
    return this.nextNow();
  }

  settle(sequence: number): void {
    // In order is the usual case, and needs no set.
    if (sequence === this.#acknowledged + 1) this.#acknowledged++;
    else this.#settled.add(sequence);
    while (this.#settled.delete(this.#acknowledged + 1)) this.#acknowledged++;
    const free = this.#outstandingMax - (this.#last - this.#acknowledged);
    if (this.#waiting.length > 0) for (const wake of this.#waiting.splice(0, free)) wake();
  }

  /** Stops allocating numbers and wakes all waiters. */
  end(): void {
    this.#ended = true;
    for (const wake of this.#waiting.splice(0)) wake();
  }
}
