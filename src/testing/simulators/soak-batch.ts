/**
 * Runs a batch of soak seeds in a child process and reports each to the parent. Killed simulated machines leak about 40
 * MB per history. Usage: `soak-batch.ts NAME FIRST_SEED SEEDS`
 */

import { BlockCache } from "../../worker/cache/block-cache.ts";
import { ModelFiles } from "../../worker/files/model-files.ts";
import { checkTeams } from "../teams/checker.ts";
import { checkUsedCluster } from "../used-cluster/checker.ts";
import { simulateExports } from "./exports-simulator.ts";
import { simulateMasters } from "./master-simulator.ts";
import { type Journal, sicknessesOf } from "./master-simulator-sickness.ts";
import { simulate } from "./raft-core-simulator.ts";
import { simulateRollouts } from "./rollout-simulator.ts";
import { simulateShared } from "./shared-simulator.ts";
import { simulateWrites } from "./write-simulator.ts";

/** Then all faults end, and it has to recover. */
export const ticksPerSeed = 20_000;

export type History = {
  readonly seed: number;
  readonly ticks: number;
  readonly violation: string | undefined;
  readonly counts: Readonly<Record<string, number>>;
};

type Outcome = Omit<History, "seed">;

const soaks = {
  "raft-master": (seed) => soakMasters(seed, "raft"),
  "shared-master": (seed) => soakMasters(seed, "shared"),
  "shared-journal": (seed) => simulateShared({ seed, ticks: ticksPerSeed }),
  rollouts: (seed) => simulateRollouts(seed),
  exports: (seed) => simulateExports({ BlockCache, ModelFiles }, seed),
  teams: (seed) => checkTeams(seed),
  "used-cluster": (seed) => checkUsedCluster(seed),
  writes: (seed) => simulateWrites({ seed, ticks: ticksPerSeed }),
  "raft-core": (seed) => {
    const { ticks, violation, leaders, committed, counts } = simulate({ seed, ticks: ticksPerSeed });
    return { ticks, violation, counts: { leaders, committed, ...counts } };
  },
} satisfies Record<string, (seed: number) => Outcome | Promise<Outcome>>;
export type SoakName = keyof typeof soaks;

export const soakNames = Object.keys(soaks) as SoakName[];

/** Every third history ends with a lasting fault. */
function soakMasters(seed: number, journal: Journal): Promise<Outcome> {
  const all = sicknessesOf(journal);
  const sickness = seed % 3 === 0 ? all[(seed / 3) % all.length] : undefined;
  return simulateMasters({ seed, ticks: ticksPerSeed, journal, ...(sickness && { sickness }) });
}

export async function runHistory(name: SoakName, seed: number): Promise<History> {
  return { seed, ...(await soaks[name](seed)) };
}

if (import.meta.main) {
  const [name = "", first = "", seeds = ""] = process.argv.slice(2);
  // Every history has errors, and their stacks cost a twentieth of its time. Rerunning one seed shows them.
  Error.stackTraceLimit = 0;
  process.once("disconnect", () => process.exit());
  for (let seed = Number(first); seed < Number(first) + Number(seeds); seed++) {
    process.send?.(await runHistory(name as SoakName, seed));
  }
  process.disconnect?.();
}
