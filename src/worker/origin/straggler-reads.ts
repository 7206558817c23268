/**
 * Reads of an under store that take far longer than its others: of thousands of connections some are slow, or say nothing at all, and a load is no
 * faster than its last block. What is missing of such a read is asked for anew, on another connection. If the store itself is slow all are, and none
 * is late. Pure, time is an argument.
 */

/** Late is what takes so many times as long as usual, and no less than that. */
const lateFactor = 8;
const lateMsMin = 2000;
/** Of how many reads the time is known; with fewer nothing is usual. */
const knownMax = 32;
const knownMin = 8;
/** More of the reads under way than one in so many are late: it is the store. */
const lateShare = 8;
/** Whoever has reads under way looks at them more often: the process had no turn, or was stopped. */
const turnMsMax = 1250;

/** Why a read ended whose rest is asked for anew. */
export class ReadRestarted extends Error {
  constructor() {
    super("the under store gives other reads much faster: the rest is asked for anew");
  }
}

export class StragglerReads {
  readonly #underWay = new Set<TimedRead>();
  readonly #tookMs: number[] = [];
  #seenMs = 0;

  begin(nowMs: number): TimedRead {
    if (this.#underWay.size === 0) this.#seenMs = nowMs;
    this.#see(nowMs);
    const read: TimedRead = { beganMs: nowMs, heldSinceMs: undefined };
    this.#underWay.add(read);
    return read;
  }

  /** `share`: of the bytes that it asked for, how many have come. */
  isLate(read: TimedRead, share: number, nowMs: number): boolean {
    this.#see(nowMs);
    const tookMs = nowMs - read.beganMs;
    if (tookMs < lateMsMin || this.#tookMs.length < knownMin) return false;
    const usualMs = this.#tookMs.toSorted((a, b) => a - b)[this.#tookMs.length >> 1] as number;
    const lateMs = Math.max(lateMsMin, lateFactor * usualMs);
    // What is nearly there comes sooner than an answer to another request.
    if (tookMs < lateMs || (tookMs * (1 - share)) / share < 2 * usualMs) return false;
    const late = [...this.#underWay].filter(
      ({ beganMs, heldSinceMs }) => heldSinceMs === undefined && nowMs - beganMs >= lateMs,
    );
    return late.length <= Math.max(1, this.#underWay.size / lateShare);
  }

  /** We hold it back ourselves, until `release`. */
  hold(read: TimedRead, nowMs: number): void {
    read.heldSinceMs = nowMs;
  }

  release(read: TimedRead, nowMs: number): void {
    this.#see(nowMs);
    read.beganMs += nowMs - (read.heldSinceMs ?? nowMs);
    read.heldSinceMs = undefined;
  }

  /** `isWhole`: it brought a whole block. */
  end(read: TimedRead, isWhole: boolean, nowMs: number): void {
    this.#see(nowMs);
    this.#underWay.delete(read);
    if (!isWhole) return;
    this.#tookMs.push(nowMs - read.beganMs);
    if (this.#tookMs.length > knownMax) this.#tookMs.shift();
  }

  /** Time in which this process had no turn is nobody's delay: the bytes may be here. */
  #see(nowMs: number): void {
    const missedMs = nowMs - this.#seenMs;
    this.#seenMs = nowMs;
    if (missedMs <= turnMsMax) return;
    for (const read of this.#underWay) if (read.heldSinceMs === undefined) read.beganMs += missedMs;
  }
}

export type TimedRead = { beganMs: number; heldSinceMs: number | undefined };
