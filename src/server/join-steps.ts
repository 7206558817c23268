/**
 * The steps of joining a master, shared by `cluster add` and `master --join`. Every step is idempotent, so an
 * interrupted join is completed by running it again.
 */

import type { MasterStatus } from "../base/cluster.ts";
import { HeadpondError } from "../base/errors.ts";
import type { MasterId } from "../base/ids.ts";
import { backticked } from "../base/shell.ts";
import type { Membership } from "../client/membership.ts";
import type { Clock } from "../io/clock.ts";

export type JoinParts = {
  readonly membership: Membership;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  /** Receives periodic progress messages. */
  readonly note: (text: string) => void;
  /** Maximum wait for a learner. Default: no limit. */
  readonly timeoutMs?: number;
};

const pollMs = 100;
/** Interval between progress messages. */
const noteMs = 2000;
/** A learner within this many entries catches up during the promotion. */
const caughtUpEntries = 1000;
/**
 * A learner also counts as caught up if it has everything committed this long ago. Its report is up to a second old,
 * and more than `caughtUpEntries` may be written in that time.
 */
const levelMs = 2000;

/** Returns false if it is already a member at this address. */
export async function joinAsLearner(parts: JoinParts, id: MasterId, address: string): Promise<boolean> {
  const added = await parts.membership.add(id, address, { signal: parts.signal });
  if (added) parts.note(`${id} at ${address} joins as a learner`);
  return added;
}

/** Waits for the learner and promotes it. Returns false if it is already a voter. */
export async function promoteWhenLevel(parts: JoinParts, id: MasterId): Promise<boolean> {
  const member = await waitUntilLevel(parts, id);
  if (member.voter) return false;
  return parts.membership.promote(id, { signal: parts.signal });
}

/** Waits until the learner has nearly caught up. Rejects with `not-found` if it is no longer a member. */
export async function waitUntilLevel(parts: JoinParts, id: MasterId): Promise<MasterStatus> {
  const { membership, clock, signal, note, timeoutMs = Number.POSITIVE_INFINITY } = parts;
  const endMs = clock.monotonicMs() + timeoutMs;
  let notedMs = clock.monotonicMs();
  const commits: { readonly atMs: number; readonly index: number }[] = [];
  for (;;) {
    const { members, commitIndex } = await membership.members({ signal });
    const longAgoMs = clock.monotonicMs() - levelMs;
    commits.push({ atMs: clock.monotonicMs(), index: commitIndex });
    while ((commits[1]?.atMs ?? Number.POSITIVE_INFINITY) <= longAgoMs) commits.shift();
    const [before] = commits;
    const longCommitted = before !== undefined && before.atMs <= longAgoMs ? before.index : Number.POSITIVE_INFINITY;
    const member = members.find((candidate) => candidate.id === id);
    if (member === undefined) {
      const known = members.map((candidate) => candidate.id).join(", ");
      throw new HeadpondError("not-found", `${id} is not a member of the cluster: its members are ${known}`);
    }
    const isCaughtUp = member.lagEntries <= caughtUpEntries || member.appliedIndex >= longCommitted;
    if (member.voter || (member.reachable === true && isCaughtUp)) return member;
    const progress =
      member.reachable === true
        ? `${id} has ${member.appliedIndex} of ${commitIndex} entries`
        : `${id} cannot be reached at ${member.journalAddress}: ${adviceOf(member)}`;
    if (clock.monotonicMs() >= endMs) {
      throw new HeadpondError("timeout", `${id} is not a voter yet, run the command again to continue: ${progress}`);
    }
    if (clock.monotonicMs() - notedMs >= noteMs) {
      notedMs = clock.monotonicMs();
      note(progress);
    }
    await clock.sleep(pollMs, signal);
  }
}

function adviceOf({ id, awaited, notReady }: MasterStatus): string {
  if (notReady !== undefined) return notReady;
  if (awaited !== true) return "is it running?";
  return `is it running, and is that the address of its journal? If not, end this, ${backticked`headpond cluster remove ${id}`}, and add it again`;
}
