import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../seed.ts";
import { checkUsedCluster } from "./checker.ts";

test("a used cluster starts what a new one starts, fetches only what it lacks, outlasts faults, and comes to rest", async () => {
  const seed = testSeed();
  const { violation, counts } = await checkUsedCluster(seed);
  assert.ok(violation === undefined, `seed ${seed}: ${violation}`);
  assert.ok((counts["starts"] ?? 0) > 0);
});

test("after a remount and a gateway's read, versions still share their shard", async () => {
  assert.equal((await checkUsedCluster(416148013, { hasFaults: false })).violation, undefined);
});
