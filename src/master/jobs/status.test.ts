import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobStatus } from "../../base/jobs.ts";
import { stalledAmong } from "./status.ts";

function job(worker: string, rate: number, isStart?: true): JobStatus {
  return { rate, isStart, workers: [{ worker, ready: false }] } as unknown as JobStatus;
}

test("a prefetch without data is stalled, unless a start receives data on its worker", () => {
  const prefetch = job("w1", 0);
  const hanging = job("w1", 0, true);
  assert.deepEqual(stalledAmong([prefetch, job("w1", 1, true)]), []);
  assert.deepEqual(stalledAmong([prefetch, job("w2", 1, true)]), [prefetch]);
  assert.deepEqual(stalledAmong([prefetch, hanging]), [prefetch, hanging]);
  assert.deepEqual(stalledAmong([hanging, job("w1", 1, true)]), [hanging]);
});
