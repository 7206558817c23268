import { execFile } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { releaseOnly } from "../release-check.ts";
import { findPlantedBug } from "../simulators/find-planted-bug.ts";
import { plantedEnvironment } from "../simulators/planted-process.ts";
import type { Verdict } from "./checker.ts";
import { teamMutations } from "./mutations.ts";

/** The idle buffers of closed workers stay for a minute, so histories in one process would mostly collect garbage. */
async function checkInOwnProcess(seed: number, environment = {}): Promise<Verdict> {
  const words = [join(import.meta.dirname, "checker.ts"), String(seed)];
  const env = { ...process.env, ...environment };
  return JSON.parse((await promisify(execFile)(process.execPath, words, { env })).stdout) as Verdict;
}

for (const { name, edits, symptom, firstSeed } of teamMutations) {
  test(`the checker finds that ${name}`, { skip: releaseOnly }, async (t) => {
    const planted = plantedEnvironment(edits);
    await findPlantedBug(t, {
      firstSeed,
      seedsMax: 40,
      withBug: async (seed) => {
        const verdict = await checkInOwnProcess(seed, planted);
        // One edit can cause several of these faults.
        return symptom.test(verdict.violation ?? "") ? verdict : {};
      },
      withoutBug: checkInOwnProcess,
    });
  });
}
