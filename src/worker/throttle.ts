/**
 * Decides how many bytes a flow may move while other work goes before it on the same link. Pure.
 *
 * The flow gets a share of what that work moves, or what that work leaves of its own free rate. A part of that rate stays
 * unused, for a start to grow into. Nothing says whether the two meet at one bottleneck, so the limit is raised as a
 * trial, and returns if the work ahead becomes slower.
 */

export const throttleLimits = {
  /** Interval between steps while a flow is limited. */
  stepMs: 50,
  /** The free rate is measured over this long. */
  measureMs: 400,
  /** The work ahead has the link to itself for this long, before its rate counts as its need. */
  graceMs: 600,
  /** After a gap of this length, the work ahead gets that time again. A trial lifts the limit within this time. */
  gapMs: 2000,
  /** The result of a trial holds for at most this long. */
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
  /** Set if the flow has only just begun: the rate that the work had without it. */
  readonly rateBefore: number | undefined;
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
  #trial: LimitTrial | undefined;
  /** Bytes that it may still move; undefined without a limit. */
  #credit: number | undefined;

  /** Takes the bytes that the flow moved in the last step. Returns those that it may move in the next; may be infinite. */
  step(bytes: number, elapsedMs: number, ahead: Ahead | undefined): number {
    const { graceMs, gapMs, usedShare, needFactor, needHalvesMs, negligibleShare, smoothingMs } = throttleLimits;
    if (this.#credit === undefined) this.#measure(bytes, elapsedMs);
    this.#aheadRate = smoothed(this.#aheadRate, ahead?.bytes ?? 0, elapsedMs);
    this.#neededRate = Math.max(this.#aheadRate, this.#neededRate * 2 ** (-elapsedMs / needHalvesMs));
    if (ahead === undefined) {
      this.#aloneMs += elapsedMs;
      if (this.#aloneMs >= gapMs) [this.#behindMs, this.#trial] = [0, undefined];
      return this.#release();
    }
    if (this.#aloneMs === 0) this.#behindMs += elapsedMs;
    this.#aloneMs = 0;
    this.#trial ??= new LimitTrial(ahead.rateBefore);
    const freeRate = this.#freeRate;
    if (freeRate === undefined) return this.#release();
    const isProven = this.#behindMs >= graceMs;
    if (isProven && this.#neededRate <= negligibleShare * freeRate) return this.#release();
    const lifted = this.#trial.step(ahead.bytes, elapsedMs);
    if (lifted >= 1) return this.#release();
    const spareRate = isProven ? usedShare * freeRate - needFactor * this.#neededRate : 0;
    const rate = Math.max(ahead.share * this.#aheadRate, spareRate) + lifted * freeRate;
    const savedMax = rate * smoothingMs;
    this.#credit = this.#credit === undefined ? 0 : Math.min(savedMax, this.#credit + rate * elapsedMs - bytes);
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
  }
}

/**
 * Finds out whether a limit makes the work ahead faster. The limit rises gradually, because a flow that is released at
 * once takes the whole link until the loss is noticed, and other workers' rates arrive late.
 */
class LimitTrial {
  /** Negative before the trial. */
  #trialMs: number;
  #sample = { bytes: 0, ms: 0 };
  /** The rate of the work ahead before the trial. */
  #rate: number;
  /** The time that it has lost since, beyond a tolerance. Unlike one sample, a sum tells a small loss from noise. */
  #lostMs = 0;

  /** A flow that begins later is its own trial. Other trials wait, because one can cost a short start a third of its time. */
  constructor(rateBefore = 0) {
    this.#rate = rateBefore;
    this.#trialMs = rateBefore > 0 ? throttleLimits.gapMs : -throttleLimits.remeasureMs / 4;
  }

  /** Takes the bytes that the work ahead moved. Returns the part of its free rate that the flow gets beyond its limit. */
  step(bytes: number, elapsedMs: number): number {
    const { usedShare, measureMs, gapMs, remeasureMs, smoothingMs } = throttleLimits;
    this.#trialMs += elapsedMs;
    const isCompared = this.#trialMs > 0 && this.#rate > 0;
    this.#lostMs = isCompared ? Math.max(0, this.#lostMs + Math.sqrt(usedShare) * elapsedMs - bytes / this.#rate) : 0;
    // A loss long after the trial may have another cause, so it only begins the next trial.
    if (this.#lostMs > smoothingMs && this.#trialMs <= 2 * gapMs) this.#trialMs = -remeasureMs;
    else if (this.#lostMs > smoothingMs || this.#trialMs >= remeasureMs) this.#trialMs = -2 * measureMs;
    this.#measure(bytes, elapsedMs);
    return Math.max(0, this.#trialMs / gapMs);
  }

  #measure(bytes: number, elapsedMs: number): void {
    const { usedShare, measureMs } = throttleLimits;
    this.#sample.bytes += bytes;
    this.#sample.ms += elapsedMs;
    if (this.#sample.ms < measureMs) return;
    const rate = this.#sample.bytes / this.#sample.ms;
    this.#sample = { bytes: 0, ms: 0 };
    // Work that has become faster may become faster still.
    if (usedShare * rate > this.#rate) this.#trialMs = Math.min(this.#trialMs, -2 * measureMs);
    if (this.#trialMs <= 0) this.#rate = rate;
  }
}
