/** The seed of random tests. `SEED=N` replaces every seed, and `HEADPOND_TEST_SEED=N` only those that are not fixed. */

import { randomInt } from "node:crypto";

/** One for the whole process, so that one value repeats a test that asks several times. The runner chooses it. */
const randomSeed = seedIn("HEADPOND_TEST_SEED") ?? randomInt(1, 2 ** 31);
const printed = new Set<number>();

/** Returns `SEED`, or else `fixed`, or else a random seed. Prints it: the runner shows the output of a file that fails. */
export function testSeed(fixed?: number): number {
  const seed = seedIn("SEED") ?? fixed ?? randomSeed;
  if (!printed.has(seed)) console.error(`SEED=${seed}${seed === fixed ? " (fixed)" : ""}`);
  printed.add(seed);
  return seed;
}

function seedIn(variable: string): number | undefined {
  const given = process.env[variable];
  if (given === undefined) return undefined;
  if (!/^\d+$/.test(given)) throw new Error(`${variable} must be a whole number, not "${given}"`);
  return Number(given);
}
