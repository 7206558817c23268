import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../testing/memory/manual-clock.ts";
import { timeoutSignal } from "./timeout-signal.ts";

test("the signal fires with a timeout error when its time is over", () => {
  const clock = new ManualClock();
  using deadline = timeoutSignal(clock, 100);
  clock.advanceSync(99);
  assert.ok(!deadline.signal.aborted);
  clock.advanceSync(1);
  assert.throws(() => deadline.signal.throwIfAborted(), { code: "timeout", message: "no answer within 100 ms" });
});

test("the caller's signal keeps its reason, and no timer outlives the scope", () => {
  const clock = new ManualClock();
  const caller = new AbortController();
  {
    using deadline = timeoutSignal(clock, 100, { signal: caller.signal });
    caller.abort("stopped");
    assert.equal(deadline.signal.reason, "stopped");
  }
  assert.equal(clock.pendingCount, 0);
});
