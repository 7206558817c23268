import assert from "node:assert/strict";
import { test } from "node:test";
import { Gathering } from "./gathering.ts";

const limits = { fromInFlight: 128, waitMs: 2 };

test("a few commands wait while many are in flight, until more arrive, responses come or a timeout expires", () => {
  const gathering = new Gathering(limits);
  const holdMs = (queued: number, inFlight: number, nowMs: number): number =>
    gathering.holdMs({ queued, count: queued + inFlight }, nowMs);
  assert.equal(holdMs(10, 200, 0), 2);
  assert.equal(holdMs(200, 200, 1), 0, "more came");
  assert.equal(holdMs(10, 200, 5), 2, "the next ones wait again");
  assert.equal(holdMs(140, 130, 6), 0, "others were answered");
  assert.equal(holdMs(10, 200, 10), 2);
  assert.equal(holdMs(10, 200, 11.5), 0.5);
  assert.equal(holdMs(10, 200, 12), 0, "the time is over");
});

test("the commands of few clients never wait", () => {
  const gathering = new Gathering(limits);
  for (let inFlight = 0; inFlight < limits.fromInFlight; inFlight++) {
    assert.equal(gathering.holdMs({ queued: 1, count: 1 + inFlight }, 0), 0, `${inFlight} in flight`);
  }
});
