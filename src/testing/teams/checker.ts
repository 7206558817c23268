/**
 * Checks that teams are independent. A history runs without team A, with it, and with it while no files are shared, and
 * team B must get the same outcomes. `node checker.ts SEED` prints the verdict as JSON, and does not shrink.
 */

import { messageOf } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { type History, historyOf, type Step } from "./history.ts";
import { Stage } from "./stage.ts";
import { TeamA } from "./team-a.ts";
import { type Outcome, TeamB } from "./team-b.ts";

export type Verdict = {
  readonly violation: string | undefined;
  /** The number of steps. */
  readonly ticks: number;
  readonly counts: Readonly<Record<string, number>>;
};

type Outcomes = ReadonlyMap<Step, Outcome>;
type Failure = { readonly step: Step; readonly message: string };
type Run = { readonly outcomes: Outcomes; readonly counts: Verdict["counts"]; readonly failure?: Failure };

const variants = [
  { name: "without team A", hasA: false, isSharing: true },
  { name: "with team A", hasA: true, isSharing: true },
  { name: "with team A and sharing=off", hasA: true, isSharing: false },
];
/** Only ends a step that hangs. Its clock pauses while the process is stalled. */
const stepTimeoutMs = 60_000;
const hangs = "the step does not end";
const shrinkRunsMax = 30;
/** Beside team A, a start shares the link, and misses turns between its requests. Behind the prefetch it would need 16. */
const waitMultipleMax = 8;

export async function checkTeams(seed: number, { shrinks = true } = {}): Promise<Verdict> {
  const history = historyOf(seed);
  const ticks = history.steps.length;
  const counts: Record<string, number> = { [history.layout.name]: 1 };
  let expected: Outcomes | undefined;
  for (const { name, hasA, isSharing } of variants) {
    const runOf = (steps: readonly Step[]) => run({ ...history, steps }, isSharing, expected);
    const steps = history.steps.filter(({ actor }) => hasA || actor !== "A");
    const { outcomes, failure, counts: own } = await runOf(steps);
    if (failure !== undefined) {
      const { step, message } = failure;
      const taken = steps.slice(0, steps.indexOf(step) + 1);
      const stillFails = async (fewer: readonly Step[]) => (await runOf(fewer)).failure?.step === step;
      const shown = shrinks && message !== hangs ? await shrink(taken, stillFails) : taken;
      const lines = [
        `${history.layout.name}, ${name}, at "${step.kind}" of ${step.actor}: ${message}`,
        ...shown.map((each) => `  ${Object.values(each).join("  ")}`),
        `repeat it: npm run soak -- teams --seed ${seed} --seeds 1`,
      ];
      return { ticks, counts, violation: lines.join("\n") };
    }
    expected ??= outcomes;
    for (const [key, count] of Object.entries(own)) counts[key] = (counts[key] ?? 0) + count;
  }
  return { ticks, counts, violation: undefined };
}

async function run(history: History, isSharing: boolean, expected: Outcomes | undefined): Promise<Run> {
  await using stage = await Stage.start(history, isSharing);
  const b = await TeamB.join(stage);
  const a = new TeamA(stage, b);
  const outcomes = new Map<Step, Outcome>();
  const take = async (step: Step): Promise<void> => {
    if (step.actor === "A") await a.take(step);
    else if (step.actor === "B") outcomes.set(step, await b.take(step));
    else await stage.operate(step);
    compare(outcomes.get(step), expected?.get(step));
    stage.checkByteCounts();
    await b.checkAfter(step);
  };
  for (const step of history.steps) {
    using deadline = timeoutSignal(stage.clock, stepTimeoutMs);
    try {
      await untilAborted(take(step), deadline.signal);
    } catch (error) {
      return { outcomes, counts: {}, failure: { step, message: deadline.signal.aborted ? hangs : messageOf(error) } };
    }
  }
  return { outcomes, counts: a.counts };
}

function compare(outcome: Outcome | undefined, alone: Outcome | undefined): void {
  if (outcome === undefined || alone === undefined) return;
  if (outcome.text !== alone.text) throw new Error(`team B gets ${outcome.text}, but alone it got ${alone.text}`);
  if (outcome.wait > waitMultipleMax * alone.wait)
    throw new Error(`team B waits for ${outcome.wait} requests to the store, but alone for ${alone.wait}`);
}

/** Drops steps of team A, in ever smaller groups. The last step stays. */
async function shrink(all: readonly Step[], stillFails: (steps: readonly Step[]) => Promise<boolean>) {
  let steps = all;
  const groups = [all.slice(0, -1).filter(({ actor }) => actor === "A")];
  for (const [runs, group] of groups.entries()) {
    if (runs === shrinkRunsMax || group.length === 0) break;
    const fewer = steps.filter((step) => !group.includes(step));
    if (await stillFails(fewer)) steps = fewer;
    else if (group.length > 1) groups.push(group.slice(0, group.length >> 1), group.slice(group.length >> 1));
  }
  return steps;
}

if (import.meta.main) console.log(JSON.stringify(await checkTeams(Number(process.argv[2]), { shrinks: false })));
