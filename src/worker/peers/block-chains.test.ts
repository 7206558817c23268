import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import { BlockChains, type Requester, sentOn, upstreamOf } from "./block-chains.ts";

const file = "7-1" as FileVersionId;
const block = 3 as BlockIndex;
const worker = (index: number): WorkerId => `w${index}` as WorkerId;
const requester = (index: number, isSlow = false): Requester => ({ worker: worker(index), isSlow });

test("the first requester gets a block from its owner, and each other from the previous requester", () => {
  const chains = new BlockChains(() => 0);
  const froms = [1, 2, 3, 4].map((index) => chains.join(file, block, requester(index), true).from);
  assert.deepEqual(froms, [undefined, "w1", "w2", "w3"]);
  assert.equal(chains.join(file, 4 as BlockIndex, requester(2), true).from, undefined, "another block");
});

test("in chains of a thousand workers none sends more than two copies, and none is far from the owner", () => {
  const chains = new BlockChains(() => 0);
  const copies = new Map<string, number>();
  const depths = new Map<string, number>([["owner", 0]]);
  for (let index = 1; index <= 1000; index++) {
    const from = chains.join(file, block, requester(index), true).from ?? "owner";
    copies.set(from, (copies.get(from) ?? 0) + 1);
    depths.set(worker(index), (depths.get(from) ?? assert.fail(`${from} does not get it`)) + 1);
  }
  assert.equal(Math.max(...copies.values()), 2);
  assert.equal(Math.max(...depths.values()), 16);
});

test("a repeated request is served by the owner; the chain resets when no transfer is left", () => {
  const chains = new BlockChains(() => 0);
  const first = chains.join(file, block, requester(1), true);
  chains.join(file, block, requester(2), true);
  const again = chains.join(file, block, requester(1), true);
  assert.equal(again.from, undefined);
  first.end();
  first.end();
  assert.equal(chains.join(file, block, requester(3), true).from, "w2");
  again.end();
  assert.equal(chains.join(file, block, requester(4), true).from, undefined);
});

test("a slow owner hands the fetch to the first requester, and redirects the others to it even when it has the block", () => {
  let nowMs = 0;
  const chains = new BlockChains(() => nowMs);
  const join = (index: number, gives: boolean): WorkerId | undefined =>
    chains.join(file, block, requester(index), gives).from;
  assert.deepEqual([join(1, false), join(2, false), join(3, true)], ["w1", "w1", "w2"]);
  assert.equal(join(3, false), "w1", "who gave it to w3 failed");
  assert.equal(join(3, false), "w3", "and so did w1");
  assert.equal(chains.fetchedBy(file, block), "w3");
  assert.equal(join(4, false), "w3");
  assert.equal(join(4, true), undefined, "it is here");
  nowMs += 61_000;
  assert.equal(join(5, true), undefined, "all that is forgotten");
});

test("a requester that has all arrived bytes of a slow owner's block fetches the rest", () => {
  const chains = new BlockChains(() => 0);
  const first = chains.join(file, block, requester(1), true);
  assert.equal(first.from, undefined);
  assert.equal(chains.join(file, block, requester(2), false).from, "w1");
  assert.equal(chains.join(file, block, requester(1), false).from, "w1", "himself");
  first.end();
  assert.equal(chains.join(file, block, requester(3), false).from, "w2");
});

test("slow requesters form their own chain, and fetch nothing for others", () => {
  const chains = new BlockChains(() => 0);
  const join = (index: number, isSlow: boolean): WorkerId | undefined =>
    chains.join(file, block, requester(index, isSlow), false).from;
  assert.deepEqual([join(1, true), join(2, false), join(3, true), join(4, false)], [undefined, "w2", "w1", "w2"]);
});

test("a redirect names the worker to ask", () => {
  assert.equal(upstreamOf(sentOn(file, block, worker(1))), "w1");
});
