/**
 * Limits how far a load's origin reads run ahead of its workers; pure. An origin that is faster than their links would
 * saturate them and leave no bandwidth for forwarding: each block would reach one worker early, and the last blocks
 * would then circulate while most links are idle. So no block starts while the median worker is far behind.
 */

import { noteProgress, type Participant, type Progress, timeBehind } from "./participant.ts";
import { ringsFor } from "./ring.ts";

/** On a fast network many blocks are briefly in flight; only a longer lag counts. */
const farMs = 500;
/** Allowance per hop: in a long row a block takes longer without any worker being slow. */
const hopMs = 10;

export class ClaimLead {
  readonly #fetched: Progress = { marks: [], progress: 0, progressMs: 0 };
  /** Blocks that the median worker has, with fractions. */
  #middle = 0;
  #behindMs = 0;
  #farMs = farMs;

  /** `feeding`: unfinished workers that keep up. `fetchedBlocks`: blocks that any participant has. */
  sample(feeding: readonly Participant[], fetchedBlocks: number, nowMs: number): void {
    const middle = feeding.toSorted((a, b) => a.progress - b.progress)[feeding.length >> 1];
    // Without such a worker, nothing would ever catch up.
    this.#middle = middle?.progress ?? Number.POSITIVE_INFINITY;
    if (middle === undefined) return;
    noteProgress(this.#fetched, fetchedBlocks, nowMs);
    this.#farMs = farMs + (hopMs * feeding.length) / ringsFor(feeding.length) / 2;
    this.#behindMs = timeBehind(this.#fetched, middle);
  }

  /** `begunBlocks`: blocks that any participant has or has claimed. */
  isFar(begunBlocks: number, blocksMax: number): boolean {
    return this.#behindMs > this.#farMs && begunBlocks - this.#middle >= blocksMax;
  }
}
