/** Says what a version that is not READY waits for, and decides when its load counts as failed. */

import { rolloutLimits } from "../../base/models/rollouts.ts";
import { formatDuration } from "../../base/units.ts";
import type { LoadProblem, RolloutFacts } from "./facts.ts";
import type { NameLoad, View } from "./name-loads.ts";
import { isInStore, type Version } from "./versions.ts";
import type { Cause, LoadWait } from "./waits.ts";

/** A problem may concern a worker that the rollout does not wait for, so it counts only after this long without a byte. */
const problemMs = 10_000;

export function checkWait(version: Version, facts: RolloutFacts): Cause {
  const { failure } = facts.checkOf(version);
  if (failure !== undefined)
    return { cause: "checking", problem: "unreadable", reason: `its files could not be checked: ${failure}` };
  // Its load begins before the last check.
  const problem = facts.loadProblemOf(version);
  return { cause: "checking", reason: "its files are being checked", ...(problem && asWait(problem)) };
}

function asWait({ cause, ...rest }: LoadProblem): Omit<Cause, "cause"> {
  return { problem: cause, ...rest };
}

/** Only for loads that are not complete. */
export function loadWait(loads: readonly NameLoad[], facts: RolloutFacts): LoadWait {
  if (loads.length === 0) return { cause: "loading", reason: "it is being loaded" };
  const { idleMs } = facts.progressOf(loads);
  let passing: LoadProblem | undefined;
  for (const load of loads) {
    const { decision, version, areas } = load;
    if (areas.length === 0) {
      const reason = `no running worker matches --to ${decision.governing?.rule.policy.to}`;
      return { cause: "failed", problem: "no-workers", reason };
    }
    if (!isInStore(version)) return { cause: "failed", reason: "it was overwritten in its store before it was loaded" };
    const problem = problemOf(load, facts);
    if (problem?.cause === "room" && isMakingRoom(load, facts))
      return {
        cause: "loading",
        ...asWait(problem),
        reason: `${problem.reason}, until the previous version is freed`,
        isIdle: true,
      };
    if (problem !== undefined && (idleMs >= problemMs || !facts.isLoading(version)))
      return { cause: "failed", ...asWait(problem) };
    passing ??= problem;
  }
  if (idleMs >= rolloutLimits.stalledMs)
    return { cause: "failed", reason: `no byte of it has arrived for ${formatDuration(rolloutLimits.stalledMs)}` };
  if (passing !== undefined) return { cause: "loading", ...asWait(passing) };
  const { ready, wanted } = copiesOf(loads, facts);
  return { cause: "loading", reason: `it is READY on ${ready} of ${wanted} target workers` };
}

/** Whether the version lacks only the space of one that its policy frees, now or behind the last gate. */
export function isMakingRoom({ decision, version }: View, facts: RolloutFacts): boolean {
  const { governing, versions, leaving, overQuota } = decision;
  if (governing?.rule.policy.makeRoom !== true || overQuota?.has(version) === true || !facts.lacksSpace(version))
    return false;
  return versions.some(
    (each) =>
      each !== version &&
      (each.isAliased || leaving.includes(each)) &&
      (facts.readyOn(each).length > 0 || facts.wasJustFreed(each)),
  );
}

export function problemOf({ decision, version }: View, facts: RolloutFacts): LoadProblem | undefined {
  const reason = decision.overQuota?.get(version);
  return reason === undefined ? facts.loadProblemOf(version) : { cause: "room", reason, code: "over-quota" };
}

export function copiesOf(loads: readonly NameLoad[], facts: RolloutFacts): { ready: number; wanted: number } {
  const counts = { ready: 0, wanted: 0 };
  for (const load of loads) {
    const ready = facts.readyOn(load);
    for (const { workers, copies } of load.areas) {
      counts.ready += Math.min(copies, ready.filter((id) => workers.has(id)).length);
      counts.wanted += copies;
    }
  }
  return counts;
}
