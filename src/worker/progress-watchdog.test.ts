import assert from "node:assert/strict";
import { test } from "node:test";
import type { Clock } from "../io/clock.ts";
import { ProgressWatchdog } from "./progress-watchdog.ts";

test("idle time counts planned intervals only, and starts again with progress or an excuse", () => {
  let nowMs = 0;
  let due: (() => void) | undefined;
  const timer = (_: number, callback: () => void) => {
    due = callback;
    return { clear: () => (due = undefined) };
  };
  const clock = { monotonicMs: () => nowMs, timer } as unknown as Clock;
  const state = { bytes: 0, isExcused: false };
  const idle: number[] = [];
  const watchdog = new ProgressWatchdog({
    clock,
    intervalMs: 100,
    progress: () => state.bytes,
    isExcused: () => state.isExcused,
    check: (idleMs) => idle.push(idleMs),
  });
  for (const [passedMs, bytes, isExcused] of [
    [100, 0, false],
    [5000, 0, false],
    [100, 1, false],
    [100, 1, false],
    [100, 1, true],
  ] as const) {
    nowMs += passedMs;
    Object.assign(state, { bytes, isExcused });
    due?.();
  }
  assert.deepEqual(idle, [100, 200, 0, 100, 0]);
  watchdog.stop();
  assert.equal(due, undefined);
});
