/**
 * Routes a claimed block through the workers of a load; pure. They form one or more rings, and a block is forwarded
 * from neighbour to neighbour while it arrives. Every uplink carries each block at most once, so all links stay busy
 * and none is oversubscribed.
 *
 * In a single ring a block enters at its claimant. With several rows, which keep paths short, dedicated feeders claim
 * the blocks. Each sends its blocks to the first worker of every row, and gets the other feeders' blocks from the last
 * workers, whose uplinks are otherwise idle.
 *
 * Workers that joined late form a chain behind the ring, so the ring sends one extra copy however many they are.
 */

import type { WorkerId } from "../../base/ids.ts";

export type RingPlan = {
  /** All workers of the load that pass blocks on, in ring order; row r is every `rings`-th of them, from r on. */
  readonly ring: readonly WorkerId[];
  /** How many rows stand side by side; 1: the ring is closed. */
  readonly rings: number;
  /** The claimants when there are several rows; they are in no row. */
  readonly feeders?: readonly WorkerId[] | undefined;
  /** Late workers, earliest first. Each takes its blocks from the one before it. */
  readonly tail?: readonly WorkerId[] | undefined;
};

/** Maximum number of sources for a block. The claimant is always the last one. */
const sourcesMax = 4;

/**
 * The peers that `self` asks for a block of `claimant`, best first; empty if `self` is the claimant. Every source is
 * nearer to the claimant, so this order cannot form a cycle.
 */
export function claimRoute(plan: RingPlan, self: WorkerId, claimant: WorkerId, block: number): readonly WorkerId[] {
  if (self === claimant) return [];
  const { ring, rings } = plan;
  const place = placeOf(plan, self);
  const at = placeOf(plan, claimant);
  if (rings > 1 && place !== -1) return upTheRow(plan, place, at, claimant);
  const feeder = plan.feeders?.indexOf(self) ?? -1;
  if (feeder !== -1) return fromTheLast(plan, feeder, claimant);
  // A worker outside the rings follows the tail, or takes blocks from all members in rotation.
  if (place === -1) {
    const { tail = [] } = plan;
    const inTail = tail.indexOf(self);
    const ahead = inTail === -1 ? [] : tail.slice(Math.max(0, inTail - 2), inTail).reverse();
    // The tail continues the block's path from its last worker, which sends it to no other.
    const first = inTail !== -1 && at !== -1 && rings === 1 ? at - 1 + ring.length : block;
    const chain = [...ahead, ...fromAll(ring, claimant, first)];
    return endWith(chain.slice(0, Math.min(sourcesMax, chain.indexOf(claimant) + 1)), claimant);
  }
  // A claimant outside the ring sends each block to one member, in rotation.
  const entry = at === -1 ? block % ring.length : at;
  const chain: WorkerId[] = [];
  for (let next = place; next !== entry && chain.length < sourcesMax;) {
    next = (next - 1 + ring.length) % ring.length;
    chain.push(ring[next] as WorkerId);
  }
  return endWith(chain, claimant);
}

/** Whether others take blocks from the worker. */
export function isFeeding(plan: RingPlan, worker: WorkerId): boolean {
  return placeOf(plan, worker) !== -1 || (plan.feeders ?? []).includes(worker);
}

const places = new WeakMap<RingPlan["ring"], ReadonlyMap<WorkerId, number>>();

/** A worker's position; -1 outside the rings. A ring never changes, so its positions are cached. */
export function placeOf({ ring }: RingPlan, worker: WorkerId): number {
  const known = places.getOrInsertComputed(ring, () => new Map(ring.map((member, at) => [member, at])));
  return known.get(worker) ?? -1;
}

function upTheRow({ ring, rings }: RingPlan, place: number, entry: number, claimant: WorkerId): readonly WorkerId[] {
  const chain: WorkerId[] = [];
  for (let next = place - rings; next >= 0 && chain.length < sourcesMax; next -= rings) {
    chain.push(ring[next] as WorkerId);
    if (next === entry) break;
  }
  return endWith(chain, claimant);
}

/** The last workers of the rows; each feeder other than the claimant starts with a different one. */
function fromTheLast(plan: RingPlan, feeder: number, claimant: WorkerId): readonly WorkerId[] {
  const { ring, rings, feeders = [] } = plan;
  const entry = placeOf(plan, claimant);
  const rows = Math.min(rings, ring.length);
  const first = (feeder - feeders.indexOf(claimant) - 1 + feeders.length) % feeders.length;
  const chain: WorkerId[] = [];
  for (let i = 0; i < rows && chain.length < sourcesMax - 1; i++) {
    const row = (first + i) % rows;
    const last = ring.length - 1 - ((ring.length - 1 - row) % rings);
    // A claimant inside a row feeds that row itself.
    if (last !== entry) chain.push(ring[last] as WorkerId);
  }
  return endWith(chain, claimant);
}

function fromAll(ring: readonly WorkerId[], claimant: WorkerId, first: number): readonly WorkerId[] {
  const chain: WorkerId[] = [];
  for (let i = 0; i < Math.min(sourcesMax - 1, ring.length); i++) {
    const worker = ring[(first + i) % ring.length] as WorkerId;
    if (worker !== claimant) chain.push(worker);
  }
  return endWith(chain, claimant);
}

function endWith(chain: WorkerId[], claimant: WorkerId): readonly WorkerId[] {
  if (chain.at(-1) === claimant) return chain;
  if (chain.length === sourcesMax) chain.pop();
  chain.push(claimant);
  return chain;
}
