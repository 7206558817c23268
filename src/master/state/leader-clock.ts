/**
 * The cluster's time, which a leader stamps into commands. It never runs backwards, and no single wall clock takes TTLs and sessions with it:
 * it goes on from what the state has, by the monotonic clock, and leans towards the wall clock by at most a tenth of the time that passes.
 *
 * A standby follows it, so a new leader goes on where the old one was, whatever its own wall clock says. Only a master that was started
 * without hearing a leader does not know how long the cluster stood still: until that is settled (`master/leader/pauses.ts`) its time goes on from the state's.
 *
 * A difference below `stepMsMax` is followed at once: that is what a disciplined clock does all the time. Which wall clock counts, this machine's
 * or that of most others, `machine-clocks.ts` says; when machines contradict each other, none does.
 */

import type { Clock } from "../../io/clock.ts";
import type { MachineClocks } from "./machine-clocks.ts";

/** Differences up to this are followed at once. */
export const stepMsMax = 1000;
/** Part of the passing time by which a larger difference is made up for. */
export const slewRatio = 0.1;
/** A longer time in which nothing was stamped, or a step of the state's time by more, is a pause of the cluster. */
export const pauseMsMin = 60_000;

export class LeaderClock {
  readonly #clock: Clock;
  readonly #clocks: Pick<MachineClocks, "verdict">;
  /** The time when the monotonic clock showed `#anchorMonotonicMs`. */
  #anchorMs: number;
  #anchorMonotonicMs: number;
  /** Whether the anchor comes from the state, and not from a wall clock. */
  #isOfState = false;
  #isFollowing = false;
  #isWatched = false;
  /** Highest time given out or seen in the state. */
  #last = 0;
  #heldBackMs = 0;
  /** Of the state while this process did not know how time runs: what is not younger may be older than it seems. */
  #foundMs = 0;
  #steadySinceMs: number;

  constructor({ clock, clocks }: { readonly clock: Clock; readonly clocks: Pick<MachineClocks, "verdict"> }) {
    this.#clock = clock;
    this.#clocks = clocks;
    this.#anchorMs = clock.wallMs();
    this.#anchorMonotonicMs = clock.monotonicMs();
    this.#steadySinceMs = this.#anchorMonotonicMs;
  }

  /** Of a standby, a few times a second: the time of the state. `isLive`: it is what a leader has stamped of late. */
  follow(stateTimeMs: number, isLive: boolean): void {
    this.#isFollowing = true;
    if (isLive) this.#isWatched = true;
    this.#see(stateTimeMs);
  }

  /** Called when this master begins to lead, with the time of the state: it goes on from there. */
  begin(stateTimeMs: number): void {
    this.#see(stateTimeMs);
    this.#isFollowing = false;
    if (this.#isOfState) return;
    // Nothing was ever stamped: there is nothing to go on from.
    this.#anchorMonotonicMs = this.#clock.monotonicMs();
    this.#anchorMs = this.#wallMs(this.#anchorMonotonicMs, this.#clock.wallMs());
    this.#isWatched = true;
  }

  /** Whole milliseconds since 1970, never less than before. */
  nowMs(): number {
    const monotonicMs = this.#clock.monotonicMs();
    const passedMs = Math.max(0, monotonicMs - this.#anchorMonotonicMs);
    const expectedMs = this.#anchorMs + passedMs;
    if (this.#isFollowing) return Math.max(this.#last, Math.floor(expectedMs));
    const difference = this.#wallMs(monotonicMs, expectedMs) - expectedMs;
    let now = expectedMs;
    if (difference >= -stepMsMax && difference <= stepMsMax) {
      now += difference;
    } else {
      const slewMs = passedMs * slewRatio;
      now += Math.max(-slewMs, Math.min(slewMs, difference));
    }
    this.#heldBackMs = Math.abs(difference) > stepMsMax ? difference : 0;
    this.#anchorMs = now;
    this.#anchorMonotonicMs = monotonicMs;
    const whole = Math.floor(now);
    if (whole > this.#last) this.#last = whole;
    return this.#last;
  }

  /** How far the wall clock that counts is ahead (behind: negative) of what is stamped, when that is more than `stepMsMax`; else 0. */
  get heldBackMs(): number {
    return this.#heldBackMs;
  }

  /** Whether this process knows by itself how the time ran: it has heard a leader, or led, since before anything can have stood still. */
  get isWatched(): boolean {
    return this.#isWatched;
  }

  /** The wall clock and the state's time agree, or the difference is settled: from now on this master knows how time runs. */
  watched(): void {
    this.#isWatched = true;
  }

  /** How long this process has seen the time run without a step. What ends by its age alone is as old as that at least. */
  get steadyMs(): number {
    return this.#clock.monotonicMs() - this.#steadySinceMs;
  }

  /**
   * How long ago `stampMs` may have been, at most: for what is kept of others and must not be too old. What was stamped before this process
   * saw the state is older by a pause that may have been.
   */
  ageMs(stampMs: number): number {
    const nowMs = this.nowMs();
    const pauseMs = this.#isWatched || stampMs > this.#foundMs ? 0 : Math.max(0, this.#clock.wallMs() - nowMs);
    return nowMs - stampMs + pauseMs;
  }

  /** The time goes on from `timeMs`, which is ahead: whatever would end by that has been seen to. */
  step(timeMs: number): void {
    this.#anchorMs = timeMs;
    this.#anchorMonotonicMs = this.#clock.monotonicMs();
    this.#steadySinceMs = this.#anchorMonotonicMs;
    this.#heldBackMs = 0;
    this.#isWatched = true;
  }

  #see(stateTimeMs: number): void {
    if (stateTimeMs === 0) return;
    const monotonicMs = this.#clock.monotonicMs();
    const expectedMs = this.#anchorMs + monotonicMs - this.#anchorMonotonicMs;
    if (!this.#isWatched) this.#foundMs = stateTimeMs;
    if (this.#isOfState && stateTimeMs - expectedMs > pauseMsMin) this.#steadySinceMs = monotonicMs;
    if (!this.#isOfState || stateTimeMs > expectedMs) {
      this.#anchorMs = stateTimeMs;
      this.#anchorMonotonicMs = monotonicMs;
    }
    this.#isOfState = true;
    this.#last = Math.max(this.#last, stateTimeMs);
  }

  /** Of the clock that counts; the expected time when none does. */
  #wallMs(monotonicMs: number, expectedMs: number): number {
    const { verdict } = this.#clocks;
    switch (verdict.kind) {
      case "own":
        return this.#clock.wallMs();
      case "others":
        return verdict.epochMs + monotonicMs;
      case "unclear":
        return expectedMs;
      default:
        return verdict satisfies never;
    }
  }
}
