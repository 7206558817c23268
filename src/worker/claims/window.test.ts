import assert from "node:assert/strict";
import { test } from "node:test";
import { claimLimits } from "./table.ts";
import { ClaimWindow } from "./window.ts";

/** Runs a pacer of three workers for five seconds. `rate` is in blocks per second. Returns the most claims it had. */
function drive(window: ClaimWindow, rate: (claims: number, ms: number) => number, isOriginAhead: boolean): number {
  let most = 0;
  for (let ms = 0; ms < 5000; ms += 50) {
    window.measure(rate(window.size.claims, ms) / 20, 50);
    window.adjust(3, 100_000, isOriginAhead);
    most = Math.max(most, window.size.claims);
  }
  return most;
}

test("workers that are slower than the origin take few, long runs, however their throughput wanders", () => {
  const window = new ClaimWindow(claimLimits);
  const most = drive(window, (_, ms) => 20 + ms / 100 + (ms % 1000 < 500 ? 0 : 20), true);
  assert.equal(most, claimLimits.claimsMax, "it never grew");
  assert.deepEqual(window.size, { claims: 3, run: 16, files: 2 });
});

test("the window grows again when the origin becomes the limit", () => {
  const window = new ClaimWindow(claimLimits);
  drive(window, () => 50, true);
  drive(window, (claims) => Math.min(480, 20 * claims), false);
  assert.ok(window.size.claims >= 24, `${window.size.claims} claims`);
});

test("a grown window shrinks until its runs are full, and no further, when the workers become the limit", () => {
  const window = new ClaimWindow(claimLimits);
  drive(window, (claims) => Math.min(100, 2 * claims), false);
  assert.ok(window.size.claims >= 36 && window.size.run < 16, JSON.stringify(window.size));
  drive(window, () => 100, true);
  assert.deepEqual(window.size, { claims: 11, run: 16, files: 2 });
});

test("a slow store keeps the full window, even if its sockets once had a backlog", () => {
  const window = new ClaimWindow(claimLimits);
  drive(window, (claims) => claims, true);
  assert.equal(window.size.claims, claimLimits.claimsMax);
});

test("a short pause does not shorten the runs", () => {
  const window = new ClaimWindow(claimLimits);
  drive(window, () => 50, true);
  for (let i = 0; i < 6; i++) window.measure(0, 50);
  assert.equal(window.size.run, 16);
});
