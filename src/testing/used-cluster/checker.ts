/**
 * Checks that a used cluster works like a new one:
 *
 * 1. Whatever would start on a new cluster starts here, with the same bytes.
 * 2. A start fetches no more than its worker lacks.
 * 3. When the faults that concern a model have ended, its starts and rollouts end within 15 s. Faults of other models do
 *    not count. A start during a fault may fail, but gets no other bytes than those of one version of its model.
 * 4. Without requests, transfers end. After everything is freed, the drives have only shared files of uncertain
 *    ownership, which stay until they are evicted.
 *
 * `node checker.ts SEED [--shrink] [--steps 3,17,20] [--log]` runs one history, or some of its steps.
 */

import { parseArgs } from "node:util";
import { messageOf } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { type Logger, silentLogger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { SkippingClock } from "../memory/skipping-clock.ts";
import type { Verdict } from "../teams/checker.ts";
import { Faults } from "./faults.ts";
import {
  faultKinds,
  formatStep,
  type History,
  historyOf,
  isOf,
  largeKinds,
  type Step,
  type UseKind,
} from "./history.ts";
import { LargeFaults } from "./large-faults.ts";
import { Stage } from "./stage.ts";
import { Users } from "./users.ts";

type Run = { readonly taken: readonly Step[]; readonly counts: Verdict["counts"]; readonly failure?: string };

const stepTimeoutMs = 30 * 60_000;

export async function checkUsedCluster(seed: number, { hasFaults = true } = {}): Promise<Verdict> {
  const { taken, counts, failure } = await run(historyOf(seed, hasFaults));
  const remedy = `shorten it: node src/testing/used-cluster/checker.ts ${seed} --shrink`;
  return { ticks: taken.length, counts, violation: failure && `${failure}\n${remedy}` };
}

export async function run({ workers, steps }: History, isLogged = false): Promise<Run> {
  using clock = await SkippingClock.start();
  const logger = isLogged ? consoleLogger(clock) : silentLogger;
  await using stage = await Stage.start(workers, clock, logger);
  await stage.untilWorkersAreLive();
  const users = new Users(stage);
  const [faults, large] = [new Faults(stage, users), new LargeFaults(stage)];
  const take = async (step: Step): Promise<void> => {
    if (isOf(faultKinds, step)) await faults.take(step);
    else if (isOf(largeKinds, step)) await large.take(step);
    else await users.take(step as Step<UseKind>);
    users.checkEngines();
  };
  for (const [index, step] of [...steps, undefined].entries()) {
    const name = step === undefined ? "the end" : formatStep(step);
    logger.info(`STEP ${name}`);
    using deadline = timeoutSignal(clock, stepTimeoutMs);
    try {
      await untilAborted(step === undefined ? users.finish() : take(step), deadline.signal);
    } catch (error) {
      const message = deadline.signal.aborted ? "the step does not end" : messageOf(error);
      return { taken: steps.slice(0, index + 1), counts: users.counts, failure: `at ${name}: ${message}` };
    }
  }
  return { taken: steps, counts: { ...users.counts, "virtual seconds": clock.monotonicMs() / 1000 } };
}

/** Drops ever smaller groups of steps while the failure begins with the same words. */
async function shrink(workers: History["workers"], failed: Run): Promise<Run> {
  const symptomOf = ({ failure }: Run) => failure?.split(": ")[1]?.replace(/\S*[\d/]\S*/g, "");
  let shortest = failed;
  for (let size = failed.taken.length >> 1; size > 0; size >>= 1) {
    for (let at = 0; at < shortest.taken.length;) {
      const next = await run({ workers, steps: shortest.taken.toSpliced(at, size) });
      if (symptomOf(next) === symptomOf(failed)) shortest = next;
      else at += size;
    }
  }
  return shortest;
}

function consoleLogger(clock: Clock, context: object = {}): Logger {
  const print = (message: string, fields?: object): void => {
    const text = JSON.stringify({ ...context, ...fields }, (_, value: unknown) =>
      value instanceof Error ? value.message : value,
    );
    console.log((clock.monotonicMs() / 1000).toFixed(3), message, text);
  };
  const child = (fields: object) => consoleLogger(clock, { ...context, ...fields });
  return { ...silentLogger, debug: print, info: print, warn: print, error: print, child };
}

async function main(): Promise<number> {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: { shrink: { type: "boolean" }, steps: { type: "string" }, log: { type: "boolean" } },
  });
  const { workers, steps } = historyOf(Number(positionals[0]));
  const chosen = values.steps?.split(",").flatMap((number) => steps[Number(number)] ?? []) ?? steps;
  const first = await run({ workers, steps: chosen }, values.log);
  if (first.failure === undefined) return 0;
  const { taken, failure } = values.shrink === true ? await shrink(workers, first) : first;
  for (const step of taken) console.log(steps.indexOf(step), formatStep(step));
  console.log(failure);
  return 1;
}

if (import.meta.main) process.exitCode = await main();
