import assert from "node:assert/strict";
import { test } from "node:test";
import { setupDigests } from "./setup-digest.ts";

test("another spelling of a quantity is no change to a workload, but another amount is", () => {
  const digest = (gpu: unknown, cpu: unknown, memory: string) =>
    setupDigests({ resources: { limits: { "nvidia.com/gpu": gpu }, requests: { cpu, memory } } }).setup;
  assert.equal(digest(1, 0.7, "1.5Gi"), digest("1", "700m", "1536Mi"));
  assert.notEqual(digest(1, 1, "1Gi"), digest(2, 1, "1Gi"));
  assert.notEqual(digest(1, 1, "1Gi"), digest(1, 1, "1G"));
});
