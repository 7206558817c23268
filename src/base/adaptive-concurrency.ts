/**
 * Finds a good concurrency by hill climbing; pure. It doubles the concurrency and keeps the change if throughput rises
 * noticeably. A store that is slow per connection gets many connections; one that saturates the link does not.
 */

/** Minimum throughput gain that justifies doubling. */
const gain = 1.2;
/** Requests that start together end together, so a measurement spans several rounds and a minimum time. */
const roundsTimed = 2;
const timedMsMin = 250;
/** With fewer rounds left, a trial does not pay off. */
const roundsLeftMin = 4;
/** Rounds until the next trial; doubles after each failed one. */
const restRounds = 16;

export class AdaptiveConcurrency {
  #least: number;
  #most: number;
  #atOnce: number;
  /** During a trial: the previous concurrency and its throughput per millisecond. */
  #before: { readonly atOnce: number; readonly rate: number } | undefined;
  /** Count and time at the start of the measurement. The time is undefined while earlier requests are in flight. */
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

  setBounds(least: number, most: number): void {
    if (!this.hasClimbed) {
      // Throughput that was measured with far fewer requests is no baseline for a trial.
      if (least >= gain * this.#atOnce) this.#fromMs = undefined;
      this.#atOnce = least;
    }
    this.#least = least;
    this.#most = Math.max(least, most);
    if (this.#atOnce > this.#most) this.#begin(this.#most, this.#from);
  }

  /** Continues from a concurrency that was found elsewhere. `got`: as for `look`. */
  set(atOnce: number, received: number): void {
    this.#before = undefined;
    this.#most = Math.max(this.#most, atOnce);
    this.#begin(atOnce, received);
  }

  /** `got`: items received so far, including fractions. `left`: items not started yet. */
  sample(received: number, left: number, nowMs: number): void {
    // Timing starts with the first item, because startup latency does not depend on concurrency.
    if (received === 0 || received < this.#from) return;
    if (this.#fromMs === undefined) {
      this.#from = received;
      this.#fromMs = nowMs;
    } else if (received - this.#from >= roundsTimed * this.#atOnce && nowMs - this.#fromMs >= timedMsMin) {
      this.#evaluate((received - this.#from) / (nowMs - this.#fromMs), received, left);
    }
  }

  #evaluate(rate: number, received: number, left: number): void {
    const before = this.#before;
    this.#before = undefined;
    const next = Math.min(2 * this.#atOnce, this.#most);
    if (before !== undefined && rate < gain * before.rate) {
      this.#restUntil = received + restRounds * 2 ** this.#rests++ * this.#atOnce;
      this.#begin(before.atOnce, received);
    } else if (next >= gain * this.#atOnce && left >= roundsLeftMin * next && received >= this.#restUntil) {
      this.#before = { atOnce: this.#atOnce, rate };
      this.#begin(next, received + next);
    } else {
      this.#begin(this.#atOnce, received);
    }
  }

  #begin(atOnce: number, from: number): void {
    this.#atOnce = atOnce;
    this.#from = from;
    this.#fromMs = undefined;
  }
}
