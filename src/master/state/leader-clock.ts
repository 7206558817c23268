/**
 * Cluster time, which the leader stamps into commands. It never runs backwards, and a single wrong wall clock cannot
 * expire TTLs and sessions: it continues from the state's time by the monotonic clock, and slews towards the wall clock
 * by at most 10 % of the elapsed time. Differences up to `stepMsMax`, normal for a disciplined clock, apply at once.
 *
 * Standbys track it, so a new leader continues from the old one regardless of its own wall clock. A master that started
 * without contacting a leader does not know how long the cluster was down, and continues from the state's time until
 * `master/leader/pauses.ts` settles that.
 *
 * `machine-clocks.ts` chooses the reference wall clock: this machine's, the majority's, or none if they disagree.
 */

import type { Clock } from "../../io/clock.ts";
import type { MachineClocks } from "./machine-clocks.ts";

/** Differences up to this apply at once. */
export const stepMsMax = 1000;
/** Fraction of elapsed time by which a larger difference is corrected. */
export const slewRatio = 0.1;
/** A longer gap between stamps, or a larger step of the state's time, counts as cluster downtime. */
export const pauseMsMin = 60_000;

export class LeaderClock {
  readonly #clock: Clock;
  readonly #clocks: Pick<MachineClocks, "verdict">;
  /** Cluster time at monotonic time `#anchorMonotonicMs`. */
  #anchorMs: number;
  #anchorMonotonicMs: number;
  /** Whether the anchor comes from the state instead of a wall clock. */
  #isOfState = false;
  #isFollowing = false;
  #isWatched = false;
  /** Highest time returned or seen in the state. */
  #last = 0;
  #heldBackMs = 0;
  /** The state's time before this process tracked cluster time. Stamps up to it may be older than they seem. */
  #foundMs = 0;
  #steadySinceMs: number;

  constructor({ clock, clocks }: { readonly clock: Clock; readonly clocks: Pick<MachineClocks, "verdict"> }) {
    this.#clock = clock;
    this.#clocks = clocks;
    this.#anchorMs = clock.wallMs();
    this.#anchorMonotonicMs = clock.monotonicMs();
    this.#steadySinceMs = this.#anchorMonotonicMs;
  }

  /** Called on a standby a few times a second. `isLive`: a leader stamped the state's time recently. */
  follow(stateTimeMs: number, isLive: boolean): void {
    this.#isFollowing = true;
    if (isLive) this.#isWatched = true;
    this.#see(stateTimeMs);
  }

  /** Called when this master begins to lead. Continues from the state's time. */
  begin(stateTimeMs: number): void {
    this.#see(stateTimeMs);
    this.#isFollowing = false;
    if (this.#isOfState) return;
    // A new cluster has no stamps to continue from.
    this.#anchorMonotonicMs = this.#clock.monotonicMs();
    this.#anchorMs = this.#wallMs(this.#anchorMonotonicMs, this.#clock.wallMs());
    this.#isWatched = true;
  }

  /** Integer milliseconds since 1970. Never decreases. */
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

  /** How far the reference clock is ahead of cluster time (negative: behind); 0 within `stepMsMax`. */
  get heldBackMs(): number {
    return this.#heldBackMs;
  }

  /** Whether this process has tracked cluster time, as standby or leader, since before any possible downtime. */
  get isWatched(): boolean {
    return this.#isWatched;
  }

  /** Marks cluster time as tracked: the wall clock agrees with the state, or the difference is settled. */
  watched(): void {
    this.#isWatched = true;
  }

  /** Time since this process saw the last step. Anything that expires by age alone must be this old too. */
  get steadyMs(): number {
    return this.#clock.monotonicMs() - this.#steadySinceMs;
  }

  /** Upper bound on the age of a stamp. Stamps from before this process saw the state include possible downtime. */
  ageMs(stampMs: number): number {
    const nowMs = this.nowMs();
    const pauseMs = this.#isWatched || stampMs > this.#foundMs ? 0 : Math.max(0, this.#clock.wallMs() - nowMs);
    return nowMs - stampMs + pauseMs;
  }

  /** Steps forward to `timeMs`. The caller has already extended whatever the step would expire. */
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

  /** The reference clock's time, or `expectedMs` if there is none. */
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
