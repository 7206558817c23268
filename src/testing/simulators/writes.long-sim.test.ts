import assert from "node:assert/strict";
import { test } from "node:test";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { findPlantedBug } from "./find-planted-bug.ts";
import { simulateWrites } from "./write-simulator.ts";
import { plantInWrites, writeMutations } from "./write-simulator-mutations.ts";

test("object contents are linearizable in 8 fixed histories and a random one, and no space leaks", async (t) => {
  const first = testSeed();
  const totals = new Map<string, number>();
  for (const seed of [...Array.from({ length: 8 }, (_, i) => i + 1), first]) {
    const { violation, lines, counts } = await simulateWrites({ seed, ticks: 5000 });
    assert.equal(violation, undefined, `seed ${seed}, 5000 ms: ${violation}\n${lines.slice(-40).join("\n")}`);
    for (const [name, count] of Object.entries(counts)) totals.set(name, (totals.get(name) ?? 0) + count);
  }
  t.diagnostic(`random seed ${first}; ${[...totals].map((total) => total.join(" ")).join(", ")}`);
  // Histories in which nothing happens would prove nothing.
  assert.ok((totals.get("puts") ?? 0) > 100 && (totals.get("elections") ?? 0) > 12);
  for (const [name, count] of totals) assert.ok(count > 0, `${name} occur`);
});

test("a seed always gives the same history of writes", async () => {
  const options = { seed: 3, ticks: 1500 };
  assert.deepEqual(await simulateWrites(options), await simulateWrites(options));
});

for (const mutation of writeMutations) {
  test(`the write simulator detects when ${mutation.name}`, { skip: releaseOnly }, async (t) => {
    const parts = await plantInWrites(mutation);
    const options = { ticks: 2000, profile: mutation.profile };
    await findPlantedBug(t, {
      firstSeed: mutation.firstSeed,
      seedsMax: 40,
      withBug: (seed) => simulateWrites({ ...options, seed, parts }),
      withoutBug: (seed) => simulateWrites({ ...options, seed }),
    });
  });
}
