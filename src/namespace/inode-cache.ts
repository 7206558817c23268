/** Bounded cache of inode objects by id, with CLOCK eviction. Dirty inodes stay until they are flushed. */

import type { Inode } from "./inode.ts";

/** Several small maps, because growing one large map blocks the thread while it rehashes. */
const shardCount = 16;
/** Keeps one `trim` short. */
const trimStepsMax = 2000;

export class InodeCache {
  readonly #max: number;
  readonly #shards: Map<number, Inode>[] = [];
  #count = 0;
  #handShard = 0;
  #hand: IterableIterator<Inode> | undefined = undefined;

  constructor(max: number) {
    this.#max = max;
    for (let i = 0; i < shardCount; i++) this.#shards.push(new Map());
  }

  get count(): number {
    return this.#count;
  }

  get(id: number): Inode | undefined {
    const inode = (this.#shards[id % shardCount] as Map<number, Inode>).get(id);
    if (inode !== undefined) inode.referenced = true;
    return inode;
  }

  add(inode: Inode): void {
    (this.#shards[inode.id % shardCount] as Map<number, Inode>).set(inode.id, inode);
    this.#count++;
  }

  forget(inode: Inode): void {
    inode.live = false;
    if ((this.#shards[inode.id % shardCount] as Map<number, Inode>).delete(inode.id)) this.#count--;
  }

  /**
   * Evicts clean objects above the limit; recently used ones get a second chance. Call only between operations, when no
   * caller holds an inode.
   */
  trim(): void {
    if (this.#count <= this.#max) return;
    let steps = Math.min(trimStepsMax, (this.#count - this.#max) * 2);
    for (; steps > 0 && this.#count > this.#max; steps--) {
      this.#hand ??= (this.#shards[this.#handShard] as Map<number, Inode>).values();
      const { value: inode, done } = this.#hand.next() as IteratorResult<Inode, undefined>;
      if (done === true || inode === undefined) {
        this.#hand = undefined;
        this.#handShard = (this.#handShard + 1) % shardCount;
      } else if (inode.referenced) {
        inode.referenced = false;
      } else if (isIdle(inode)) {
        this.forget(inode);
      }
    }
  }
}

/** Whether the store has the inode's current state, so that its object may be evicted. */
export function isIdle(inode: Inode): boolean {
  return (
    !inode.dirty &&
    inode.frozen === 0 &&
    inode.names === undefined &&
    inode.frozenNames === undefined &&
    inode.freshLast === 0 &&
    inode.frozenFreshLast === 0 &&
    inode.id !== 1
  );
}
