import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { FillBuffers } from "./buffers.ts";
import { Fill } from "./fill.ts";

const bufferBytes = 4096;
const file = { id: "1-1", blockLength: () => bufferBytes } as unknown as CachedFile;

/** A block that is stored, and warm. */
async function warmFill(buffers: FillBuffers, block: number): Promise<Fill> {
  const fill = new Fill({ file, block: block as BlockIndex, priority: 0 });
  const buffer = await buffers.take();
  fill.begin(buffer.fill(block), bufferBytes);
  fill.setVerified(new Uint8Array(8));
  fill.setStored();
  buffers.keepWarm(fill, buffer);
  return fill;
}

test("a lent buffer is not reused before its last loan is returned", async () => {
  const buffers = new FillBuffers({ bufferBytes, countMax: 2, lentMax: 1 });
  const lent = await warmFill(buffers, 1);
  const first = buffers.lend(lent, 100, 1000) ?? assert.fail();
  const second = buffers.lend(lent, 0, 1_000_000) ?? assert.fail();
  assert.equal(first.bytes.length, 1000);
  assert.equal(second.bytes.length, bufferBytes);
  const other = await warmFill(buffers, 2);
  const taken = await buffers.take();
  assert.equal(other.bytes(), undefined, "the one that nobody borrowed was retired, though it is younger");
  const waiting = buffers.take();
  let isTaken = false;
  void waiting.then(() => (isTaken = true));
  first.giveBack();
  await new Promise((resolve) => setImmediate(resolve));
  assert.equal(isTaken, false);
  assert.ok(second.bytes.every((byte) => byte === 1));
  second.giveBack();
  buffers.give(await waiting);
  buffers.give(taken);
  assert.equal(buffers.lentCount, 0);
});

test("a fill that ends while it is lent gives its buffer up, and the borrower keeps the bytes", async () => {
  const buffers = new FillBuffers({ bufferBytes, countMax: 2, lentMax: 1 });
  const fill = await warmFill(buffers, 7);
  const loan = buffers.lend(fill, 0, bufferBytes) ?? assert.fail();
  buffers.forget(file, 7);
  assert.equal(fill.bytes(), undefined);
  assert.equal(buffers.lend(fill, 0, 1), undefined, "no longer in memory");
  const [one] = [await buffers.take()];
  const waiting = buffers.take();
  one.fill(0);
  assert.ok(loan.bytes.every((byte) => byte === 7));
  loan.giveBack();
  buffers.give(await waiting);
  buffers.give(one);
  assert.equal(buffers.takenCount, 0);
});

test("no more than lentMax buffers are lent; others are copied from", async () => {
  const buffers = new FillBuffers({ bufferBytes, countMax: 4, lentMax: 2 });
  const fills = [await warmFill(buffers, 1), await warmFill(buffers, 2), await warmFill(buffers, 3)];
  const loans = fills.map((fill) => buffers.lend(fill, 0, 10));
  assert.deepEqual(
    loans.map((loan) => loan !== undefined),
    [true, true, false],
  );
  assert.ok(buffers.lend(fills[0] ?? assert.fail(), 10, 10), "one that is lent already may be lent again");
  assert.equal(fills[2]?.copyTo(new Uint8Array(10), 0), 10);
});
