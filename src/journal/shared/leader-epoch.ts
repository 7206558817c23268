/**
 * One epoch of a primary: claims it, reads to the end of the log while sealing earlier epochs, then writes. It ends
 * when a later epoch is claimed, when the store is unreachable for too long, or with a handover, which writes a seal so
 * that the successor need not search for the tail.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { WriteMeter } from "../health/write-meter.ts";
import type { Proposals } from "../state/proposals.ts";
import { claimEpoch, SharedFence } from "./fence.ts";
import type { SharedFollower } from "./follower.ts";
import type { SharedJournalLimits } from "./limits.ts";
import type { SharedObjects } from "./objects.ts";
import { type CommittedSlot, SharedWriter } from "./writer.ts";

export type LeaderEpochEnd =
  /** Another master claimed a later epoch. */
  | { readonly why: "deposed"; readonly by: string }
  /** The store did not answer for too long: another master may reach it. */
  | { readonly why: "unreachable"; readonly message: string }
  /** The epoch is sealed. */
  | { readonly why: "handed-over" }
  | { readonly why: "closed" };

export type SharedLeaderEpochOptions = {
  readonly objects: SharedObjects;
  readonly follower: SharedFollower;
  readonly proposals: Proposals<unknown>;
  readonly clock: Clock;
  readonly meter: WriteMeter;
  /** Whether no other master would get an answer sooner, after this long a wait. */
  readonly isSlowForAll: (waitedMs: number) => boolean;
  readonly limits: SharedJournalLimits;
  readonly mark: string;
  /** Describes the claimant, for operators. */
  readonly about: Readonly<Record<string, string | number>>;
  readonly signal: AbortSignal;
  /** The claim, or the seal of an earlier epoch, has been written. */
  readonly onProgress: () => void;
  readonly onCommitted: (slots: readonly CommittedSlot[]) => void;
  readonly onDurable: (entries: number, durationMs: number) => void;
  readonly onNoSpace: (error: HeadpondError) => void;
  readonly onFatal: (error: HeadpondError) => void;
};

export class SharedLeaderEpoch {
  readonly epoch: number;
  readonly fence: SharedFence;
  readonly writer: SharedWriter;
  /** Resolves when it is over. */
  readonly ended: Promise<LeaderEpochEnd>;
  readonly #options: SharedLeaderEpochOptions;
  readonly #abort = new AbortController();
  readonly #resolveEnd: (end: LeaderEpochEnd) => void;
  #timer: Timer | undefined;
  /** When the pending periodic epoch check started. */
  #askedAtMs: number | undefined;
  #isOver = false;
  /** The epoch is being ended cleanly, and accepts no more proposals. */
  isHandingOver = false;

  private constructor(options: SharedLeaderEpochOptions, epoch: number) {
    this.#options = options;
    this.epoch = epoch;
    const { objects, clock, limits, mark, follower, proposals } = options;
    const { signal } = this.#abort;
    const { promise, resolve } = Promise.withResolvers<LeaderEpochEnd>();
    this.ended = promise;
    this.#resolveEnd = resolve;
    const onDeposed = (by: string): void => this.end({ why: "deposed", by });
    this.fence = new SharedFence({ objects, epoch, readsMax: limits.epochReadsMax, signal, onDeposed });
    this.writer = new SharedWriter({
      objects,
      proposals,
      fence: this.fence,
      clock,
      meter: options.meter,
      limits: { ...limits, slotsInFlightMax: Math.min(limits.slotsInFlightMax, objects.store.parallelCalls) },
      epoch,
      mark,
      lastIndex: follower.cursor.index,
      signal,
      onCommitted: options.onCommitted,
      onDurable: options.onDurable,
      onDeposed,
      onNoSpace: options.onNoSpace,
      onFatal: options.onFatal,
    });
    if (options.signal.aborted) this.end({ why: "closed" });
    options.signal.addEventListener("abort", () => this.end({ why: "closed" }), { once: true, signal });
  }

