/**
 * Tracks a leader's batches until they are both committed and durable on its own disk, and finds out from their timing
 * whether the leader holds up the cluster. The disk is compared with the followers' acknowledgements of the same
 * entries, on one clock, so a busy process or storage that is slow for all members gives no verdict.
 */

import { isClearlySlower } from "../base/slowness.ts";

/**
 * - `disk-hung`: the others have committed a batch long ago, and this disk has not finished it.
 * - `disk-slow`: for a while, the others have committed every batch clearly before this disk had it.
 * - `stalled`: nothing is committed, although batches wait.
 */
export type LeaderFault = "disk-hung" | "disk-slow" | "stalled";

/** The clock gives short durations. Uptime gives timeouts, because it does not advance during a pause. */
export type Moment = { readonly nowMs: number; readonly uptimeMs: number };

type Batch = {
  readonly index: number;
  readonly bytes: number;
  readonly appended: Moment;
  /** Set if the others committed it without this member's disk: how long they took. */
  othersMs: number | undefined;
};

export const commitWatchLimits = {
  /** A disk that delays commits by less is left alone. */
  slowMarginMs: 10,
  /** A slow disk must have delayed all batches for this long, and at least `slowFlushes` flushes. */
  slowMs: 2000,
  slowFlushes: 8,
  /** At least three of the peers' report intervals, because a handover for this reason relies on their reports. */
  stalledMs: 3000,
} as const;

export class CommitWatch {
  readonly #electionTimeoutMs: number;
  readonly #batches: Batch[] = [];
  /** How many of the batches, from the oldest, are committed. */
  #committed = 0;
  #bytes = 0;
  #committedAtUptimeMs = Number.NEGATIVE_INFINITY;
  /** The current run of flushes that each delayed a commit. */
  #slow: { readonly sinceMs: number; untilMs: number; flushes: number } | undefined;

  constructor(electionTimeoutMs: number) {
    this.#electionTimeoutMs = electionTimeoutMs;
  }

  /** The size of the tracked batches. */
  get bytes(): number {
    return this.#bytes;
  }

  appended(index: number, bytes: number, moment: Moment): void {
    this.#batches.push({ index, bytes, appended: moment, othersMs: undefined });
    this.#bytes += bytes;
  }

  /** Called whenever either index may have advanced. */
  advanced(commitIndex: number, stableIndex: number, { nowMs, uptimeMs }: Moment): void {
    const batches = this.#batches;
    for (let batch = batches[this.#committed]; batch !== undefined && batch.index <= commitIndex;) {
      if (batch.index > stableIndex) batch.othersMs = nowMs - batch.appended.nowMs;
      this.#committedAtUptimeMs = uptimeMs;
      batch = batches[++this.#committed];
    }
    let count = 0;
    let isSlow = true;
    for (; count < this.#committed; count++) {
      const { index, bytes, appended, othersMs } = batches[count] as Batch;
      if (index > stableIndex) break;
      this.#bytes -= bytes;
      isSlow &&=
        othersMs !== undefined && isClearlySlower(nowMs - appended.nowMs, othersMs, commitWatchLimits.slowMarginMs);
    }
    if (count === 0) return;
    batches.splice(0, count);
    this.#committed -= count;
    if (!isSlow) this.#slow = undefined;
    else {
      this.#slow ??= { sinceMs: uptimeMs, untilMs: uptimeMs, flushes: 0 };
      this.#slow.untilMs = uptimeMs;
      this.#slow.flushes++;
    }
  }

  /** `factor` lengthens the wait for a slow disk. */
  fault(uptimeMs: number, factor: number): LeaderFault | undefined {
    const { slowMs, slowFlushes, stalledMs } = commitWatchLimits;
    const oldest = this.#batches[0];
    if (oldest?.othersMs !== undefined) {
      const pendingMs = uptimeMs - oldest.appended.uptimeMs;
      // Doubled, because a batch that begins a segment of the log can take five flushes where the others needed one.
      if (isClearlySlower(pendingMs, 2 * oldest.othersMs, this.#electionTimeoutMs)) return "disk-hung";
    }
    const waiting = this.#batches[this.#committed];
    if (waiting !== undefined) {
      const waitedMs = uptimeMs - Math.max(waiting.appended.uptimeMs, this.#committedAtUptimeMs);
      if (waitedMs >= Math.max(stalledMs, 3 * this.#electionTimeoutMs)) return "stalled";
    }
    const slow = this.#slow;
    const isSlow = slow !== undefined && slow.flushes >= slowFlushes && slow.untilMs - slow.sinceMs >= factor * slowMs;
    return isSlow ? "disk-slow" : undefined;
  }
}
