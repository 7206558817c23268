import assert from "node:assert/strict";
import { test } from "node:test";
import { SourceThroughput } from "./source-throughput.ts";

test("a source is slow if another one is ten times as fast, but not because of a single block", () => {
  const throughput = new SourceThroughput();
  throughput.record("fast", 1000);
  assert.equal(throughput.isSlow("slow", 50, ["fast"]), false);
  throughput.record("fast", 1000);
  assert.equal(throughput.isSlow("slow", 50, ["fast"]), true);
  assert.equal(throughput.isSlow("slow", 150, ["fast"]), false);
  assert.equal(throughput.isSlow("slow", 50, ["unknown"]), false);
});

test("a skipped source is tried and measured again after a while", () => {
  const throughput = new SourceThroughput();
  for (let i = 0; i < 3; i++) throughput.record("b", 1000);
  throughput.skip("b", 500);
  assert.equal(throughput.isSkipped("b", 499), true);
  assert.equal(throughput.isSkipped("b", 500), false);
  assert.equal(throughput.isSlow("a", 1, ["b"]), false);
});
