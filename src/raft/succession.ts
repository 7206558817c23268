/** Chooses the voter that a leader hands over to. Pure. */

import { isClearlySlower } from "../base/slowness.ts";
import { commitWatchLimits } from "./commit-watch.ts";
import { voteResult } from "./quorum.ts";
import type { Configuration, NodeId, PeerHealth } from "./types.ts";

/** A voter that responds to the leader. */
export type Contender = PeerHealth & { readonly id: NodeId; readonly matchIndex: number };

/** The most advanced healthy voter among those whose disks are not clearly slower than another's. */
export function bestSuccessor(contenders: readonly Contender[]): NodeId | undefined {
  const all = contenders.filter(({ isHealthy }) => isHealthy);
  const healthy = all.every(({ hasStalled }) => hasStalled) ? all : all.filter(({ hasStalled }) => !hasStalled);
  const fastestMs = Math.min(...healthy.map(({ flushMs }) => flushMs ?? Number.POSITIVE_INFINITY));
  const isSlow = ({ flushMs = 0 }: Contender): boolean =>
    isClearlySlower(flushMs, fastestMs, commitWatchLimits.slowMarginMs);
  return mostAdvanced(healthy.filter((each) => !isSlow(each)));
}

/**
 * The successor of a leader that commits nothing. There is one only if a majority without the leader has nothing left
 * to write: then the entries do not reach them, and they can elect one of themselves. If they are still writing, their
 * disks are the cause, and no other leader would do better. Nor would one that has just had the same fault.
 */
export function successorOfStalled(contenders: readonly Contender[], configuration: Configuration): NodeId | undefined {
  const idle = contenders.filter(({ isIdle }) => isIdle);
  const votes = new Map(idle.map(({ id }) => [id, true]));
  return voteResult(configuration, votes) === "won"
    ? mostAdvanced(idle.filter(({ hasStalled }) => !hasStalled))
    : undefined;
}

export function mostAdvanced(contenders: readonly Contender[]): NodeId | undefined {
  return contenders.toSorted((a, b) => b.matchIndex - a.matchIndex)[0]?.id;
}
