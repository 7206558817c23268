import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { PassThroughBlocks, passThroughLimits } from "./pass-through-blocks.ts";

const limits = { ...passThroughLimits, passThroughBlocksMax: 8 };

/** Readers on a virtual clock. A block is fetched whenever its slot is new. */
class Readers {
  readonly clock = new ManualClock();
  readonly unused: string[] = [];
  readonly blocks = new PassThroughBlocks<string>(this.clock, limits, (file) => this.unused.push(file));
  fetches = 0;
  readonly #inMemory = new Set<string>();

  /** Takes `blockMs` for each block, in pieces of at most a second. */
  async read(file: string, first: number, endBlock: number, blockMs: number, endsMidBlock = false): Promise<void> {
    const cursor = this.blocks.begin({ file, block: first as BlockIndex, endBlock, endsMidBlock });
    for (let block = first as BlockIndex; block < endBlock; block++) {
      for (let leftMs = blockMs; leftMs > 0; leftMs -= 1000) {
        await this.blocks.reach(cursor, block);
        this.#fetch(file, block);
        for (let next = (block + 1) as BlockIndex; next < endBlock && this.blocks.tryAhead(cursor, next); next++) {
          this.#fetch(file, next);
        }
        await this.clock.sleep(Math.min(leftMs, 1000));
      }
    }
    this.blocks.end(cursor);
  }

  /** Takes one slot and never moves. */
  stall(file: string): void {
    void this.blocks.reach(
      this.blocks.begin({ file, block: 0 as BlockIndex, endBlock: 9, endsMidBlock: false }),
      0 as BlockIndex,
    );
  }

  /** Returns the virtual time that the reads took. */
  async finish(reads: readonly Promise<void>[]): Promise<number> {
    const beganMs = this.clock.monotonicMs();
    let endedMs: number | undefined;
    void Promise.all(reads).then(() => (endedMs = this.clock.monotonicMs()));
    for (let step = 0; step < 600; step++) {
      await this.clock.advance(1000);
      if (endedMs !== undefined) return endedMs - beganMs;
    }
    return assert.fail("the reads do not end");
  }

  #fetch(file: string, block: BlockIndex): void {
    const key = `${file}/${block}`;
    if (this.#inMemory.has(key)) return;
    this.fetches++;
    if (this.blocks.retain(file, block, () => this.#inMemory.delete(key))) this.#inMemory.add(key);
    assert.ok(this.#inMemory.size <= limits.passThroughBlocksMax);
  }
}

test("many more readers than slots take turns, and each block is fetched once", async () => {
  const readers = new Readers();
  await readers.finish(Array.from({ length: 50 }, (_, n) => readers.read(`f${n}`, 0, 10, 20 + n)));
  assert.equal(readers.fetches, 500);
});

test("readers of one file at different speeds share each block of a file much larger than the memory", async () => {
  const readers = new Readers();
  await readers.finish([5, 20, 100].map((blockMs) => readers.read("f", 0, 100, blockMs)));
  assert.equal(readers.fetches, 100);
});

test("a very slow reader is left behind, and does not hold up a fast one", async () => {
  const readers = new Readers();
  void readers.read("f", 0, 100, 4000);
  assert.ok((await readers.finish([readers.read("f", 0, 100, 5)])) < 3000);
});

test("a block that small ranges are reading survives a fast stream between their requests", async () => {
  const readers = new Readers();
  const ranges = async (): Promise<void> => {
    for (let n = 0; n < 10; n++) await readers.read("small", 0, 1, 1, true).then(() => readers.clock.sleep(1000));
  };
  await readers.finish([ranges(), readers.read("fast", 0, 200, 50)]);
  assert.equal(readers.fetches, 201);
});

test("stalled readers lose their slots to a waiting one", async () => {
  const readers = new Readers();
  for (let n = 0; n < limits.passThroughBlocksMax; n++) readers.stall(`stalled${n}`);
  assert.ok((await readers.finish([readers.read("f", 0, 20, 5)])) < 2 * limits.passThroughStallMs);
});

test("very slow readers cannot keep all slots forever", async () => {
  const readers = new Readers();
  for (let n = 0; n < limits.passThroughBlocksMax; n++) void readers.read(`slow${n}`, 0, 1, 1e6);
  assert.ok((await readers.finish([readers.read("f", 0, 1, 5)])) < 2 * limits.passThroughWaitMsMax);
});

test("blocks without readers expire, and leave no timer", async () => {
  const readers = new Readers();
  await readers.finish([readers.read("f", 0, 3, 5)]);
  assert.deepEqual([readers.blocks.takenCount, readers.unused], [3, []]);
  await readers.clock.advance(2 * limits.passThroughRetainMs);
  assert.deepEqual([readers.blocks.takenCount, readers.unused, readers.clock.pendingCount], [0, ["f"], 0]);
});
