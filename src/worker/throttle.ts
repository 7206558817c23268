/**
 * Decides how many bytes a flow may move while other work goes before it on the same link. Pure.
 *
 * The flow gets a share of what that work moves. Nothing says whether the two meet at one bottleneck, so it also gets
 * what that work leaves of its own free rate: a slow or hanging start costs a fast prefetch little. A part of that rate
 * stays unused, for the start to grow into.
 */

export const throttleLimits = {
  /** Interval between steps while a flow is limited. */
  stepMs: 50,
  /** The free rate is measured over this long. */
  measureMs: 400,
  /** The work ahead has the link to itself for this long, before its rate counts as its need. */
  graceMs: 600,
  /** After a gap of this length, the work ahead gets that time again. */
  gapMs: 2000,
  /** After this much time under a limit, the flow runs free to measure its rate again. */
  remeasureMs: 20_000,
  /** The flow may use this part of its free rate, less this multiple of what the work ahead needs. */
  usedShare: 0.8,
  needFactor: 1.5,
  /** That need is its highest recent rate, because a flow that filled each dip would keep it from recovering. */
  needHalvesMs: 3000,
  /** Work ahead that moves less than this part of the free rate limits nothing. */
  negligibleShare: 0.01,
  /** Time constant of smoothed rates, and for how long unused bytes are saved. */
  smoothingMs: 200,
} as const;

/** The work that goes first, in one step. */
export type Ahead = {
  readonly bytes: number;
  /** The flow may move this many bytes for each of those. */
  readonly share: number;
};

/** A rate in bytes per millisecond, after a step. */
export function smoothed(rate: number, bytes: number, elapsedMs: number): number {
  if (elapsedMs <= 0) return rate;
  return rate + (bytes / elapsedMs - rate) * (1 - Math.exp(-elapsedMs / throttleLimits.smoothingMs));
}

export class Throttle {
  /** Bytes per millisecond without a limit; undefined until measured. */
  #freeRate: number | undefined;
  /** The measurement in progress. The first one after a limit only empties the sockets. */
  #sample = { bytes: 0, ms: 0, isDraining: false };
  #aheadRate = 0;
  #neededRate = 0;
  /** For how long there has been work ahead, and none. */
  #behindMs = 0;
  #aloneMs = 0;
  /** Time under a limit since the last measurement. */
  #limitedMs = 0;
  /** Bytes that it may still move; undefined without a limit. */
  #credit: number | undefined;
  #isBinding = false;

  /** The flow uses what it may, so it would be faster without the limit. */
  get isBinding(): boolean {
    return this.#credit !== undefined && this.#isBinding;
  }

  /** Takes the bytes that the flow moved in the last step. Returns those that it may move in the next; may be infinite. */
  step(bytes: number, elapsedMs: number, ahead: Ahead | undefined): number {
    const { graceMs, gapMs, remeasureMs, usedShare, needFactor, needHalvesMs, negligibleShare, smoothingMs } =
      throttleLimits;
    if (this.#credit === undefined) this.#measure(bytes, elapsedMs);
    else this.#limitedMs += elapsedMs;
    this.#aheadRate = smoothed(this.#aheadRate, ahead?.bytes ?? 0, elapsedMs);
    this.#neededRate = Math.max(this.#aheadRate, this.#neededRate * 2 ** (-elapsedMs / needHalvesMs));
    if (ahead === undefined) {
      this.#aloneMs += elapsedMs;
      if (this.#aloneMs >= gapMs) this.#behindMs = 0;
      return this.#release();
    }
    if (this.#aloneMs === 0) this.#behindMs += elapsedMs;
    this.#aloneMs = 0;
    const freeRate = this.#freeRate;
    if (freeRate === undefined || this.#limitedMs >= remeasureMs) return this.#release();
    const isProven = this.#behindMs >= graceMs;
    if (isProven && this.#neededRate <= negligibleShare * freeRate) return this.#release();
    const spareRate = isProven ? usedShare * freeRate - needFactor * this.#neededRate : 0;
    const rate = Math.max(ahead.share * this.#aheadRate, spareRate);
    const savedMax = rate * smoothingMs;
    this.#credit = this.#credit === undefined ? 0 : Math.min(savedMax, this.#credit + rate * elapsedMs - bytes);
    this.#isBinding = this.#credit < savedMax;
    this.#sample = { bytes: 0, ms: 0, isDraining: true };
    return Math.max(0, this.#credit);
  }

  #release(): number {
    this.#credit = undefined;
    return Number.POSITIVE_INFINITY;
  }

  #measure(bytes: number, elapsedMs: number): void {
    const sample = this.#sample;
    sample.bytes += bytes;
    sample.ms += elapsedMs;
    if (sample.ms < throttleLimits.measureMs) return;
    this.#sample = { bytes: 0, ms: 0, isDraining: false };
    if (sample.isDraining || sample.bytes === 0) return;
    // One slow sample, such as between two files, lowers it only a little.
    this.#freeRate = Math.max(sample.bytes / sample.ms, 0.7 * (this.#freeRate ?? 0));
    this.#limitedMs = 0;
  }
}
