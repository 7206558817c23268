/**
 * `npm run soak -- integrity`: runs the integrity checker for one seed after the other. Odd seeds run with the strict
 * options, and even ones with the defaults.
 */

import { randomInt } from "node:crypto";
import { parseArgs } from "node:util";
import { checkIntegrity } from "./checker.ts";
import { whyNoMounts } from "./stage.ts";

export const integrityUsage =
  "npm run soak -- integrity [--minutes M | --seeds N] [--seed FIRST] [--rounds R] [--faults REGEX] [--surfaces REGEX] [--paths REGEX]";

/** Returns the exit code. */
export async function soakIntegrity(args: readonly string[]): Promise<number> {
  const text = { type: "string" } as const;
  const { values } = parseArgs({
    args,
    options: { minutes: text, seeds: text, seed: text, rounds: text, faults: text, surfaces: text, paths: text },
  });
  const first = Number(values.seed ?? randomInt(1, 2 ** 31));
  const seeds = Number(values.seeds ?? (values.minutes === undefined ? 2 : Number.MAX_SAFE_INTEGER));
  const minutes = Number(values.minutes ?? Number.POSITIVE_INFINITY);
  const rounds = Number(values.rounds ?? 6);
  if (
    ![first, seeds - 1, rounds - 1].every((number) => Number.isSafeInteger(number) && number >= 0) ||
    !(minutes > 0)
  ) {
    console.error(`usage: ${integrityUsage}`);
    return 2;
  }
  const patterns = (["faults", "surfaces", "paths"] as const).filter((name) => values[name] !== undefined);
  const focus = Object.fromEntries(patterns.map((name) => [name, new RegExp(values[name] ?? "")]));
  if (whyNoMounts !== false) console.log(`no FUSE mount, full disk or silent damage: ${whyNoMounts}`);
  const interrupted = new AbortController();
  for (const name of ["SIGINT", "SIGTERM"]) process.on(name, () => interrupted.abort());
  const { signal } = interrupted;
  const totals = new Map<string, number>();
  const startMs = performance.now();
  const seconds = (): number => Math.round((performance.now() - startMs) / 1000);
  let done = 0;
  let violations = 0;
  for (; done < seeds && seconds() < minutes * 60 && !signal.aborted; done++) {
    const seed = first + done;
    const isStrict = seed % 2 === 1;
    const { violation, counts } = await checkIntegrity({ seed, isStrict, rounds, focus, signal });
    for (const [name, count] of Object.entries(counts)) totals.set(name, (totals.get(name) ?? 0) + count);
    if (violation !== undefined) violations++;
    const verdict = violation ?? (signal.aborted ? "interrupted" : "no violation");
    console.log(`seed ${seed} (${isStrict ? "strict" : "defaults"}, ${seconds()} s): ${verdict}`);
  }
  for (const name of [...totals.keys()].sort()) console.log(`${String(totals.get(name)).padStart(8)}  ${name}`);
  console.log(`integrity: ${done} seeds from ${first}, ${violations} violations, ${seconds()} s`);
  return violations === 0 ? 0 : 1;
}
