/** Checks of the masters as a group, shared by `doctor` and the console. */

import type { ClusterStatus } from "../cluster.ts";

export type Finding = {
  readonly check: string;
  readonly state: "ok" | "warning" | "problem";
  readonly message: string;
};

/** Checks that a majority of voters is alive, and would be after one more failure. */
export function checkVoters({ masters }: ClusterStatus): Finding {
  const voters = masters.filter(({ voter }) => voter);
  const live = voters.filter(({ reachable }) => reachable !== false).length;
  const majority = Math.floor(voters.length / 2) + 1;
  const message = `${live} of ${voters.length} live, ${majority} needed`;
  if (live < majority) return { check: "voters", state: "problem", message: `${message}: nothing can be changed` };
  if (live > majority) return { check: "voters", state: "ok", message };
  const advice = live < voters.length ? "bring back or replace the dead one" : "add one more master";
  return { check: "voters", state: "warning", message: `${message}: the loss of one more stops changes, ${advice}` };
}

/** Masters that have applied the same entries have the same state. */
export function checkStates({ masters }: Pick<ClusterStatus, "masters">): Finding {
  const known = masters.filter(({ digest, digestIndex, reachable }) => {
    return reachable !== false && digest !== "" && digestIndex !== undefined;
  });
  const byIndex = Map.groupBy(known, ({ digestIndex }) => digestIndex);
  for (const [index, rows] of byIndex) {
    if (new Set(rows.map(({ digest }) => digest)).size < 2) continue;
    const shown = rows.map(({ id, digest }) => `${id} ${digest}`).join(", ");
    return { check: "states", state: "problem", message: `they differ at entry ${index}: ${shown}` };
  }
  return { check: "states", state: "ok", message: "the same where the same entries are applied" };
}
