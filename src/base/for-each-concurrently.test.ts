import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { forEachConcurrently } from "./for-each-concurrently.ts";

test("every item gets its task, and no more than the limit run at once", async () => {
  const running = new Set<number>();
  const counts: number[] = [];
  await forEachConcurrently([1, 2, 3, 4, 5], 2, async (item) => {
    counts.push(running.add(item).size);
    await nextTurn();
    running.delete(item);
  });
  assert.deepEqual(counts, [1, 2, 2, 2, 2]);
});

test("after a failure no task starts, and the error waits for those that run", async () => {
  const ended: number[] = [];
  const all = forEachConcurrently([1, 2, 3], 2, async (item) => {
    if (item === 2) throw new Error("the second");
    await nextTurn();
    ended.push(item);
  });
  await assert.rejects(all, /the second/);
  assert.deepEqual(ended, [1]);
});
