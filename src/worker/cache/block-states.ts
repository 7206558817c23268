/** Tracks the present and verified blocks of a cached file, and whether it is complete or suspect; no I/O. */

import { BlockBitmap } from "../../base/blocks.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import { VerifiedBlocks, type VerifiedBlocksLimits } from "./verified-blocks.ts";

export class BlockStates {
  /** Written and servable; a superset of the durable ones. */
  readonly present: BlockBitmap;
  readonly verified: VerifiedBlocks;
  /** Every block is present and recorded (durable-marks.ts). */
  isComplete: boolean;
  /** Other programs may have links to the complete file, and may write to it while a block is repaired. */
  wasComplete: boolean;
  /** There is reason to doubt the data file, and not every block has been verified since. */
  isSuspect = false;
  /** The file had matched its digest or been exported when it lost a block, so only the same bytes may replace that. */
  knowsChecksums = false;
  readonly #drops = new Map<BlockIndex, number>();

  constructor(durable: BlockBitmap, isComplete: boolean, clock: Clock, limits: VerifiedBlocksLimits) {
    this.present = BlockBitmap.fromBytes(durable.toBytes(), durable.length);
    this.verified = new VerifiedBlocks(durable.length, clock, limits);
    this.isComplete = isComplete;
    this.wasComplete = isComplete;
  }

  isVerified(block: BlockIndex, sinceMs?: number): boolean {
    // During a repair, the worker's own writes hide those of other programs that have links to the file.
    return (this.isComplete || !this.wasComplete) && this.verified.has(block, sinceMs);
  }

  isFullyVerified(sinceMs?: number): boolean {
    return this.isComplete && this.verified.hasAll(sinceMs);
  }

  /** How often the block was dropped. If that changes during a read, the bytes that were read are outdated. */
  dropCount(block: BlockIndex): number {
    return this.#drops.get(block) ?? 0;
  }

  /** The block's verified bytes have been written. */
  add(block: BlockIndex): void {
    this.verified.add(block);
    this.present.add(block);
  }

  /** False if the block was not present. */
  drop(block: BlockIndex): boolean {
    if (!this.present.delete(block)) return false;
    this.#drops.set(block, this.dropCount(block) + 1);
    this.verified.delete(block);
    this.isComplete = false;
    return true;
  }

  /** A read that began in `epoch` has found the block intact. Returns whether that ends the suspicion of the file. */
  noteVerified(block: BlockIndex, epoch: number): boolean {
    this.verified.add(block, epoch);
    if (!this.isSuspect || !this.isFullyVerified()) return false;
    this.isSuspect = false;
    return true;
  }

  noteComplete(): void {
    this.isComplete = true;
    this.wasComplete = true;
    if (this.verified.hasAll()) this.isSuspect = false;
  }
}
