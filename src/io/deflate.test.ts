import assert from "node:assert/strict";
import { test } from "node:test";
import { deflate, inflate } from "./deflate.ts";

test("bytes survive a round trip, and damaged or oversized input is refused", () => {
  const bytes = Buffer.from("worker-1.fleet.internal:7080\n".repeat(1000));
  const small = deflate(bytes);
  assert.ok(small.length < bytes.length / 20);
  assert.deepEqual(Buffer.from(inflate(small, bytes.length)), bytes);
  assert.throws(() => inflate(small, bytes.length - 1), { code: "invalid" });
  assert.throws(() => inflate(small.subarray(0, 20), bytes.length), { code: "invalid" });
});
