/** The test that every simulator runs for each of its planted bugs. */

import assert from "node:assert/strict";
import type { TestContext } from "node:test";

type Outcome = { readonly violation?: string | undefined };

export type PlantedBugSearch = {
  /** The seed that last found the bug, if earlier ones do not. Each test prints the seed that found its bug. */
  readonly firstSeed?: number | undefined;
  readonly seedsMax: number;
  readonly withBug: (seed: number) => Outcome | Promise<Outcome>;
  readonly withoutBug: (seed: number) => Outcome | Promise<Outcome>;
};

/** Returns the first violation, after checking that the same history passes without the bug. */
export async function findPlantedBug(t: TestContext, search: PlantedBugSearch): Promise<string> {
  const { firstSeed = 1, seedsMax, withBug, withoutBug } = search;
  for (let seed = firstSeed; seed < firstSeed + seedsMax; seed++) {
    const { violation } = await withBug(seed);
    if (violation === undefined) continue;
    t.diagnostic(`seed ${seed}: ${violation.split("\n")[0]?.slice(0, 300)}`);
    assert.equal((await withoutBug(seed)).violation, undefined, `seed ${seed} also fails without the bug`);
    return violation;
  }
  assert.fail(`${seedsMax} seeds from ${firstSeed} on show no violation`);
}
