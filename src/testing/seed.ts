/** The seed of random tests. `SEED=N` repeats a test. */

import { randomInt } from "node:crypto";

/** One for the whole process, so that one value repeats a test that asks several times. */
const randomSeed = randomInt(1, 2 ** 31);
const printed = new Set<number>();

/** Returns `SEED`, or else `fixed`, or else a random seed. Prints it: the runner shows the output of a file that fails. */
export function testSeed(fixed?: number): number {
  const given = process.env["SEED"];
  if (given !== undefined && !/^\d+$/.test(given)) throw new Error(`SEED must be a whole number, not "${given}"`);
  const seed = Number(given ?? fixed ?? randomSeed);
  if (!printed.has(seed)) console.error(`SEED=${seed}${seed === fixed ? " (fixed)" : ""}`);
  printed.add(seed);
  return seed;
}
