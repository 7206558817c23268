/**
 * Sizes the claim window of a load; pure. Arriving blocks go to all workers at once, so with a fast origin a few claims
 * saturate their links and more would only use memory. An object store, however, has a high latency and a low
 * per-connection throughput, so the window grows while that speeds up the median worker
 * (`base/adaptive-concurrency.ts`).
 *
 * A claim is a run of consecutive blocks, because each decision costs CPU time. A run is sized to take a fixed time, so
 * on slow links it is one block.
 */

import { AdaptiveConcurrency } from "../../base/adaptive-concurrency.ts";
import { ClaimLead } from "./lead.ts";
import type { Participant } from "./participant.ts";

export type PaceLimits = {
  /** Initial number of concurrent claims, and that for a long ring, whose blocks are in flight at more workers. */
  readonly claimsMax: number;
  readonly claimsInLongRingMax: number;
  /** The same of one worker. */
  readonly claimsPerWorkerMax: number;
  /** What these may grow to: blocks that a worker reads from one under store at once. */
  readonly readsPerWorkerMax: number;
  /** A run takes about so long, and has so many blocks at most. */
  readonly runMs: number;
  readonly runBlocksMax: number;
};

/** Rings with more workers are long. */
const longRing = 32;
/** Claims are uneven: a worker may exceed its share by this factor. */
const unevenness = 1.25;

export class ClaimPace {
  readonly #limits: PaceLimits;
  readonly #lead = new ClaimLead();
  readonly #climb: AdaptiveConcurrency;
  #workers = 1;
  #runBlocks = 1;

  constructor(limits: PaceLimits) {
    this.#limits = limits;
    this.#climb = new AdaptiveConcurrency(limits.claimsMax, limits.claimsMax);
  }

  /** Blocks that may be claimed at once, if a claim has so many. */
  claimsMax(runBlocks: number): number {
    return this.#climb.atOnce * runBlocks;
  }

  /** The same of one worker. */
  claimsPerWorkerMax(runBlocks: number): number {
    const { claimsPerWorkerMax, readsPerWorkerMax } = this.#limits;
    if (!this.#climb.hasClimbed) return claimsPerWorkerMax * runBlocks;
    const share = Math.ceil((unevenness * this.#climb.atOnce) / this.#workers);
    return Math.max(claimsPerWorkerMax, Math.min(readsPerWorkerMax, share)) * runBlocks;
  }

  /** Blocks in the next claim. `left`: unclaimed blocks; the last ones are spread over many workers. */
  runBlocks(left: number): number {
    return Math.max(1, Math.min(this.#runBlocks, Math.floor(left / this.#climb.atOnce)));
  }

  /** `held`: blocks that any participant has. `left`: unclaimed blocks. */
  look(participants: Iterable<Participant>, held: number, left: number, nowMs: number): void {
    const feeding = [...participants].filter(({ done, apart, quiet }) => !done && !apart && !quiet);
    if (feeding.length === 0) return;
    const { claimsMax, claimsInLongRingMax, readsPerWorkerMax } = this.#limits;
    this.#workers = feeding.length;
    this.#climb.setBounds(
      this.#workers > longRing ? claimsInLongRingMax : claimsMax,
      this.#workers * readsPerWorkerMax,
    );
    this.#lead.look(feeding, held, nowMs);
    const { runMs, runBlocksMax } = this.#limits;
    this.#runBlocks = Math.min(runBlocksMax, Math.floor((runMs * this.#lead.middleRate) / this.#climb.atOnce));
    this.#climb.look(this.#lead.middle, left, nowMs);
  }

  /** Whether another run of this length may start. `begun`: blocks that any participant has or has claimed. */
  mayBegin(begun: number, runBlocks: number): boolean {
    return !this.#lead.isFar(begun, this.claimsMax(runBlocks));
  }
}