  /**
   * Claims the next epoch and reads the log up to it, so that the state has all acknowledged entries. `undefined`:
   * `isWanted` became false, or a later epoch is already claimed.
   */
  static async begin(
    options: SharedLeaderEpochOptions,
    isWanted: () => boolean,
  ): Promise<SharedLeaderEpoch | undefined> {
    const { objects, follower, mark, about, signal } = options;
    const { cursor } = follower;
    // An epoch that has a slot is claimed; of one that has none nothing is known.
    const known = cursor.slot > 1 ? cursor.epoch : cursor.epoch - 1;
    const epoch = await claimEpoch(objects, known, { mark, about }, signal);
    options.onProgress();
    while (follower.cursor.epoch < epoch) {
      if (!isWanted()) return undefined;
      const atEnd = await follower.step(signal);
      if (atEnd && follower.cursor.epoch < epoch) await follower.seal(mark, signal).then(options.onProgress);
    }
    if (follower.cursor.epoch > epoch) return undefined;
    if (!isWanted()) return undefined;
    const leaderEpoch = new SharedLeaderEpoch(options, epoch);
    // Skips the first epoch check: every acknowledgement and read makes its own.
    leaderEpoch.#checkEpoch();
    leaderEpoch.#watchEpoch();
    return leaderEpoch;
  }

  get isOver(): boolean {
    return this.#isOver;
  }

  end(end: LeaderEpochEnd): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#timer?.clear();
    this.writer.close();
    this.#abort.abort(new HeadpondError("cancelled", `the epoch ${this.epoch} is over: ${end.why}`));
    this.#resolveEnd(end);
  }

  /**
   * Finishes pending writes, then seals the epoch while `others` notifies the candidates; the successor seals it if it
   * is faster. Throws `timeout`, and keeps leading, if the pending writes take too long.
   */
  async handOver(signal?: AbortSignal, others: () => Promise<void> = async () => {}): Promise<void> {
    const { clock, limits } = this.#options;
    this.isHandingOver = true;
    const late = Promise.withResolvers<"late">();
    const timer = clock.timer(limits.storeTimeoutMs, () => late.resolve("late"));
    const onAbort = (): void => late.resolve("late");
    signal?.addEventListener("abort", onAbort);
    try {
      if ((await Promise.race([this.writer.drained(), late.promise])) === "late") {
        this.isHandingOver = false;
        throw new HeadpondError("timeout", "earlier proposals are still being written: the store is slow, try again");
      }
      const sealed = this.#isOver ? undefined : this.writer.seal();
      // Another master sealed the epoch first, which is equivalent.
      const ended = sealed?.catch((error: unknown) => {
        if (!this.#isOver) throw error;
      });
      // A full store cannot take a seal either; the next primary writes it.
      await Promise.race([Promise.all([ended, others()]), late.promise]);
    } finally {
      timer.clear();
      signal?.removeEventListener("abort", onAbort);
    }
  }

  /** Checks the epoch periodically, or an idle primary would never learn that it was deposed. */
  #watchEpoch(): void {
    const { clock, limits } = this.#options;
    this.#timer = clock.timer(limits.idleCheckMs, () => {
      if (this.#isOver) return;
      const nowMs = clock.monotonicMs();
      const sinceMs = Math.min(this.#askedAtMs ?? nowMs, this.writer.oldestSentAtMs ?? nowMs);
      const waitedMs = nowMs - sinceMs;
      const mayStay = (): boolean => waitedMs < limits.slowStoreTimeoutMs && this.#options.isSlowForAll(waitedMs);
      if (waitedMs >= limits.storeTimeoutMs && !mayStay()) {
        const seconds = Math.round(waitedMs / 100) / 10;
        this.end({ why: "unreachable", message: `the store has not answered for ${seconds} s` });
        return;
      }
      if (this.#askedAtMs === undefined) this.#checkEpoch();
      this.#watchEpoch();
    });
  }

  #checkEpoch(): void {
    this.#askedAtMs = this.#options.clock.monotonicMs();
    this.fence.check().then(
      () => {
        this.#askedAtMs = undefined;
      },
      (error: unknown) => {
        if (!this.#isOver) this.#options.onFatal(toHeadpondError(error));
      },
    );
  }
}
