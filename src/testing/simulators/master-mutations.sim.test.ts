import assert from "node:assert/strict";
import { test } from "node:test";
import { type MasterSimulationOptions, simulateMasters } from "./master-simulator.ts";
import { masterMutations, plantInMasters } from "./master-simulator-mutations.ts";

/** Many short histories find a bug in half of the time of few long ones. */
const ticks = 3000;
const seedsMax = 48;

for (const mutation of masterMutations) {
  test(`the master simulator detects when ${mutation.name}`, async (t) => {
    const parts = await plantInMasters(mutation);
    const { firstSeed = 1 } = mutation;
    for (let seed = firstSeed; seed < firstSeed + seedsMax; seed++) {
      const options: MasterSimulationOptions = { seed, ticks, profile: mutation.profile ?? {} };
      const { violation } = await simulateMasters({ ...options, parts });
      if (violation === undefined) continue;
      t.diagnostic(`seed ${seed}: ${violation.split("\n")[0]?.slice(0, 300)}`);
      // The same history passes without the bug, so the violation is due to the bug.
      assert.equal((await simulateMasters(options)).violation, undefined);
      return;
    }
    assert.fail(`not found in ${seedsMax} seeds`);
  });
}
