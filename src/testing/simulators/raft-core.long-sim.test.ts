import assert from "node:assert/strict";
import { test } from "node:test";
import { isReleaseCheck } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { findPlantedBug } from "./find-planted-bug.ts";
import { mutations, plant } from "./raft-core-mutations.ts";
import { type SimulationResult, simulate } from "./raft-core-simulator.ts";

const ticks = 20_000;

function runSeeds(first: number, count: number): SimulationResult[] {
  return Array.from({ length: count }, (_, i) => {
    const result = simulate({ seed: first + i, ticks });
    const replay = `npm run soak -- raft-core --seeds 1 --seed ${result.seed}`;
    assert.equal(result.violation, undefined, `seed ${result.seed}: ${result.violation}\nreplay: ${replay}`);
    return result;
  });
}

test("200 fixed seeds violate no invariant of the consensus core", (t) => {
  const results = runSeeds(1, 200);
  const sum = (of: (result: SimulationResult) => number): number => results.reduce((total, r) => total + of(r), 0);
  const elections = sum(({ leaders }) => leaders);
  const committed = sum(({ committed }) => committed);
  t.diagnostic(`seeds 1-200: ${elections} elections, ${committed} entries, ${sum((r) => r.counts.crashes)} crashes`);
  // Histories in which nothing happens would prove nothing.
  assert.ok(elections > 500 && committed > 20_000);
  for (const what of ["leaseReads", "quorumReads", "installs", "crashes", "changes", "transfers", "unknown"] as const) {
    assert.ok(sum(({ counts }) => counts[what]) > 100, `${what} occur`);
  }
});

test("random seeds violate no invariant of the consensus core", (t) => {
  const first = testSeed();
  const count = isReleaseCheck ? 150 : 30;
  t.diagnostic(`seeds ${first}-${first + count - 1}`);
  runSeeds(first, count);
});

test("a seed determines the history", () => {
  assert.deepEqual(simulate({ seed: 7, ticks }), simulate({ seed: 7, ticks }));
});

const seedsMax = 300;

for (const mutation of mutations) {
  test(`the simulator detects when ${mutation.name}`, async (t) => {
    const Raft = await plant(mutation);
    const options = { ticks, profile: mutation.profile ?? {} };
    await findPlantedBug(t, {
      firstSeed: mutation.firstSeed,
      seedsMax,
      withBug: (seed) => simulate({ ...options, seed, Raft }),
      withoutBug: (seed) => simulate({ ...options, seed }),
    });
  });
}
