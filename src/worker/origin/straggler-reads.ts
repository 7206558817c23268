/**
 * Detects straggling origin reads; pure. Among thousands of connections some are slow or silent, and a load is only as
 * fast as its last block. The rest of such a read is requested again on another connection. If the store itself is
 * slow, no read counts as a straggler.
 */

/** A straggler takes this multiple of the usual time, and at least the following minimum. */
const lateFactor = 8;
const lateMsMin = 2000;
/** Read durations that are remembered, and the minimum needed to judge. */
const knownMax = 32;
const knownMin = 8;
/** If more than one in this many running reads is late, the store itself is slow. */
const lateShare = 8;
/** Running reads are checked more often than this; a longer gap means that the process was starved or stopped. */
const turnMsMax = 1250;

/** Ends a read whose rest is requested again. */
export class ReadRestarted extends Error {
  constructor() {
    super("the read is much slower than others of its under store: requesting the rest again");
  }
}

export class StragglerReads {
  readonly #inFlight = new Set<TimedRead>();
  readonly #tookMs: number[] = [];
  #seenMs = 0;

  begin(nowMs: number): TimedRead {
    if (this.#inFlight.size === 0) this.#seenMs = nowMs;
    this.#see(nowMs);
    const read: TimedRead = { beganMs: nowMs, heldSinceMs: undefined };
    this.#inFlight.add(read);
    return read;
  }

  /** `share`: the fraction of the requested bytes that has arrived. */
  isLate(read: TimedRead, share: number, nowMs: number): boolean {
    this.#see(nowMs);
    const tookMs = nowMs - read.beganMs;
    if (tookMs < lateMsMin || this.#tookMs.length < knownMin) return false;
    const usualMs = this.#tookMs.toSorted((a, b) => a - b)[this.#tookMs.length >> 1] as number;
    const lateMs = Math.max(lateMsMin, lateFactor * usualMs);
    // A nearly finished read completes sooner than a new request would.
    if (tookMs < lateMs || (tookMs * (1 - share)) / share < 2 * usualMs) return false;
    const late = [...this.#inFlight].filter(
      ({ beganMs, heldSinceMs }) => heldSinceMs === undefined && nowMs - beganMs >= lateMs,
    );
    return late.length <= Math.max(1, this.#inFlight.size / lateShare);
  }

  /** This worker's own rate limiter delays the read, until `release`. */
  hold(read: TimedRead, nowMs: number): void {
    read.heldSinceMs = nowMs;
  }

  release(read: TimedRead, nowMs: number): void {
    this.#see(nowMs);
    read.beganMs += nowMs - (read.heldSinceMs ?? nowMs);
    read.heldSinceMs = undefined;
  }

  /** `isWhole`: the read delivered a complete block. */
  end(read: TimedRead, isWhole: boolean, nowMs: number): void {
    this.#see(nowMs);
    this.#inFlight.delete(read);
    if (!isWhole) return;
    this.#tookMs.push(nowMs - read.beganMs);
    if (this.#tookMs.length > knownMax) this.#tookMs.shift();
  }

  /** Time in which this process was not scheduled is no delay: the bytes may be in the socket. */
  #see(nowMs: number): void {
    const missedMs = nowMs - this.#seenMs;
    this.#seenMs = nowMs;
    if (missedMs <= turnMsMax) return;
    for (const read of this.#inFlight) if (read.heldSinceMs === undefined) read.beganMs += missedMs;
  }
}

export type TimedRead = { beganMs: number; heldSinceMs: number | undefined };
