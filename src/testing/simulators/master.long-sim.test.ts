import assert from "node:assert/strict";
import { test } from "node:test";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { type MasterSimulationResult, simulateMasters } from "./master-simulator.ts";
import type { Profile } from "./master-simulator-profile.ts";

const ticks = 6000;

async function runSeeds(
  first: number,
  count: number,
  profile: Partial<Profile> = {},
): Promise<MasterSimulationResult[]> {
  const results: MasterSimulationResult[] = [];
  for (let seed = first; seed < first + count; seed++) {
    const result = await simulateMasters({ seed, ticks, profile });
    const end = result.lines.slice(-40).join("\n");
    assert.equal(result.violation, undefined, `seed ${seed}, ${ticks} ms: ${result.violation}\n${end}`);
    results.push(result);
  }
  return results;
}

test("40 fixed seeds violate no invariant of the masters", async (t) => {
  // Few random histories send a checkpoint, so the last ones are made to.
  const compacted = { size: 3, killMs: 700, downMs: 2000, checkpointEveryEntries: 20, logKeepBytes: 0 };
  const busy = { segmentBytes: 8192, fillerBytes: 3000, thinkMs: 20 };
  const results = [...(await runSeeds(1, 37)), ...(await runSeeds(38, 3, { ...compacted, ...busy }))];
  const sum = (what: string): number => results.reduce((total, { counts }) => total + (counts[what] ?? 0), 0);
  const counted = [
    "returned",
    "unknown",
    "elections",
    "kills",
    "powerLosses",
    "pauses",
    "installs",
    "wipes",
    "changes",
  ];
  t.diagnostic(`seeds 1-40: ${counted.map((what) => `${what} ${sum(what)}`).join(", ")}`);
  // Histories in which nothing happens would prove nothing.
  assert.ok(sum("returned") > 3000 && sum("elections") > 60 && sum("comparedStates") > 5000);
  for (const what of ["unknown", "kills", "powerLosses", "pauses", "installs", "wipes", "changes", "transfers"]) {
    assert.ok(sum(what) > 0, `${what} occur`);
  }
});

test("12 random seeds violate no invariant of the masters", { skip: releaseOnly }, async (t) => {
  const first = testSeed();
  t.diagnostic(`seeds ${first}-${first + 11}`);
  await runSeeds(first, 12);
});

test("masters that crash and lose disks while they bootstrap a cluster still come up", async () => {
  const troubled = { killMs: 200, wipeMs: 100, resetMs: 100, cutMs: 100, pauseMs: 1000, comesBackUnderItsName: 1 };
  // Histories in which an initial member that is gone must not be awaited.
  const known = [
    { seed: 3_000_054, size: 3, downMs: 2000, powerMs: 300, cutMs: 1000, resetMs: 1000, pauseMs: 300 },
    { seed: 3_000_174, size: 3, downMs: 50, powerMs: 800, wipeMs: 300, comesBackUnderItsName: 0.5 },
    { seed: 3_000_296, size: 4, downMs: 400, powerMs: 300 },
  ];
  const others = Array.from({ length: 12 }, (_, i) => ({
    seed: testSeed() + i,
    size: 3,
    downMs: 400,
    powerMs: 300,
  }));
  for (const { seed, ...profile } of [...known, ...others]) {
    const { violation } = await simulateMasters({
      seed,
      ticks: 1200,
      profile: { ...troubled, powerOfAll: 0, ...profile },
    });
    assert.equal(violation, undefined, `seed ${seed}: ${violation}`);
  }
});

test("a seed determines the history: its transcripts are identical", async () => {
  for (const seed of [3, 4, 12]) {
    const [once, again] = [await simulateMasters({ seed, ticks: 4000 }), await simulateMasters({ seed, ticks: 4000 })];
    assert.deepEqual(once, again);
  }
  const [three, four] = [
    await simulateMasters({ seed: 3, ticks: 1000 }),
    await simulateMasters({ seed: 4, ticks: 1000 }),
  ];
  assert.notEqual(three.transcript, four.transcript);
});
