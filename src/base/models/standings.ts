/**
 * Decides whether failing engines count against the version of an alias, for pods and for `run --reload` alike. They do
 * only if undoing that version is likely to repair them. It says nothing about whose engines may judge a version.
 */

import { type EngineCounts, noEngines } from "./engine-counts.ts";

/** An engine that has crashed this often on a version has failed before its deadline. */
export const crashesMax = 3;

/** What is known about a workload, or a single engine, on the present version of one of its aliases. */
export type Circumstances = {
  readonly previous: "worked" | "failed" | "unknown";
  /** Most of its engines have been ready on this version. */
  readonly hasRun?: boolean;
  /** Its failures began after a change that Headpond cannot undo, such as a new image. A restart is no change. */
  readonly isEdited?: boolean;
  /** Another of its aliases has moved since it first ran this version. Aliases that move together share the blame. */
  readonly hasLaterMove?: boolean;
  readonly failsOnEarlier?: boolean;
  /** It has another version, or has answered on this one and may only be busy. */
  readonly isInconclusive?: boolean;
};

type Rule = {
  readonly applies: (circumstances: Circumstances) => boolean | undefined;
  /** Why its failures say nothing about the version. */
  readonly excuse: string;
};

/** The first that applies is the standing. If none does, it is `on-trial`. */
const excuses = {
  inconclusive: {
    applies: ({ isInconclusive }) => isInconclusive,
    excuse: "it has not failed on this version",
  },
  broken: {
    applies: ({ previous, hasRun }) => previous === "failed" && hasRun !== true,
    excuse: "the workload did not run the previous version either",
  },
  "failing-elsewhere": {
    applies: ({ failsOnEarlier }) => failsOnEarlier,
    excuse: "its pods on an earlier version fail too",
  },
  edited: {
    applies: ({ isEdited }) => isEdited,
    excuse: "the workload has changed in other ways too",
  },
  bystander: {
    applies: ({ hasLaterMove }) => hasLaterMove,
    excuse: "it ran this version until another of its models changed",
  },
  unproven: {
    applies: ({ previous }) => previous !== "worked",
    excuse: "the workload did not run the previous version either",
  },
} satisfies Record<string, Rule>;

export type Standing = keyof typeof excuses | "on-trial";

export function standingIn(circumstances: Circumstances): Standing {
  const found = Object.entries(excuses).find(([, { applies }]) => applies(circumstances) === true);
  return (found?.[0] as Standing | undefined) ?? "on-trial";
}

export function excuseOf(standing: Standing): string | undefined {
  return standing === "on-trial" ? undefined : excuses[standing].excuse;
}

/** `troubled` engines have crashed or lost their readiness, and may still recover. `crashed` ones are troubled or failed. */
export type Tally = Readonly<Record<"ready" | "starting" | "troubled" | "failed" | "pending" | "crashed", number>>;

/** `failedBefore`: as many failed on the previous version, e.g. on a broken GPU. */
export function countEngines(standing: Standing, tally: Tally, failedBefore: number): EngineCounts {
  const { ready, starting, troubled, failed, pending } = tally;
  const counts = { ...noEngines, ready, pending };
  // The starts of a broken workload are no trial, and must not dilute the later failures of the others.
  if (standing === "broken") return { ...counts, excused: starting + troubled + failed };
  if (standing !== "on-trial") return { ...counts, starting, excused: troubled + failed };
  const crashed = tally.crashed - failedBefore;
  return {
    ...counts,
    starting: starting + troubled,
    [failed <= failedBefore ? "excused" : "failed"]: failed,
    ...(crashed > 0 && { crashed }),
  };
}
