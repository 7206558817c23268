import assert from "node:assert/strict";
import { test } from "node:test";
import { workerLimits } from "./limits.ts";
import { type Machine, scaledLimits } from "./scaled-limits.ts";

const small: Machine = { threads: 1, disks: 1, originConcurrency: "auto", peerConcurrency: "auto" };

test("a small machine gets the default limits", () => {
  const limits = scaledLimits(small);
  assert.deepEqual({ ...workerLimits, ...limits }, workerLimits);
});

test("limits grow with threads and disks up to a bound, and settings take precedence", () => {
  const { fetcher, peerConnectionsMax } = scaledLimits({ ...small, threads: 64, disks: 4 });
  assert.deepEqual([fetcher.originReadsMax, fetcher.peerReadsMax], [64, 192]);
  assert.equal(fetcher.diskWritesMax, 4 * workerLimits.fetcher.diskWritesMax);
  assert.ok(peerConnectionsMax >= 3 * fetcher.peerReadsMax);
  const set = scaledLimits({ ...small, threads: 64, originConcurrency: 2, peerConcurrency: 5 });
  assert.deepEqual([set.fetcher.originReadsMax, set.fetcher.peerReadsMax], [2, 5]);
  assert.equal(set.claims.service.table.readsPerWorkerMax, 2);
});
