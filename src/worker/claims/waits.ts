/**
 * Tracks reassigned blocks that a previous claimant may still be reading from the origin; pure. A wait ends when all of
 * those workers have confirmed that they are not, are gone, or have timed out.
 */

import type { WorkerId } from "../../base/ids.ts";

type Wait = {
  readonly readers: Set<WorkerId>;
  /** A worker that knows the claims up to this version knows that it has lost the block. */
  readonly claimsVersion: number;
  readonly untilMs: number;
};

export class ClaimWaits {
  readonly #waits = new Map<number, Wait>();

  has(block: number): boolean {
    return this.#waits.has(block);
  }

  blocks(): number[] {
    return [...this.#waits.keys()];
  }

  readers(block: number): readonly WorkerId[] {
    return [...(this.#waits.get(block)?.readers ?? [])];
  }

  add(block: number, readers: readonly WorkerId[], claimsVersion: number, untilMs: number): void {
    this.#waits.set(block, { readers: new Set(readers), claimsVersion, untilMs });
  }

  delete(block: number): void {
    this.#waits.delete(block);
  }

  /** A worker reported. Returns whether a wait is over. */
  noteReport(worker: WorkerId, knows: number, reading: ReadonlySet<number>): boolean {
    return this.#end((block, { readers, claimsVersion }) => {
      if (knows >= claimsVersion && !reading.has(block)) readers.delete(worker);
      return readers.size === 0;
    });
  }

  /** A worker is gone. */
  forget(worker: WorkerId): boolean {
    return this.#end((_, { readers }) => readers.delete(worker) && readers.size === 0);
  }

  expire(nowMs: number): boolean {
    return this.#end((_, { untilMs }) => nowMs >= untilMs);
  }

  #end(isOver: (block: number, wait: Wait) => boolean): boolean {
    let ended = false;
    for (const [block, wait] of this.#waits) {
      if (!isOver(block, wait)) continue;
      this.#waits.delete(block);
      ended = true;
    }
    return ended;
  }
}
