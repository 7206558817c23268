/**
 * Decides when to abandon an attempt to get a claimed block from a neighbour; pure. A silent neighbour may be stuck, or
 * may be waiting for this worker in a cycle, because workers learn a new ring order at different times.
 */

export const attemptLimits = {
  /** Interval between checks of an attempt. */
  checkMs: 100,
  /** After this long without a byte, the next neighbour is asked. */
  stallMs: 1000,
  /** The same for the claimant, which may be waiting for the origin or may have restarted. It is asked again. */
  claimantStallMs: 5000,
} as const;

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

/** `idleMs`: the time since the last byte. */
export function judgeAttempt(idleMs: number, { isBest, isClaimant, isApart, areApart }: AttemptPlace): AttemptVerdict {
  const { checkMs, stallMs, claimantStallMs } = attemptLimits;
  if (!isBest && (areApart || (isApart && !isClaimant))) return "reroute";
  if (idleMs > stallMs && !isClaimant) return "stalled";
  return idleMs > (isBest ? claimantStallMs : checkMs) ? "reroute" : "go-on";
}
