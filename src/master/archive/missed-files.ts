/**
 * Counts the files that were deleted while they waited for their archive. A trainer that rotates checkpoints faster than
 * the store takes them leaves no whole one there, and its backlog stays too small and too young to show that. Pure.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { MountId } from "../../base/ids.ts";

/** Counts are kept per minute, for this many minutes. */
const minutesMax = 60;
const mountsMax = 10_000;

export class MissedFiles {
  /** Per mount and minute. */
  readonly #counts = new BoundedMap<MountId, Map<number, number>>({ entriesMax: mountsMax });

  add(mountId: MountId, nowMs: number): void {
    const counts = this.#recent(mountId, nowMs);
    counts.set(minuteOf(nowMs), (counts.get(minuteOf(nowMs)) ?? 0) + 1);
    this.#counts.set(mountId, counts);
  }

  /** In the last hour. */
  count(mountId: MountId, nowMs: number): number {
    return [...this.#recent(mountId, nowMs).values()].reduce((sum, count) => sum + count, 0);
  }

  #recent(mountId: MountId, nowMs: number): Map<number, number> {
    return new Map([...(this.#counts.get(mountId) ?? [])].filter(([minute]) => minute > minuteOf(nowMs) - minutesMax));
  }
}

function minuteOf(timeMs: number): number {
  return Math.floor(timeMs / 60_000);
}
