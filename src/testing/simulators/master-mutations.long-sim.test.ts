import { test } from "node:test";
import { releaseOnly } from "../release-check.ts";
import { findPlantedBug } from "./find-planted-bug.ts";
import { simulateMasters } from "./master-simulator.ts";
import { masterMutations, plantInMasters } from "./master-simulator-mutations.ts";

/** Many short histories find a bug in half of the time of few long ones. */
const ticks = 3000;
const seedsMax = 48;

for (const [index, mutation] of masterMutations.entries()) {
  test(`the master simulator detects when ${mutation.name}`, { skip: index > 0 && releaseOnly }, async (t) => {
    const parts = await plantInMasters(mutation);
    const options = { ticks, profile: mutation.profile ?? {} };
    await findPlantedBug(t, {
      firstSeed: mutation.firstSeed,
      seedsMax,
      withBug: (seed) => simulateMasters({ ...options, seed, parts }),
      withoutBug: (seed) => simulateMasters({ ...options, seed }),
    });
  });
}
