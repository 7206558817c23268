import assert from "node:assert/strict";
import { test } from "node:test";
import { RelaySpeed, relaySpeedLimits } from "./relay-speed.ts";

const { windowMs, trialMs, decidedMs } = relaySpeedLimits;
const endMs = windowMs + 1000;

/** A relay after a little more than one window, in which it has sent this much every `everyMs`. */
function measured(everyMs: number, wireBytes: number, plainBytes = wireBytes): RelaySpeed {
  const speed = new RelaySpeed();
  for (let nowMs = 0; nowMs <= endMs; nowMs += everyMs) speed.received(wireBytes, plainBytes, nowMs);
  return speed;
}

test("only a steady trickle starts a trial of home, and only one", () => {
  const slow = measured(250, 150_000);
  assert.ok(slow.beginTrial(endMs) !== undefined);
  assert.equal(slow.beginTrial(endMs), undefined);
  assert.equal(measured(250, 5_000_000).beginTrial(endMs), undefined, "a fast link");
  assert.equal(measured(250, 50_000, 5_000_000).beginTrial(endMs), undefined, "deltas");
  assert.equal(measured(1000, 2_000_000).beginTrial(endMs), undefined, "a relay that waits for its own source");
});

test("a relay is left for a much faster home, and measured again later", () => {
  const after = (bytes: number, tookMs: number) => {
    const speed = measured(250, 150_000);
    speed.beginTrial(endMs);
    return [speed.endTrial({ bytes, tookMs }, endMs), speed.beginTrial(endMs) !== undefined];
  };
  assert.deepEqual(after(8_000_000, 1000), ["left", false]);
  assert.deepEqual(after(3_000_000, trialMs), ["kept", false]);
  assert.deepEqual(after(0, trialMs), ["kept", false]);
  assert.deepEqual(after(1000, 10), [undefined, true]);
  const left = measured(250, 150_000);
  left.decide("left", endMs);
  assert.deepEqual([left.decision(endMs + decidedMs), left.beginTrial(endMs + decidedMs)], [undefined, undefined]);
});
