/** The seed of random tests. A test prints it, and `SEED=N` repeats that test. */

import { randomInt } from "node:crypto";

export function testSeed(): number {
  return Number(process.env["SEED"] ?? randomInt(1, 2 ** 31));
}
