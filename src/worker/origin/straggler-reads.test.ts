import assert from "node:assert/strict";
import { test } from "node:test";
import { StragglerReads } from "./straggler-reads.ts";

/** A store whose reads took 100 ms, at 1,000 ms. */
function usually(): StragglerReads {
  const reads = new StragglerReads();
  for (let ms = 0; ms < 1000; ms += 100) reads.end(reads.begin(ms), true, ms + 100);
  return reads;
}

/** When a read that began at 1,000 is found to be late, checked every 500 ms. */
function lateAtMs(reads: StragglerReads, share = 0, others = 0): number | undefined {
  const read = reads.begin(1000);
  for (let i = 0; i < others; i++) reads.begin(1000);
  for (let ms = 1000; ms < 10_000; ms += 500) if (reads.isLate(read, share, ms)) return ms - 1000;
  return undefined;
}

test("a read that takes far longer than the others is late", () => {
  assert.equal(lateAtMs(usually()), 2000);
});

test("the straggler threshold grows with the usual read time", () => {
  const reads = new StragglerReads();
  for (let i = 0; i < 8; i++) reads.end(reads.begin(0), true, 500);
  assert.equal(lateAtMs(reads), 4000);
});

test("no read is a straggler before the usual time is known, and one that is nearly done is not restarted", () => {
  assert.equal(lateAtMs(new StragglerReads()), undefined);
  assert.equal(lateAtMs(usually(), 0.99), undefined);
  assert.equal(lateAtMs(usually(), 0.5), 2000);
});

test("if all reads are late the store is slow, and none is restarted", () => {
  assert.equal(lateAtMs(usually(), 0, 1), undefined);
  assert.equal(lateAtMs(usually(), 0, 40), undefined);
});

test("time in which this process was paused is not counted", () => {
  const reads = usually();
  const read = reads.begin(1000);
  assert.equal(reads.isLate(read, 0, 9000), false);
  assert.equal(reads.isLate(read, 0, 10_000), false);
  assert.equal(reads.isLate(read, 0, 11_000), true);
});

test("time in which a read was held back is subtracted exactly once", () => {
  const reads = usually();
  const read = reads.begin(1000);
  reads.hold(read, 1000);
  reads.release(read, 9000);
  assert.equal(reads.isLate(read, 0, 10_000), false);
  assert.equal(reads.isLate(read, 0, 11_000), true);
});
