/**
 * Decides whether a batch of proposals is sent now or delayed to grow. Even a tiny batch costs three masters about 0.5
 * ms of CPU time in total, which under load is more than its commands cost. A batch that is small relative to the
 * commands in flight therefore waits for a response or for `waitMs` (Raft: the next tick). Under light load nothing
 * waits.
 */

import type { Proposals } from "./proposals.ts";

export type GatheringLimits = {
  /** Batches are never delayed with fewer commands in flight. */
  readonly fromInFlight: number;
  readonly waitMs: number;
};

export const defaultGatheringLimits: GatheringLimits = { fromInFlight: 128, waitMs: 1 };

export class Gathering {
  readonly #limits: GatheringLimits;
  #sinceMs: number | undefined;

  constructor(limits: GatheringLimits) {
    this.#limits = limits;
  }

  /** How long the next batch may still wait; 0 means send now. Call again after every new proposal or response. */
  holdMs({ count, queued }: Pick<Proposals<unknown>, "count" | "queued">, nowMs: number): number {
    const { fromInFlight, waitMs } = this.#limits;
    const inFlight = count - queued;
    const isSmall = queued > 0 && inFlight >= fromInFlight && queued < inFlight;
    const untilMs = isSmall ? (this.#sinceMs ??= nowMs) + waitMs : nowMs;
    if (untilMs > nowMs) return untilMs - nowMs;
    this.#sinceMs = undefined;
    return 0;
  }
}
