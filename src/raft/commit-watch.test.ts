import assert from "node:assert/strict";
import { test } from "node:test";
import { CommitWatch } from "./commit-watch.ts";

const electionTimeoutMs = 300;

/** The verdict on a leader whose disk has not finished a batch that the others committed after `othersMs`. */
function faultAfter(pendingMs: number, othersMs: number) {
  const watch = new CommitWatch(electionTimeoutMs);
  watch.appended(1, 100, { nowMs: 0, uptimeMs: 0 });
  watch.advanced(1, 0, { nowMs: othersMs, uptimeMs: othersMs });
  return watch.fault(pendingMs, 1);
}

test("a disk as slow as the others' is not hung while it takes five flushes to begin a segment", () => {
  for (const flushMs of [100, 1200]) assert.equal(faultAfter(5.5 * flushMs, flushMs), undefined);
});

test("a disk is hung after about an election timeout, and later if the others are slow too", () => {
  assert.equal(faultAfter(electionTimeoutMs - 1, 5), undefined);
  assert.equal(faultAfter(electionTimeoutMs + 10, 5), "disk-hung");
  assert.equal(faultAfter(6 * 1200, 1200), "disk-hung");
});
