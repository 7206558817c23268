/**
 * Turns a seed into steps, without I/O. Each step is valid after any others, so a history can be shrunk by dropping some.
 * Steps often return to a recent version and its worker, because that is where a cluster has something to remember.
 */

import { Random } from "../../base/random.ts";
import { type Version, versions } from "./models.ts";

const weights = {
  start: 30,
  "start and stay": 6,
  "start by alias": 4,
  "start everywhere": 2,
  "read from hub": 4,
  "read from s3": 2,
  "read from files": 2,
  stop: 4,
  publish: 2,
  "set alias": 2,
  free: 3,
  prune: 2,
  delete: 4,
  "delete in store": 1,
  "state wrong digest": 2,
  remount: 3,
  "add token": 2,
  "remove tokens": 1,
  drain: 3,
  elect: 1,
  "restart masters": 1,
  "restart worker": 1,
  "kill worker": 1,
  pause: 4,
  rest: 1,
};

type Kind = keyof typeof weights;
/** Each kind uses the fields that it needs. */
export type Step = { readonly kind: Kind; readonly version: Version; readonly worker: string };
export type History = { readonly workers: readonly string[]; readonly steps: readonly Step[] };

const stepCount = 80;
/** These wait for transfers to end, which costs as much as twenty starts. */
const slowKinds: readonly Kind[] = ["drain", "rest", "state wrong digest"];
const slowStepsMax = 4;
const recentSteps = 6;

export function historyOf(seed: number): History {
  const random = new Random(seed);
  const workers = random.chance(0.75) ? ["w1", "w2"] : ["w1", "w2", "w3"];
  // Restarts and tokens clear what other steps have left, so each history has its own mix, and lacks some kinds.
  const kinds = (Object.keys(weights) as Kind[]).flatMap((kind) =>
    Array<Kind>(weights[kind] * (kind === "start" ? 1 : random.pick([0, 1, 1, 1, 2, 2]))).fill(kind),
  );
  const steps: Step[] = [];
  let slowSteps = 0;
  while (steps.length < stepCount) {
    const kind = random.pick(kinds);
    if (slowKinds.includes(kind) && ++slowSteps > slowStepsMax) continue;
    const returns = steps.length > 0 && random.chance(kind === "start" ? 0.4 : 0.7);
    const other = { version: random.pick(versions), worker: random.pick(workers) };
    const step = { ...(returns ? random.pick(steps.slice(-recentSteps)) : other), kind };
    // While the former copies are cached, they hide what a deletion or a remount has left behind.
    if (/^(delete|prune|remount)/.test(kind) && random.chance(0.5)) steps.push({ ...step, kind: "free" });
    steps.push(step);
    // Only a start shows what a change has left behind.
    if (!/^(start|read|pause)/.test(kind) && random.chance(0.5)) steps.push({ ...step, kind: "start" });
  }
  // The rule on transfers needs these.
  for (const kind of ["state wrong digest", "drain"] as const) {
    if (steps.some((step) => step.kind === kind)) continue;
    const at = random.between(stepCount / 2, stepCount);
    steps.splice(at, 0, { ...random.pick(steps.slice(at - recentSteps, at)), kind });
  }
  return { workers, steps };
}

export function formatStep({ kind, version, worker }: Step): string {
  return `${kind} (${version.name}, ${worker})`;
}
