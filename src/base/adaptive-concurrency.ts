/**
 * How much of something to do at once, found by trying; pure. Twice as much is tried, and kept if things come noticeably faster by it: so a store that
 * gives little on each connection is asked on many, and one that fills the line is not.
 */

/** Twice as many at once are worth it if so much more comes. */
const gain = 1.2;
/** What began together ends together: the time of so many rounds is taken, and of no less than that. */
const roundsTimed = 2;
const timedMsMin = 250;
/** With less than so many rounds left it does not pay to try. */
const roundsLeftMin = 4;
/** Rounds until it is tried again, twice as many each time. */
const restRounds = 16;

export class AdaptiveConcurrency {
  #least: number;
  #most: number;
  #atOnce: number;
  /** While more are tried than before: how many those were, and how much came by them in a millisecond. */
  #before: { readonly atOnce: number; readonly rate: number } | undefined;
  /** The time is taken from here on, and began then; undefined: what was begun before the last change is on its way still. */
  #from = 0;
  #fromMs: number | undefined;
  #restUntil = 0;
  #rests = 0;

  constructor(least: number, most: number) {
    this.#least = least;
    this.#most = most;
    this.#atOnce = least;
  }

  get atOnce(): number {
    return this.#atOnce;
  }

  get hasClimbed(): boolean {
    return this.#atOnce > this.#least;
  }

  /** From now on it may be so much. */
  setBounds(least: number, most: number): void {
    if (!this.hasClimbed) this.#atOnce = least;
    this.#least = least;
    this.#most = Math.max(least, most);
    if (this.#atOnce > this.#most) this.#begin(this.#most, this.#from);
  }

  /** `got`: how many have come, with fractions, counted from the beginning; `left`: how many have not been begun. */
  look(got: number, left: number, nowMs: number): void {
    // Nothing is timed before the first ones come: what the beginning takes has nothing to do with how many they are.
    if (got === 0 || got < this.#from) return;
    if (this.#fromMs === undefined) {
      this.#from = got;
      this.#fromMs = nowMs;
    } else if (got - this.#from >= roundsTimed * this.#atOnce && nowMs - this.#fromMs >= timedMsMin) {
      this.#judge((got - this.#from) / (nowMs - this.#fromMs), got, left);
    }
  }

  #judge(rate: number, got: number, left: number): void {
    const before = this.#before;
    this.#before = undefined;
    const next = Math.min(2 * this.#atOnce, this.#most);
    if (before !== undefined && rate < gain * before.rate) {
      this.#restUntil = got + restRounds * 2 ** this.#rests++ * this.#atOnce;
      this.#begin(before.atOnce, got);
    } else if (next >= gain * this.#atOnce && left >= roundsLeftMin * next && got >= this.#restUntil) {
      this.#before = { atOnce: this.#atOnce, rate };
      this.#begin(next, got + next);
    } else {
      this.#begin(this.#atOnce, got);
    }
  }

  #begin(atOnce: number, from: number): void {
    this.#atOnce = atOnce;
    this.#from = from;
    this.#fromMs = undefined;
  }
}
