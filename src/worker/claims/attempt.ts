/**
 * Decides when to abandon an attempt to get a claimed block from a neighbour; pure. A silent neighbour may be stuck, or
 * may be waiting for this worker in a cycle, because workers learn a new ring order at different times.
 */

export const attemptLimits = {
  /** Interval between checks of an attempt. */
  lookMs: 100,
  /** So long without a byte, and the next neighbour is asked. */
  stallMs: 1000,
  /** The same for the claimant, which may be waiting for the origin or may have restarted. It is asked again. */
  claimantStallMs: 5000,
} as const;

/** Time until the next check. All attempts are checked together, because a wake-up costs as much as the checks. */
export function untilLookMs(nowMs: number): number {
  const { lookMs } = attemptLimits;
  const restMs = lookMs - (nowMs % lookMs);
  return restMs < lookMs / 2 ? restMs + lookMs : restMs;
}

export type AttemptVerdict = "go-on" | "stalled" | "reroute";

export type AttemptPlace = {
  /** The workers' order is as it was when the attempt began, or names the same neighbour first. */
  readonly isBest: boolean;
  /** The peer is the claimant and the only source, so it is awaited as long as it is alive. */
  readonly isClaimant: boolean;
  /** The peer was taken out of the ring because it is slow. */
  readonly isApart: boolean;
  /** This worker was taken out of the ring: its neighbour now feeds another, and the whole ring has more capacity. */
  readonly areApart: boolean;
};

export class AttemptWatch {
  #bytes: number;
  #changedMs: number;
  #lookedMs: number;

  constructor(bytes: number, nowMs: number) {
    this.#bytes = bytes;
    this.#changedMs = nowMs;
    this.#lookedMs = nowMs;
  }

  look(bytes: number, nowMs: number, { isBest, isClaimant, isApart, areApart }: AttemptPlace): AttemptVerdict {
    const { lookMs, stallMs, claimantStallMs } = attemptLimits;
    // A late check means that this process was starved: the bytes may be in the socket.
    if (nowMs - this.#lookedMs > 2 * lookMs) this.#changedMs = nowMs;
    this.#lookedMs = nowMs;
    if (!isBest && (areApart || (isApart && !isClaimant))) return "reroute";
    if (bytes !== this.#bytes) {
      this.#bytes = bytes;
      this.#changedMs = nowMs;
      return "go-on";
    }
    const idleMs = nowMs - this.#changedMs;
    if (idleMs > stallMs && !isClaimant) return "stalled";
    return idleMs > (isBest ? claimantStallMs : lookMs) ? "reroute" : "go-on";
  }
}
