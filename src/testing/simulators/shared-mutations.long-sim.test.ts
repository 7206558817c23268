import { test } from "node:test";
import { releaseOnly } from "../release-check.ts";
import { findPlantedBug } from "./find-planted-bug.ts";
import { plantInShared, sharedMutations } from "./shared-mutations.ts";
import { simulateShared } from "./shared-simulator.ts";

const ticks = 4000;
const seedsMax = 12;

for (const [index, mutation] of sharedMutations.entries()) {
  test(`the simulator of shared journals detects when one ${mutation.name}`, {
    skip: index > 0 && releaseOnly,
  }, async (t) => {
    const parts = await plantInShared(mutation);
    const options = { ticks, profile: mutation.profile };
    await findPlantedBug(t, {
      firstSeed: mutation.firstSeed,
      seedsMax,
      withBug: (seed) => simulateShared({ ...options, seed, parts }),
      withoutBug: (seed) => simulateShared({ ...options, seed }),
    });
  });
}
