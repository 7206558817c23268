/** The evidence on which a version is judged: how its engines fare, whatever runs them. All ranks of one count once. */

import { Count, oneOf, type Static, Type } from "../schema.ts";

/** Each engine is in one of the required counts. The optional ones are absent if they are 0. */
export const EngineCounts = Type.Object({
  /** They have stayed ready. */
  ready: Count,
  /** They have started or crashed, and their deadline has not passed. */
  starting: Count,
  /** They are not ready at their deadline, in a workload that ran the previous version and has not changed otherwise. */
  failed: Count,
  /** They fail, but their workload is at fault. */
  excused: Count,
  /** They wait for a node, an image or a volume. */
  pending: Count,
  /** They had started when they were last observed, which is too long ago. */
  unobserved: Count,
  /** They have crashed and not recovered, beyond as many as did so before. */
  crashed: Type.Optional(Count),
  /** They have `failed` before their deadline, while all wanted pods still serve an earlier version. */
  uncompared: Type.Optional(Count),
});
export type EngineCounts = Static<typeof EngineCounts>;

export const noEngines: EngineCounts = { ready: 0, starting: 0, failed: 0, excused: 0, pending: 0, unobserved: 0 };

export const verdicts = ["good", "bad", "unknown"] as const;
export const Judgement = Type.Object({
  verdict: oneOf(...verdicts),
  engines: EngineCounts,
  /** The verdict would be bad, but another team's engines have yet to try the version. */
  isDeferred: Type.Optional(Type.Boolean()),
});
export type Judgement = Static<typeof Judgement>;

const labels = {
  ready: "ready",
  failed: "failed",
  starting: "starting",
  pending: "pending",
  excused: "failing for other reasons",
  unobserved: "not observed",
};
const kinds = Object.keys(labels) as (keyof typeof labels)[];
const optionalKinds = ["crashed", "uncompared"] as const;

export function sumEngines(all: readonly EngineCounts[]): EngineCounts {
  return countsOf((kind) => all.reduce((sum, counts) => sum + (counts[kind] ?? 0), 0));
}

export function withoutEngines(all: EngineCounts, some: EngineCounts): EngineCounts {
  return countsOf((kind) => Math.max(0, (all[kind] ?? 0) - (some[kind] ?? 0)));
}

function countsOf(count: (kind: keyof EngineCounts) => number): EngineCounts {
  const counts = { ...noEngines };
  for (const kind of kinds) counts[kind] = count(kind);
  for (const kind of optionalKinds) if (count(kind) > 0) counts[kind] = count(kind);
  return counts;
}

/** The engines that have tried the version, and count for or against it. */
export function triedBy({ ready, starting, failed, unobserved }: EngineCounts): number {
  return ready + starting + failed + unobserved;
}

/** What is left of an old observation. */
export function asUnobserved(engines: EngineCounts): EngineCounts {
  return { ...noEngines, unobserved: triedBy(engines) };
}

/** `engines: 7 ready, 1 failed` */
export function describeEngines(engines: EngineCounts): string {
  const counts = kinds.flatMap((kind) => (engines[kind] === 0 ? [] : `${engines[kind]} ${labels[kind]}`));
  return counts.length === 0 ? "no engine runs it" : `engines: ${counts.join(", ")}`;
}
