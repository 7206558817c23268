import assert from "node:assert/strict";
import { test } from "node:test";
import { planSeparation, type Sample } from "./separation-plan.ts";

const scope = (sample: Sample, fileCount = 1, isHashed = false) => ({ sample, fileCount, isHashed });

for (const [claim, isSuspect, scopes, outcomes] of [
  [
    "after a grant, the scope with the most files keeps the id",
    false,
    [scope("equal"), scope("equal", 3)],
    ["copy", "keep"],
  ],
  [
    "after a grant, a silent store costs no cached bytes",
    false,
    [scope("unknown"), scope("unknown")],
    ["keep", "copy"],
  ],
  [
    "a scope whose store has other bytes keeps nothing",
    false,
    [scope("differs", 9), scope("equal")],
    ["fetch", "keep"],
  ],
  ["no scope keeps blocks that cannot be compared", false, [scope("partial"), scope("partial")], ["fetch", "fetch"]],
  ["no scope copies what another will fetch later", false, [scope("uncached"), scope("uncached")], ["keep", "fetch"]],
  ["after an upgrade, every scope has the bytes hashed", true, [scope("equal"), scope("equal")], ["copy", "copy"]],
  ["a Hub file keeps its own id", true, [scope("equal", 5), scope("unknown", 1, true)], ["copy", "keep"]],
  ["after an upgrade, a failing store proves nothing", true, [scope("unknown"), scope("equal")], ["fetch", "copy"]],
  ["a commit that only the cache has survives", true, [scope("unknown", 0), scope("equal")], ["copy", "copy"]],
] as const)
  test(claim, () => assert.deepEqual(planSeparation(scopes, isSuspect), outcomes));
