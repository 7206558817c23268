import assert from "node:assert/strict";
import { test } from "node:test";
import type { MasterId } from "../base/ids.ts";
import type { Membership } from "../client/membership.ts";
import { RunningClock } from "../testing/memory/running-clock.ts";
import { waitUntilLevel } from "./join-steps.ts";

/** A cluster in which 20 entries are committed each millisecond; a learner is always this many milliseconds behind. */
function busyCluster(clock: RunningClock, behindMs: number): Membership {
  const members = async (): Promise<unknown> => {
    const commitIndex = 1_000_000 + Math.floor(20 * clock.monotonicMs());
    const appliedIndex = commitIndex - 20 * behindMs;
    const learner = { id: "m4", voter: false, reachable: true, appliedIndex, lagEntries: commitIndex - appliedIndex };
    return { members: [learner], commitIndex };
  };
  return { members } as unknown as Membership;
}

async function isCaughtUpWithin(timeMs: number, behindMs: number): Promise<boolean> {
  const clock = new RunningClock();
  const deadline = new AbortController();
  void clock.sleep(timeMs).then(() => deadline.abort(new Error("patience is over")));
  const parts = { membership: busyCluster(clock, behindMs), clock, signal: deadline.signal, note: () => {} };
  try {
    await waitUntilLevel(parts, "m4" as MasterId);
    return true;
  } catch {
    return false;
  } finally {
    clock.stop();
  }
}

test("a learner of a busy cluster is caught up when it keeps up, though its report is a second old", async () => {
  assert.equal(await isCaughtUpWithin(10_000, 1000), true);
  assert.equal(await isCaughtUpWithin(10_000, 4000), false);
});

test("when an operator's timeout expires, the error shows the learner's progress", async () => {
  const clock = new RunningClock();
  const { signal } = new AbortController();
  const parts = { membership: busyCluster(clock, 4000), clock, signal, note: () => {}, timeoutMs: 5000 };
  try {
    await assert.rejects(
      waitUntilLevel(parts, "m4" as MasterId),
      /run the command again to continue: m4 has \d+ of \d+ entries/,
    );
    assert.ok(clock.monotonicMs() < 10_000);
  } finally {
    clock.stop();
  }
});
