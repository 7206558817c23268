import assert from "node:assert/strict";
import { test } from "node:test";
import { polling } from "./until.ts";

test("a wait returns the first result that is neither false nor undefined, and ends with the check's error", async () => {
  const until = polling({ timeoutMs: 60_000, intervalMs: 1 });
  const results = [false, undefined, 0, 1];
  assert.equal(await until("there is a number", async () => results.shift()), 0);
  await assert.rejects(
    until("it fails", () => assert.fail("broken")),
    /broken/,
  );
});

test("a timeout names the condition or quotes its check, and adds the details", async () => {
  const until = polling({ timeoutMs: 5, intervalMs: 1, details: () => "the log" });
  const isReady = false;
  await assert.rejects(
    until("it is ready", () => isReady),
    /waiting until it is ready\nthe log$/,
  );
  await assert.rejects(
    until(() => isReady),
    /waiting until \(\) => isReady/,
  );
});
