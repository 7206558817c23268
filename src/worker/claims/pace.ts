/**
 * How many blocks of a load are claimed at once; pure. What arrives goes to all workers at the same time, so few claims fill their links if the origin fills
 * them, and more would only take up room. But an object store takes its time to begin, and gives each connection a fraction of a link: then the
 * workers get more by more claims (`base/adaptive-concurrency.ts`). What counts is how fast the worker in the middle gets on.
 *
 * A claim is a run of blocks that follow each other, and come one after the other: to decide costs processor time each time. A run is as long as takes
 * a fixed time, so where a block takes long it is one block.
 */

import { AdaptiveConcurrency } from "../../base/adaptive-concurrency.ts";
import { ClaimLead } from "./lead.ts";
import type { Participant } from "./participant.ts";

export type PaceLimits = {
  /** Claims at once, to begin with; and in a long ring, whose blocks are at more workers at a time. */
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
/** Claims are not even among the workers: each may have so much more than its share. */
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

  /** Blocks of the next claim. `left`: blocks that nobody has claimed; the last ones are for many workers. */
  runBlocks(left: number): number {
    return Math.max(1, Math.min(this.#runBlocks, Math.floor(left / this.#climb.atOnce)));
  }

  /** `held`: blocks that somebody of the load holds; `left`: that nobody has claimed. */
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

  /** Whether one more run of so many blocks may be begun. `begun`: blocks that somebody holds or has claimed. */
  mayBegin(begun: number, runBlocks: number): boolean {
    return !this.#lead.isFar(begun, this.claimsMax(runBlocks));
  }
}
