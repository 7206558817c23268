import assert from "node:assert/strict";
import { test } from "node:test";
import { PausingClock } from "./pausing-clock.ts";

test("a timeout does not fire because the process was stalled, but once its time has passed", async () => {
  const clock = new PausingClock();
  const events: string[] = [];
  clock.timer(100, () => events.push("timeout"));
  clock.timer(50, () => events.push("cleared")).clear();
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200);
  await clock.sleep(20);
  events.push("response");
  await clock.sleep(200);
  assert.deepEqual(events, ["response", "timeout"]);
});

test("an aborted sleep rejects with the signal's reason", async () => {
  const abort = new AbortController();
  const sleeping = new PausingClock().sleep(60_000, abort.signal);
  abort.abort(new Error("enough"));
  await assert.rejects(sleeping, /enough/);
});
