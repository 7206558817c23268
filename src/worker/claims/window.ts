/**
 * Sizes the claim window of one mount: how many runs may be claimed at once, and how long a run is; pure. It belongs to
 * a worker, not to a file's table, so it carries over from file to file. Each table applies the window of one
 * participant, its pacer, and the others copy that window so that they can take over.
 *
 * Arriving blocks go to all workers at once, so with a fast origin a few claims saturate the links. An object store has
 * a low throughput per connection, so the window also grows while that raises the worker's throughput. If the worker's
 * CPU or disk is the limit, more claims would only make the runs shorter and more costly. A run takes a fixed time, which
 * makes it one block on slow links. On fast links the claims are spread over several files, because Linux serializes the
 * buffered writes to one file.
 */

import { AdaptiveConcurrency } from "../../base/adaptive-concurrency.ts";
import { noteProgress, type Progress, recentRate } from "./participant.ts";
import type { WindowSize } from "./report.ts";

export type WindowLimits = {
  /** Initial number of concurrent claims, and that for a long ring, whose blocks are in flight at more workers. */
  readonly claimsMax: number;
  readonly claimsInLongRingMax: number;
  /** If the workers are slower than the origin, the window starts with a claim per worker, but at least this many. */
  readonly claimsMin: number;
  /** The window grows to at most this many claims per worker. */
  readonly readsPerWorkerMax: number;
  /** Target duration of a run. */
  readonly runMs: number;
  /** Blocks in the longest run. */
  readonly runBlocksMax: number;
  /** The window covers at least this much transfer time, because claims take a while to be reported and replaced. */
  readonly coveredMs: number;
  /** The window is spread over a file for each full run that arrives in `coveredMs`, up to this many. */
  readonly filesMax: number;
};

/** Rings with more workers are long. */
export const longRing = 32;
/** Period over which throughput is measured; at the start, the last interval. */
const rateMs = 200;

export class ClaimWindow {
  /** Blocks that this worker receives per millisecond; 0 until measured. */
  rate = 0;
  /** Follows `rate` up at once and down slowly, so that a short pause does not shrink the window. */
  #steadyRate = 0;
  #files = 1;
  #isOriginAhead = false;
  #wasOriginAhead = false;
  readonly #limits: WindowLimits;
  readonly #concurrency: AdaptiveConcurrency;
  readonly #received: Progress = { marks: [], progress: 0, progressMs: 0 };

  constructor(limits: WindowLimits) {
    this.#limits = limits;
    this.#concurrency = new AdaptiveConcurrency(limits.claimsMax, limits.claimsMax);
  }

  get size(): Required<WindowSize> {
    const { runMs, runBlocksMax } = this.#limits;
    const claims = this.#concurrency.atOnce;
    const blocks = runMs * this.#steadyRate;
    return { claims, run: Math.max(1, Math.min(runBlocksMax, Math.floor(blocks / claims))), files: this.#files };
  }

  /** Records the blocks, with fractions, that arrived in the last `elapsedMs`. Idle time between files is left out. */
  measure(blocks: number, elapsedMs: number): void {
    const received = this.#received;
    noteProgress(received, received.progress + blocks, received.progressMs + elapsedMs);
    this.rate = recentRate(received, rateMs) ?? recentRate(received, 1) ?? 0;
    this.#steadyRate = Math.max(this.rate, this.#steadyRate * 2 ** (-elapsedMs / this.#limits.runMs));
  }

  /**
   * On the pacer, after `measure`. `missing`: blocks of all queued files that have not arrived. `isOriginAhead`: its
   * origin reads get bytes faster than it takes them; undefined if it has none.
   */
  adjust(workers: number, missing: number, isOriginAhead = this.#isOriginAhead): void {
    const { claimsMax, claimsMin, claimsInLongRingMax, readsPerWorkerMax, runMs, runBlocksMax, coveredMs } =
      this.#limits;
    this.#isOriginAhead = isOriginAhead;
    this.#wasOriginAhead ||= isOriginAhead;
    const initial = workers > longRing ? claimsInLongRingMax : claimsMax;
    // If a few claims do not even make runs of half the length, they may be what limits the throughput.
    const fewSuffice = this.#wasOriginAhead && 2 * this.#steadyRate * runMs >= claimsMin * runBlocksMax;
    const least = fewSuffice ? Math.min(initial, Math.max(claimsMin, workers)) : initial;
    const most = workers * readsPerWorkerMax;
    const covering = Math.min(most, Math.ceil((this.#steadyRate * coveredMs) / runBlocksMax));
    this.#files = Math.max(1, Math.min(this.#limits.filesMax, covering));
    this.#concurrency.setBounds(Math.max(least, covering), most);
    // Claims that were added before the backlog showed are removed again, as far as they shorten the runs.
    const fullRuns = Math.max(least, Math.floor((this.#steadyRate * runMs) / runBlocksMax));
    if (isOriginAhead && this.#concurrency.atOnce > fullRuns) this.#concurrency.set(fullRuns, this.#received.progress);
    const worthTrying = isOriginAhead ? 0 : missing;
    this.#concurrency.sample(this.#received.progress, worthTrying, this.#received.progressMs);
  }

  /**
   * On the pacer, instead of `adjust`, while a worker's head start of this many claims decides the throughput. The window
   * continues from there, unless a block would then take longer than a run should.
   */
  continueFrom(claims: number): void {
    const { claimsMax, runMs } = this.#limits;
    const fitting = Math.min(claims, Math.floor(this.#steadyRate * runMs));
    this.#concurrency.set(Math.max(claimsMax, fitting), this.#received.progress);
  }

  /** On the other workers: copies the pacer's numbers of claims and files. */
  follow({ claims, files = 1 }: WindowSize): void {
    this.#files = files;
    this.#concurrency.set(claims, this.#received.progress);
  }
}
