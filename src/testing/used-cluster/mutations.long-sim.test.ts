import { fork } from "node:child_process";
import { on } from "node:events";
import { join } from "node:path";
import { test } from "node:test";
import { releaseOnly } from "../release-check.ts";
import { findPlantedBug } from "../simulators/find-planted-bug.ts";
import { plantedEnvironment } from "../simulators/planted-process.ts";
import type { Verdict } from "../teams/checker.ts";
import { checkUsedCluster } from "./checker.ts";
import { usedClusterMutations } from "./mutations.ts";

const seedsMax = 20;
/** Several bugs show in the same history. */
const verdicts = new Map<number, Promise<Verdict>>();

for (const { name, edits, symptom, firstSeed = 1 } of usedClusterMutations) {
  test(`the checker finds that ${name}`, { skip: releaseOnly }, async (t) => {
    const env = { ...process.env, ...plantedEnvironment(edits) };
    const program = join(import.meta.dirname, "../simulators/soak-batch.ts");
    using batch = fork(program, ["used-cluster", String(firstSeed), String(seedsMax)], { env, execArgv: [] });
    const messages = on(batch, "message", { close: ["close"] });
    await findPlantedBug(t, {
      firstSeed,
      seedsMax,
      withBug: async () => {
        const [verdict] = ((await messages.next()).value ?? []) as Verdict[];
        if (verdict === undefined) throw new Error("the process with the planted bug has ended");
        if (!symptom.test(verdict.violation ?? "")) return {};
        batch.kill();
        return verdict;
      },
      withoutBug: (seed) => verdicts.getOrInsertComputed(seed, () => checkUsedCluster(seed)),
    });
  });
}
