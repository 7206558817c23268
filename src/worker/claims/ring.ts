/**
 * Decides the ring membership of a load; pure. A worker that is slow, late or silent is set apart until it has caught
 * up. Late workers form a tail behind the ring; the others take blocks from all members in rotation and forward none.
 * If two successive neighbours fall behind the same
 * worker, that worker is the slow sender: it is set apart, and they return.
 */

import type { WorkerId } from "../../base/ids.ts";
import { blocksBehind, meanRate, type Participant, recentRate, timeBehind } from "./participant.ts";
import { placeOf, type RingPlan } from "./route.ts";

export type LagLimits = {
  /** A worker that lags its upstream neighbour by this much is set apart. */
  readonly lagMs: number;
  /** It must also lag by at least this many blocks, because small files leave no time to measure. */
  readonly lagBlocks: number;
  /** How long a worker stays out of the ring the first time. Doubles each time. */
  readonly apartMs: number;
};

/** If a larger fraction falls behind, the cause is elsewhere and the rings stay unchanged. */
const apartShareMax = 0.35;
/** A worker set apart that reaches this fraction of its former neighbour's rate is not slow: the neighbour was. */
const fastShare = 0.7;
/**
 * A worker that lost time once but now reaches this fraction of its neighbour's rate would not be faster elsewhere.
 * Setting it apart costs all workers time, and new connections are uneven, so a slightly slow one is observed for
 * longer.
 */
const steady = [
  { windowMs: 800, share: 0.35 },
  { windowMs: 1500, share: 0.75 },
] as const;
const fastWindowMs = 1000;
/** With up to this many participants, late workers normally stay in the tail for the whole file. */
export const tailedMax = 32;
/** A late worker that has caught up at this multiple of the front's rate is being held up by the ring. */
const fasterFactor = 1.3;
/** In a shorter ring, a slow receiver cannot be told from a slow sender. */
const judgedRingMin = 3;
/** A late worker keeps its place in the tail while it reaches this fraction of its source's rate. */
const tailShareMin = 0.6;
/** How far a worker may lag, whatever its rate, behind a neighbour that waits only for its claims. */
const awaitedLagMs = 3000;

/**
 * Compares the worker that just reported with its upstream neighbour. `lateMs`: the current typical report delay.
 * Returns whether the rings changed.
 */
export function judge(
  participants: ReadonlyMap<WorkerId, Participant>,
  plan: RingPlan,
  judged: Participant,
  limits: LagLimits,
  lateMs: number,
  nowMs: number,
): boolean {
  if (judged.apart)
    return comeBack(participants, judged, limits, nowMs) || moveToEnd(participants, plan, judged, limits, nowMs);
  const before = neighbour(participants, plan, judged.worker);
  if (before === undefined || judged.done || plan.ring.length < judgedRingMin) return false;
  const lagMs = timeBehind(before, judged);
  const lagBlocks = blocksBehind(before, judged);
  // Such a neighbour advances only at this worker's pace, so the lag stays constant and the rates are equal.
  const isAwaited = !before.done && before.have.count + judged.claims.size >= before.have.length;
  if (isAwaited && lagBlocks > limits.lagBlocks && lagMs > awaitedLagMs && !areManySlow(participants)) {
    standApart(judged, limits, nowMs);
    return true;
  }
  if (judged.fedBy !== before.worker) {
    judged.fedBy = before.worker;
    judged.fedSinceMs = nowMs;
    judged.lagMinMs = lagMs;
    judged.lagMinBlocks = lagBlocks;
  }
  // Lag from before it joined this neighbour does not count.
  judged.lagMinMs = Math.min(judged.lagMinMs, lagMs);
  judged.lagMinBlocks = Math.min(judged.lagMinBlocks, lagBlocks);
  const isBehind = lagBlocks - Math.max(0, judged.lagMinBlocks) > limits.lagBlocks;
  if (!isBehind || lagMs - judged.lagMinMs < limits.lagMs + lateMs) return false;
  // A worker that joined ahead of the file's turn kept up with the previous file, so it is first observed.
  const hasKeptUp = (judged.marks[0]?.progress ?? 0) < 0;
  const isSteady = steady.every(({ windowMs, share }) => keepsUp(judged, before, windowMs, share) ?? hasKeptUp);
  if (isSteady || nowMs - judged.fedSinceMs < 2 * limits.lagMs) return false;
  const other = before.victim === undefined ? undefined : participants.get(before.victim);
  if (
    other !== undefined &&
    other !== judged &&
    other.apart &&
    !before.done &&
    keepsUp(other, before, fastWindowMs, fastShare) === true
  ) {
    standApart(before, limits, nowMs);
    before.victim = undefined;
    other.apart = false;
    other.fedBy = undefined;
    return true;
  }
  if (areManySlow(participants)) return false;
  before.victim = judged.worker;
  standApart(judged, limits, nowMs);
  return true;
}

/** Moves a late worker to the end of the tail if it is much slower than its source, because it delays those behind it. */
function moveToEnd(
  participants: ReadonlyMap<WorkerId, Participant>,
  { ring, tail = [] }: RingPlan,
  judged: Participant,
  limits: LagLimits,
  nowMs: number,
): boolean {
  const at = tail.indexOf(judged.worker);
  const before = at === -1 ? undefined : participants.get((tail[at - 1] ?? ring[0]) as WorkerId);
  if (before === undefined || at === tail.length - 1) return false;
  if (judged.fedBy !== before.worker) {
    judged.fedBy = before.worker;
    judged.fedSinceMs = nowMs;
  }
  if (nowMs - judged.fedSinceMs < fastWindowMs || blocksBehind(before, judged) <= limits.lagBlocks) return false;
  if (keepsUp(judged, before, fastWindowMs, tailShareMin) !== false) return false;
  judged.tailedMs = nowMs;
  // The rates of the workers behind it were its fault, so all are observed again.
  for (const worker of tail) (participants.get(worker) as Participant).fedBy = undefined;
  return true;
}

