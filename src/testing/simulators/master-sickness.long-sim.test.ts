import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../seed.ts";
import { simulateMasters } from "./master-simulator.ts";
import { sicknessesOf } from "./master-simulator-sickness.ts";

const seed = testSeed(1);
/** Few clients, because the time goes into the length of the fault. The soak has busier ones. */
const profile = { size: 3, clients: 1, concurrency: 1, thinkMs: 400, changeMs: Number.POSITIVE_INFINITY };

for (const journal of ["raft", "shared"] as const) {
  for (const sickness of sicknessesOf(journal)) {
    test(`the ${journal} journal does what it can with ${sickness}, and doctor agrees`, async () => {
      const { violation, lines, counts } = await simulateMasters({ seed, ticks: 0, journal, sickness, profile });
      assert.equal(violation, undefined, `seed ${seed}: ${violation}\n${lines.slice(-20).join("\n")}`);
      assert.equal(counts["sicknesses"], 1);
    });
  }
}

test("raft masters whose disks fill at the same moment do not pass leadership back and forth", async () => {
  const fast = { ...profile, thinkMs: 50, flushStateMs: 20, delayMs: 1, flushMs: 1, stall: 0 };
  const sickness = "full disks under all";
  for (const each of [seed, seed + 1, seed + 2]) {
    const { violation } = await simulateMasters({ seed: each, ticks: 0, journal: "raft", sickness, profile: fast });
    assert.equal(violation, undefined, `seed ${each}: ${violation}`);
  }
});
