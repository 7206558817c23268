import assert from "node:assert/strict";
import { test } from "node:test";
import { SourceThroughput } from "./source-throughput.ts";

test("a source is slow if another one is ten times as fast, but not because of a single block", () => {
  const pace = new SourceThroughput();
  pace.record("fast", 1000);
  assert.equal(pace.isSlow("slow", 50, ["fast"]), false);
  pace.record("fast", 1000);
  assert.equal(pace.isSlow("slow", 50, ["fast"]), true);
  assert.equal(pace.isSlow("slow", 150, ["fast"]), false);
  assert.equal(pace.isSlow("slow", 50, ["unknown"]), false);
});

test("a skipped source is tried and measured again after a while", () => {
  const pace = new SourceThroughput();
  for (let i = 0; i < 3; i++) pace.record("b", 1000);
  pace.passOver("b", 500);
  assert.equal(pace.isPassedOver("b", 499), true);
  assert.equal(pace.isPassedOver("b", 500), false);
  assert.equal(pace.isSlow("a", 1, ["b"]), false);
});
