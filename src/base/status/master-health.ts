/**
 * A master's report on the progress of its writes, and what follows from it. Readiness, handovers, `doctor` and the
 * alerts all use `faultOf`, so they cannot disagree. Pure.
 */

import { Count, type Static, Type } from "../schema.ts";
import { isClearlySlower } from "../slowness.ts";
import { formatDuration } from "../units.ts";

export const MasterHealth = Type.Object({
  /** The last entry that it has, durable or not. */
  receivedIndex: Count,
  durableIndex: Count,
  /** The shortest of its recent writes to the journal's storage. One slow write does not raise it. */
  flushMs: Count,
  /** 0 until a write has succeeded. */
  lastFlushMs: Count,
  /** The age of its oldest unfinished write; 0 if there is none. */
  pendingMs: Count,
  /** For how long it has applied nothing, although it knows of further entries. */
  waitingMs: Count,
  /** Why it cannot write its log or its state. */
  error: Type.Optional(Type.String()),
  /** Time since it stepped down because its entries did not reach the others. Absent after ten minutes. */
  stalledAgoMs: Type.Optional(Count),
});
export type MasterHealth = Static<typeof MasterHealth>;

export const masterHealthLimits = {
  /** A master without progress for this long is not ready. */
  stuckMs: 10_000,
  /** A master that has stalled as leader is tried again after this long, and reported for twice as long. */
  stalledRetryMs: 300_000,
  /** `doctor` warns of flushes that take this long, on a disk and in a shared store. */
  slowDiskMs: 250,
  slowStoreMs: 1000,
  /** It also warns of a master that is clearly slower than another, by at least this much. */
  slowerMarginMs: 100,
} as const;

/** Why a master cannot be counted on to commit changes. */
export function faultOf(health: MasterHealth | undefined, isLeader: boolean): string | undefined {
  if (health === undefined) return undefined;
  const { error, pendingMs, waitingMs } = health;
  if (error !== undefined) return error;
  if (pendingMs >= masterHealthLimits.stuckMs) {
    return `a write to its journal has been pending for ${formatDuration(pendingMs)}: check its disk or the shared store`;
  }
  if (waitingMs < masterHealthLimits.stuckMs) return undefined;
  const waited = formatDuration(waitingMs);
  return isLeader
    ? `it leads, but has committed nothing for ${waited} although changes wait: check the other masters' disks, and whether large packets reach them (MTU)`
    : `it is behind the leader, and has applied nothing for ${waited}: unless it is receiving a checkpoint, check whether large packets reach it (MTU)`;
}

/**
 * Whether a master counts towards a Raft majority. One that cannot write its state still stores entries, and so does a
 * leader that waits for the others.
 */
export function storesEntries(health: MasterHealth | undefined, isLeader: boolean): boolean {
  const { pendingMs = 0, waitingMs = 0 } = health ?? {};
  return Math.max(pendingMs, isLeader ? 0 : waitingMs) < masterHealthLimits.stuckMs;
}

/** Whether a master is known to write without a fault, so that others can be compared with it. */
export function isProven(health: MasterHealth | undefined): health is MasterHealth {
  return health !== undefined && health.lastFlushMs > 0 && faultOf(health, false) === undefined;
}

/** The newest evidence of a master's write time. */
export function latestMs({ lastFlushMs, pendingMs }: MasterHealth): number {
  return Math.max(lastFlushMs, pendingMs);
}

type Measured = { readonly id: string; readonly health?: MasterHealth };

/** The findings about masters that are ready, but slow or unable to lead. `masters`: those that answer. */
export function checkProgress(masters: readonly Measured[], isShared: boolean, checkOf: (id: string) => string) {
  const stalledCount = masters.filter(({ health }) => health?.stalledAgoMs !== undefined).length;
  const slow = masters.flatMap((master) => {
    const message = slownessOf(master, masters, isShared);
    const remedy = `Check its ${isShared ? "path to the shared store" : "disk"}, and what else uses it.`;
    if (message === undefined) return [];
    return { code: "master-slow", check: checkOf(master.id), state: "warning", message, remedy } as const;
  });
  const stalled = masters.flatMap(({ id, health }) => {
    const agoMs = health?.stalledAgoMs;
    if (agoMs === undefined) return [];
    // While leadership passes from one such master to the next, none of them waits long enough to be unready.
    const state = stalledCount > 1 && agoMs < 2 * masterHealthLimits.stuckMs ? "problem" : "warning";
    const message = `stepped down ${formatDuration(agoMs)} ago, because its entries did not reach the other masters`;
    const remedy = "Check whether large packets from its node arrive (MTU, tunnels, firewalls).";
    return { code: "master-stalled", check: checkOf(id), state, message, remedy } as const;
  });
  return [...slow, ...stalled];
}

/** Describes a master whose writes complete, but slowly. `all` includes it. */
function slownessOf({ health }: Measured, all: readonly Measured[], isShared: boolean): string | undefined {
  if (health === undefined) return undefined;
  const { slowDiskMs, slowStoreMs, slowerMarginMs } = masterHealthLimits;
  const takes = `each write to its journal takes ${formatDuration(health.flushMs)} or more`;
  const faster = all.find(
    ({ health: other }) => isProven(other) && isClearlySlower(health.flushMs, latestMs(other), slowerMarginMs),
  );
  if (faster !== undefined)
    return `${takes}, against ${formatDuration(faster.health?.lastFlushMs ?? 0)} on ${faster.id}`;
  return health.flushMs >= (isShared ? slowStoreMs : slowDiskMs) ? takes : undefined;
}
