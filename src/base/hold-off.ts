/** Lengthens a wait each time that it ends in an action, so that an action which does not help becomes rare. */

const doublingsMax = 5;
/** The wait returns to its base after this long without an action. */
const forgetMs = 600_000;

export class HoldOff {
  #doublings = 0;
  #actedAtMs = Number.NEGATIVE_INFINITY;

  /** The multiple of the base wait that applies now. */
  factor(nowMs: number): number {
    return nowMs - this.#actedAtMs < forgetMs ? 2 ** this.#doublings : 1;
  }

  acted(nowMs: number): void {
    this.#doublings = Math.min(doublingsMax, Math.log2(this.factor(nowMs)) + 1);
    this.#actedAtMs = nowMs;
  }
}
