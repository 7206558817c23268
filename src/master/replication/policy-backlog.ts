/**
 * Decides in one pass which loads of policies go to the queue of jobs (jobs/running-loads.ts). That queue decides what
 * runs. The rest stay demands, which cost less than jobs and keep their order. Pure.
 *
 * The limits apply to each priority of each mount, so that a more urgent load, or another store's, always gets through.
 */

import type { Demand } from "./demand.ts";

export const backlogLimits = {
  /** Loads that are being planned, queued or running. This only protects the leader's time and memory. */
  activeMax: 256,
  /** New loads in one pass. */
  startsMax: 32,
} as const;

type Load = Pick<Demand, "priority" | "team">;
/** `waiting`: the teams that have a queued load, behind which another would only wait. */
type Lane = { activeCount: number; startCount: number; readonly waiting: Set<string | undefined> };

export class PolicyBacklog {
  readonly #lanes = new Map<string, Lane>();

  /** Counts a load of an earlier pass. */
  add(store: string, load: Load, isQueued: boolean): void {
    const lane = this.#laneOf(store, load);
    lane.activeCount++;
    if (isQueued) lane.waiting.add(load.team);
  }

  /** Counts a new load, if it may start. */
  admit(store: string, load: Load): boolean {
    const lane = this.#laneOf(store, load);
    const { activeMax, startsMax } = backlogLimits;
    if (lane.waiting.has(load.team) || lane.startCount >= startsMax || lane.activeCount >= activeMax) return false;
    lane.startCount++;
    lane.activeCount++;
    return true;
  }

  #laneOf(store: string, { priority }: Load): Lane {
    const create = (): Lane => ({ activeCount: 0, startCount: 0, waiting: new Set() });
    return this.#lanes.getOrInsertComputed(`${priority} ${store}`, create);
  }
}
