import assert from "node:assert/strict";
import { test } from "node:test";
import { isHeadpondError } from "../errors.ts";
import { CallerRates } from "./caller-rates.ts";

test("a caller over its rate limit gets a retry time, and other callers are not delayed", () => {
  let nowMs = 0;
  const rates = new CallerRates(10, () => nowMs);
  const alice = { name: "alice", isPart: false };
  const asks = (caller: typeof alice): number => {
    try {
      rates.take(caller);
      return 0;
    } catch (error) {
      assert.ok(isHeadpondError(error, "overloaded") && error.retryable);
      return error.details?.["retryAfterMs"] as number;
    }
  };
  for (let i = 0; i < 50; i++) assert.equal(asks(alice), 0, "a program that starts asks for much");
  const waitMs = asks(alice);
  assert.equal(waitMs, 100);
  assert.equal(asks({ name: "bob", isPart: false }), 0);
  nowMs += waitMs;
  assert.equal(asks(alice), 0);
  assert.equal(asks(alice), 100);
  let done = 0;
  for (let i = 0; i < 1000; i++) {
    nowMs += 10;
    if (asks(alice) === 0) done++;
  }
  assert.ok(done >= 99 && done <= 100, `${done} in ten seconds`);
  for (let i = 0; i < 1000; i++) assert.equal(asks({ name: "w1", isPart: true }), 0);
});

test("without a limit no caller is counted", () => {
  const rates = new CallerRates(0, () => 0);
  for (let i = 0; i < 1000; i++) rates.take({ name: "alice", isPart: false });
});