/** Undefined if either has not been observed for that long. */
function keepsUp(worker: Participant, other: Participant, windowMs: number, share: number): boolean | undefined {
  const its = recentRate(worker, windowMs);
  const others = recentRate(other, windowMs);
  return its === undefined || others === undefined ? undefined : its >= others * share;
}

function areManySlow(participants: ReadonlyMap<WorkerId, Participant>): boolean {
  let count = 0;
  for (const { apart, tailedMs, done } of participants.values()) if (apart && tailedMs === undefined && !done) count++;
  return count >= Math.max(1, participants.size * apartShareMax);
}

function standApart(participant: Participant, limits: LagLimits, nowMs: number): void {
  participant.apart = true;
  participant.apartUntilMs = nowMs + limits.apartMs * 2 ** participant.apartCount;
  participant.apartCount++;
}

function comeBack(
  participants: ReadonlyMap<WorkerId, Participant>,
  judged: Participant,
  limits: LagLimits,
  nowMs: number,
): boolean {
  if (nowMs < judged.apartUntilMs) return false;
  let front: Participant = judged;
  for (const other of participants.values()) if (other.progress > front.progress) front = other;
  if (judged.tailedMs !== undefined && !judged.done && participants.size <= tailedMax) {
    // Entering the ring gives a neighbour two followers for the blocks in flight. That pays only if the ring is slower
    // than the tail: one of its members may be slow, which a short ring cannot reveal.
    const own = meanRate(judged);
    const fronts = meanRate(front);
    const isFaster = own !== undefined && fronts !== undefined && own >= fasterFactor * fronts;
    if (!isFaster || blocksBehind(front, judged) > limits.lagBlocks) return false;
    for (const other of participants.values()) {
      if (other.tailedMs !== undefined && blocksBehind(front, other) <= limits.lagBlocks) enterRing(other);
    }
    return true;
  }
  const isNear = blocksBehind(front, judged) <= limits.lagBlocks;
  // A new table does not know yet when the first worker was at this one's position.
  const isKnown = (front.marks[0]?.progress ?? Number.POSITIVE_INFINITY) <= judged.progress;
  if (!judged.done && !isNear && (!isKnown || timeBehind(front, judged) > limits.lagMs / 2)) return false;
  enterRing(judged);
  return true;
}

function enterRing(participant: Participant): void {
  participant.apart = false;
  participant.tailedMs = undefined;
  participant.fedBy = undefined;
}

/**
 * When a table starts, sets apart workers that lack more than `blocksMax` blocks that half of the others have: they
 * would delay their successors. Returns whether there were any.
 */
export function leaveLateOnesApart(participants: Iterable<Participant>, blocksMax: number): boolean {
  const loading = [...participants].filter(({ done }) => !done).sort((a, b) => a.have.count - b.have.count);
  const middle = loading[loading.length >> 1]?.have.count ?? 0;
  const late = loading.filter(({ apart, have }) => !apart && middle - have.count > blocksMax);
  for (const participant of late) participant.apart = true;
  return late.length > 0;
}

/** The worker's upstream neighbour, if it is always the same one. */
function neighbour(
  participants: ReadonlyMap<WorkerId, Participant>,
  plan: RingPlan,
  worker: WorkerId,
): Participant | undefined {
  const { ring, rings } = plan;
  const at = placeOf(plan, worker);
  if (at === -1) return undefined;
  const before = rings === 1 ? (at - 1 + ring.length) % ring.length : at - rings;
  return participants.get(ring[before] as WorkerId);
}

/** Builds the rings in rank order, which is by location first, so that few blocks travel far. */
export function ringOf(participants: Iterable<Participant>): RingPlan {
  const all = [...participants];
  const feeding = all.filter(({ apart, quiet }) => !apart && !quiet);
  const ring = (feeding.length > 0 ? feeding : all)
    .sort((a, b) => (a.rank < b.rank ? -1 : 1))
    .map(({ worker }) => worker);
  const rings = ringsFor(ring.length);
  const late = all
    .filter(({ tailedMs, quiet }) => tailedMs !== undefined && !quiet)
    .sort((a, b) => (a.tailedMs ?? 0) - (b.tailedMs ?? 0));
  const tail = feeding.length > 0 && late.length > 0 ? { tail: late.map(({ worker }) => worker) } : {};
  if (rings === 1) return { ring, rings, ...tail };
  // One feeder more than rows: each sends a copy to every row, and this leaves some headroom.
  const every = Math.floor(ring.length / (rings + 1));
  const feeders = Array.from({ length: rings + 1 }, (_, i) => ring[i * every] as WorkerId);
  const isFeeder = new Set(feeders);
  return { ring: ring.filter((worker) => !isFeeder.has(worker)), rings, feeders, ...tail };
}

/** In a longer ring the last workers would get blocks noticeably later, so it is split into parallel rows. */
const ringLengthMax = 128;
/**
 * Each feeder sends one copy of a block per ring. With the usual number of concurrent claims, this many fill its
 * uplink.
 */
const ringsMax = 8;

export function ringsFor(workers: number): number {
  return Math.min(ringsMax, Math.max(1, Math.round(workers / ringLengthMax)));
}
