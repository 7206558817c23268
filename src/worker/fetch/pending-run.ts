/**
 * Consecutive blocks that are to be fetched by one request; a single block is a run of one. A run shrinks when its
 * source cannot deliver all of it: the blocks that it sheds are deferred until the block before them has arrived.
 */

import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fill } from "../fill/fill.ts";
import type { OutsideFile } from "./cross-region-sources.ts";

/** The parts of a fill and its resources that plans use. The fleet simulator has its own implementations. */
export type PlannedFill = Pick<
  Fill,
  "block" | "length" | "phase" | "filledBytes" | "awaitsResources" | "readsOrigin" | "priority" | "waits"
> &
  Partial<Pick<Fill, "encodedBytes" | "isOvertaken">> & {
    readonly file: OutsideFile & Pick<CachedFile, "descriptor" | "has" | "isGone" | "goneError">;
  };

export type RunBlock<F extends PlannedFill = PlannedFill> = {
  readonly fill: F;
  /** Other fills wait for a slot that this one holds. */
  readonly isBlockingOthers: boolean;
  giveUp(): void;
};

export type RunListener<B> = {
  /** Called for each verified block, in order. `stored` resolves when it is present in the cache. */
  onBlock(block: B, stored: Promise<void>): void;
  /** These blocks have left the run, whose last block is now `previous`. */
  onDeferred(blocks: readonly B[], previous: B): void;
};

export class PendingRun<B extends RunBlock = RunBlock> {
  /** A neighbour that has just delivered nothing of these blocks, and is skipped once. */
  stalledPeer: WorkerId | undefined;
  readonly #blocks: B[];
  readonly #listener: RunListener<B>;
  /** One for each block that has arrived. */
  readonly #stored: Promise<void>[] = [];

  constructor(blocks: readonly B[], listener: RunListener<B>) {
    this.#blocks = [...blocks];
    this.#listener = listener;
  }

  get missing(): readonly B[] {
    return this.#blocks.slice(this.#stored.length);
  }

  get isComplete(): boolean {
    return this.#stored.length === this.#blocks.length;
  }

  /** The first missing block, or the last one. */
  get current(): B {
    return (this.#blocks[this.#stored.length] ?? this.#blocks.at(-1)) as B;
  }

  /** Including those that have arrived. */
  get fills(): readonly B["fill"][] {
    return this.#blocks.map(({ fill }) => fill);
  }

  get filledBytes(): number {
    return this.#blocks.reduce((sum, { fill }) => sum + fill.filledBytes, 0);
  }

  /** Marks whether the missing blocks come from outside the region. */
  setReadsOrigin(readsOrigin: boolean): void {
    for (const { fill } of this.missing) fill.readsOrigin = readsOrigin;
  }

  /** Keeps the current block and those that follow it while `belongs` holds, and defers the rest. */
  keepWhile(belongs: (block: BlockIndex) => boolean): void {
    const end = this.#blocks.findIndex(({ fill }, at) => at > this.#stored.length && !belongs(fill.block));
    if (end < 0) return;
    const deferred = this.#blocks.splice(end);
    for (const { fill } of deferred) fill.readsOrigin = false;
    this.#listener.onDeferred(deferred, this.#blocks.at(-1) as B);
  }

  keepCurrent(): void {
    this.keepWhile(() => false);
  }

  /**
   * Releases slot and buffer before a wait, or workers that wait for each other's blocks could deadlock. Received bytes
   * stay unless another fill needs the resources: they may be all that is left of the block.
   */
  yieldResources(): void {
    const { current } = this;
    if (current.isBlockingOthers || current.fill.filledBytes === 0) current.giveUp();
  }

  /** The current block is verified. */
  arrived(stored: Promise<void>): void {
    const { current } = this;
    this.#stored.push(stored);
    this.#listener.onBlock(current, stored);
  }

  /** Resolves when the blocks that have arrived are present in the cache. */
  stored(): Promise<unknown> {
    return Promise.all(this.#stored);
  }
}
