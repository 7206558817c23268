/**
 * Makes the written blocks of a cached file durable in batches. A mark syncs the data once, and then writes one index
 * record for all blocks that were written before the sync.
 */

import type { BlockIndex } from "../../base/ids.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { checksumOf, type IndexRecord, type IndexState } from "./block-index.ts";
import type { BlockStates } from "./block-states.ts";

export type DurableMarksLimits = {
  /** Number of written blocks that triggers a mark (a sync and an index record). */
  readonly markBlocks: number;
  /** Longest time that a written block waits for its mark. */
  readonly markDelayMs: number;
};

type DurableMarksDependencies = {
  readonly clock: Clock;
  readonly limits: DurableMarksLimits;
  readonly state: IndexState;
  readonly blocks: BlockStates;
  readonly isGone: () => boolean;
  readonly syncData: () => Promise<void>;
  /** Runs `prepare` after earlier changes of the index, and appends its records. */
  readonly changeIndex: (prepare: () => Promise<readonly IndexRecord[]>) => Promise<void>;
  /** Runs after each successful mark, as part of it. */
  readonly onMarked: () => Promise<void>;
};

/** A failed mark is tried again after this many times `markDelayMs`. */
const retryDelayFactor = 10;

export class DurableMarks {
  readonly #deps: DurableMarksDependencies;
  #unmarked: BlockIndex[] = [];
  #timer: Timer | undefined;

  constructor(dependencies: DurableMarksDependencies) {
    this.#deps = dependencies;
  }

  /** The block has been written and is present. */
  add(block: BlockIndex): void {
    const { blocks, clock, limits } = this.#deps;
    this.#unmarked.push(block);
    if (blocks.present.isFull || this.#unmarked.length >= limits.markBlocks) this.#markSoon();
    else this.#timer ??= clock.timer(limits.markDelayMs, () => this.#markSoon());
  }

  isPending(block: BlockIndex): boolean {
    return this.#unmarked.includes(block);
  }

  /** Stops the timer. Pending blocks stay so until the next mark. */
  stop(): void {
    this.#timer?.clear();
    this.#timer = undefined;
  }

  async mark(): Promise<void> {
    const { clock, limits, isGone, changeIndex, onMarked } = this.#deps;
    this.stop();
    let batch: BlockIndex[] = [];
    try {
      await changeIndex(() => {
        batch = this.#unmarked.splice(0);
        return this.#sync(batch);
      });
    } catch (error) {
      // A full disk may have space later, so the blocks stay queued.
      this.#unmarked = [...batch, ...this.#unmarked];
      if (!isGone()) this.#timer ??= clock.timer(limits.markDelayMs * retryDelayFactor, () => this.#markSoon());
      throw error;
    }
    await onMarked();
  }

  #markSoon(): void {
    this.mark().catch(() => {});
  }

  async #sync(batch: readonly BlockIndex[]): Promise<readonly IndexRecord[]> {
    const { state, blocks: states, syncData } = this.#deps;
    if (batch.length === 0) return [];
    await syncData();
    const blocks = batch.filter((block) => states.present.has(block));
    for (const block of blocks) state.durable.add(block);
    const checksums = new Uint8Array(blocks.length * 8);
    blocks.forEach((block, i) => checksums.set(checksumOf(state, block), i * 8));
    const records: IndexRecord[] = [{ kind: "blocks", blocks, checksums }];
    if (state.durable.isFull) records.push({ kind: "complete" });
    return records;
  }
}
