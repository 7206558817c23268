import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../seed.ts";
import { checkUsedCluster, run } from "./checker.ts";
import { versions } from "./models.ts";

test("a used cluster starts what a new one starts, fetches only what it lacks, outlasts faults, and comes to rest", async () => {
  const seed = testSeed();
  const { violation, counts } = await checkUsedCluster(seed);
  assert.ok(violation === undefined, `seed ${seed}: ${violation}`);
  assert.ok((counts["starts"] ?? 0) > 0);
});

test("after a remount and a gateway's read, versions still share their shard", async () => {
  assert.equal((await checkUsedCluster(416148013, { hasFaults: false })).violation, undefined);
});

test("a start gets the space of an engine that has just closed its files", async () => {
  const [law, code, math, news] = versions.slice(4).map((version) => ({ version, worker: "w1" }));
  assert.ok(law && code && math && news);
  const pauses = Array.from({ length: 5 }, () => ({ ...law, kind: "pause" }) as const);
  const engines = [law, code, math].map((each) => ({ ...each, kind: "keep open without a lease" }) as const);
  const steps = [{ ...news, kind: "publish" } as const, ...engines, ...pauses, { ...news, kind: "start" } as const];
  assert.equal((await run({ workers: ["w1", "w2"], steps })).failure, undefined);
});
