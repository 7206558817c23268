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

/** Each history has all of these, once its caches are full. */
export const faultKinds = [
  "store hangs",
  "store refuses",
  "store denies a directory",
  "replace worker",
  "fail drive",
  "overwrite",
  "unmount",
] as const;
const openKinds = ["start and keep open", "keep open without a lease"] as const;
export const largeKinds = ["outage during a large load", "deny one customer", "slow down one customer"] as const;

type PlainKind = keyof typeof weights;
export type UseKind = PlainKind | (typeof openKinds)[number];
export type FaultKind = (typeof faultKinds)[number];
export type LargeKind = (typeof largeKinds)[number];
/** Each kind uses the fields that it needs. */
export type Step<Kind = UseKind | FaultKind | LargeKind> = {
  readonly kind: Kind;
  readonly version: Version;
  readonly worker: string;
  /** The seed of its other choices. */
  readonly variant?: number;
};
export type History = { readonly workers: readonly string[]; readonly steps: readonly Step[] };

const stepCount = 80;
/** These wait for transfers to end, which costs as much as twenty starts. */
const slowKinds: readonly PlainKind[] = ["drain", "rest", "state wrong digest"];
const slowStepsMax = 4;
const recentSteps = 6;

/** Without `hasFaults`, it ends before the first fault of a store, a drive or a machine. */
export function historyOf(seed: number, hasFaults = true): History {
  const random = new Random(seed);
  const workers = random.chance(0.75) ? ["w1", "w2"] : ["w1", "w2", "w3"];
  // Restarts and tokens clear what other steps have left, so each history has its own mix, and lacks some kinds.
  const kinds = (Object.keys(weights) as PlainKind[]).flatMap((kind) =>
    Array<PlainKind>(weights[kind] * (kind === "start" ? 1 : random.pick([0, 1, 1, 1, 2, 2]))).fill(kind),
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
  if (hasFaults) steps.push(...faultSteps(random, workers, steps.slice(-recentSteps)));
  return { workers, steps };
}

export function isOf<Kind extends Step["kind"]>(kinds: readonly Kind[], step: Step): step is Step<Kind> {
  return kinds.includes(step.kind as Kind);
}

/** The steps on large drives come last, because no cache is full after them. */
function faultSteps(random: Random, workers: readonly string[], recent: readonly Step[]): Step[] {
  const stepOf = (kind: Step["kind"]): Step => {
    const other = { version: random.pick(versions), worker: random.pick(workers) };
    const { version, worker } = random.chance(0.5) ? random.pick(recent) : other;
    return { kind, version, worker, variant: random.between(1, 1e9) };
  };
  const others = [...openKinds, ...openKinds, "start", "start", "start", "stop", "stop", "free"] as const;
  const small = random.shuffle([...faultKinds, "fail drive" as const, ...others]);
  return [...small, ...random.shuffle([...largeKinds])].map(stepOf);
}

export function formatStep({ kind, version, worker }: Step): string {
  return `${kind} (${version.name}, ${worker})`;
}
