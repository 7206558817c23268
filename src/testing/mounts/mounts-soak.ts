/**
 * `npm run soak -- mounts`: runs the mount checker for one seed after the other, in the simulator and with real mounts.
 * The seed selects the kernel, the store, and whether there are faults.
 */

import { randomInt } from "node:crypto";
import { parseArgs } from "node:util";
import { type KernelName, kernelNames } from "../fuse/kernels.ts";
import { whyNoFuse } from "../fuse/mount-namespace.ts";
import { WriteStage } from "../fuse/write-stage.ts";
import type { Verdict } from "./model.ts";
import { checkRealMounts } from "./real-mounts.ts";
import { simulateMounts } from "./simulation.ts";

export const mountsUsage =
  "npm run soak -- mounts [--minutes M | --seeds N] [--seed FIRST] [--only simulated|real] [--programs REGEX]";

/** A simulated history takes a fraction of the time of a real one. */
const simulatedPerReal = 20;

/** Returns the exit code. */
export async function soakMounts(args: readonly string[]): Promise<number> {
  const text = { type: "string" } as const;
  const { values } = parseArgs({
    args,
    options: { minutes: text, seeds: text, seed: text, only: text, programs: text },
  });
  const first = Number(values.seed ?? randomInt(1, 2 ** 31));
  const seeds = Number(values.seeds ?? (values.minutes === undefined ? simulatedPerReal : Number.MAX_SAFE_INTEGER));
  const minutes = Number(values.minutes ?? Number.POSITIVE_INFINITY);
  const areNumbers = [first, seeds - 1].every((number) => Number.isSafeInteger(number) && number >= 0) && minutes > 0;
  if (!areNumbers || ![undefined, "simulated", "real"].includes(values.only)) {
    console.error(`usage: ${mountsUsage}`);
    return 2;
  }
  const noFuse = values.only === "simulated" ? false : whyNoFuse();
  if (noFuse !== false) console.log(`no real mounts: ${noFuse}`);
  if (noFuse !== false && values.only === "real") return 2;
  const programs = values.programs === undefined ? undefined : new RegExp(values.programs);
  let isInterrupted = false;
  for (const name of ["SIGINT", "SIGTERM"]) process.once(name, () => (isInterrupted = true));
  const totals = new Map<string, number>();
  const startMs = performance.now();
  const seconds = (): number => Math.round((performance.now() - startMs) / 1000);
  let done = 0;
  let violations = 0;
  for (; done < seeds && seconds() < minutes * 60 && !isInterrupted; done++) {
    const seed = first + done;
    const kernel = kernelNames[seed % kernelNames.length] ?? "current";
    const isRealTurn = noFuse === false && done % simulatedPerReal === simulatedPerReal - 1;
    const way = values.only ?? (isRealTurn ? "real" : "simulated");
    const { violation, counts } = await (way === "real"
      ? checkReal(seed, kernel, programs)
      : simulateMounts({ seed, kernel, programs, hasFaults: seed % 4 !== 0 }));
    for (const [name, count] of Object.entries({ ...counts, [`history: ${way}, kernel ${kernel}`]: 1 })) {
      totals.set(name, (totals.get(name) ?? 0) + count);
    }
    if (violation !== undefined) violations++;
    if (violation !== undefined || way === "real") {
      console.log(`seed ${seed} (--only ${way}, kernel ${kernel}, ${seconds()} s): ${violation ?? "no violation"}`);
    }
  }
  for (const name of [...totals.keys()].sort()) console.log(`${String(totals.get(name)).padStart(8)}  ${name}`);
  console.log(`mounts: ${done} seeds from ${first}, ${violations} violations, ${seconds()} s`);
  return violations === 0 ? 0 : 1;
}

/** One history in each store. */
async function checkReal(seed: number, kernel: KernelName, programs: RegExp | undefined): Promise<Verdict> {
  const counts: Record<string, number> = {};
  let violation: string | undefined;
  await WriteStage.with({ kernel }, async (writing) => {
    for (const store of writing.stores) {
      const killsInOutage = store === writing.stores.at(-1);
      const options = { seed, store, programs, killsInOutage, programCount: 40, faultsMax: 4 };
      const verdict = await checkRealMounts(writing, options);
      for (const [name, count] of Object.entries(verdict.counts)) counts[name] = (counts[name] ?? 0) + count;
      violation = verdict.violation && `in the store "${store}", ${verdict.violation}`;
      if (violation !== undefined) return;
    }
  });
  return { violation, counts };
}
