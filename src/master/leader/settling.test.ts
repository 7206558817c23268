import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { Terms } from "../state/term.ts";
import { type SettleTimes, settle } from "./settling.ts";

/** Whether the leader still waits for one missing worker, three seconds into its term. */
async function waits(times: Partial<SettleTimes>, isOnlyAbsent: boolean): Promise<boolean> {
  const clock = new ManualClock();
  const terms = new Terms({ clock, logger: silentLogger });
  const known = { missing: () => ["w1" as WorkerId], lacksOnlyAbsent: () => isOnlyAbsent, refresh: async () => {} };
  const dependencies = { known, clock, logger: silentLogger, onSettled: () => {} };
  const settling = settle(terms.begin(), { minMs: 0, maxMs: 10_000, ...times }, dependencies);
  await clock.advance(3000);
  const isSettled = settling.isSettled();
  await terms.end();
  return !isSettled;
}

test("after a failover, a leader that has just started does not wait long for a worker that is down", async () => {
  assert.equal(await waits({ absentMs: 2000 }, true), false);
});

test("a leader waits for workers that are registering, and for all after an outage of the masters", async () => {
  assert.equal(await waits({ absentMs: 2000 }, false), true);
  assert.equal(await waits({}, true), true);
});
