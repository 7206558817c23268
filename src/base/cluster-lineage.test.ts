import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { restoredClusterId, shareLineage } from "./cluster-lineage.ts";
import { parseClusterId } from "./ids.ts";

test("clusters share a lineage only if they were restored from the same cluster", () => {
  for (const first of [randomUUID(), "eu-1", "x".repeat(63)].map(parseClusterId)) {
    const restored = parseClusterId(restoredClusterId(randomUUID(), first));
    const again = parseClusterId(restoredClusterId(randomUUID(), restored));
    const beside = parseClusterId(restoredClusterId(randomUUID(), first));
    const line = [first, restored, again, beside];
    for (const one of line) for (const other of line) assert.ok(shareLineage(one, other), `${one} ${other}`);
    assert.equal(new Set(line).size, 4);
    for (const one of line) assert.ok(!shareLineage(one, restoredClusterId(randomUUID(), parseClusterId("another"))));
  }
});
