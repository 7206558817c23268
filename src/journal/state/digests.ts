/**
 * Detects state divergence. Each master reports its state digest at fixed entry intervals and when the log is idle. A
 * master considers itself diverged if a majority of voters agree on another digest or, without such a majority, if it
 * is a standby and differs from its leader. It reports this once and takes no other action.
 */

import type { Clock } from "../../io/clock.ts";

/** Number of newest digests that are kept per master. */
const keptDigests = 8;

export type DigestsOptions = {
  readonly id: string;
  readonly clock: Clock;
  /** How long a mismatch waits for masters that have not reached that entry. */
  readonly waitMs: number;
  /** The ids of the masters whose digests count. */
  readonly voters: () => readonly string[];
  readonly leader: () => string | undefined;
  readonly onDiverged: (details: string) => void;
};

/** A state's applied index and digest. */
export type DigestedState = { readonly index: number; readonly digest: () => string };

export class Digests {
  readonly #options: DigestsOptions;
  /** By master, then by index, oldest first. */
  readonly #digests = new Map<string, Map<number, string>>();
  /** When a difference was seen first, by index. */
  readonly #sinceMs = new Map<number, number>();
  #newest: { readonly digestIndex: number; readonly digest: string } = { digestIndex: 0, digest: "" };
  #isReported = false;
  #seen = { index: 0, sinceMs: 0 };

  constructor(options: DigestsOptions) {
    this.#options = options;
  }

  /** This master's newest digest, for the others. */
  get newest(): { readonly digestIndex: number; readonly digest: string } {
    return this.#newest;
  }

  own(digestIndex: number, digest: string): void {
    this.#newest = { digestIndex, digest };
    this.#note(this.#options.id, digestIndex, digest);
  }

  reported(id: string, digestIndex: number, digest: string): void {
    if (digestIndex > 0) this.#note(id, digestIndex, digest);
  }

  /** The state was replaced, so earlier digests no longer apply. */
  reset(): void {
    this.#isReported = false;
    this.#digests.delete(this.#options.id);
    this.#sinceMs.clear();
    this.#newest = { digestIndex: 0, digest: "" };
  }

  /**
   * Called periodically. Also compares a state that was idle for `restMs`, because the next digest index may be weeks
   * away.
   */
  tick({ index, digest }: DigestedState, restMs: number): void {
    const nowMs = this.#options.clock.monotonicMs();
    if (index !== this.#seen.index) this.#seen = { index, sinceMs: nowMs };
    if (nowMs - this.#seen.sinceMs >= restMs && index > this.#newest.digestIndex) this.own(index, digest());
    this.judge();
  }

  /** Checks the known differences; called whenever something was noted. */
  judge(): void {
    const { id, clock, waitMs, leader } = this.#options;
    if (this.#isReported || this.#sinceMs.size === 0) return;
    const own = this.#digests.get(id);
    for (const [index, sinceMs] of this.#sinceMs) {
      const mine = own?.get(index);
      if (mine === undefined) {
        this.#sinceMs.delete(index);
        continue;
      }
      const voters = this.#options.voters();
      const reported = voters.flatMap((voter) => this.#digests.get(voter)?.get(index) ?? []);
      const against = majorityOf(reported, voters.length);
      if (against === mine) {
        this.#sinceMs.delete(index);
        continue;
      }
      const head = leader();
      const leaders = head === undefined || head === id ? undefined : this.#digests.get(head)?.get(index);
      const isDecided = reported.length === voters.length || clock.monotonicMs() - sinceMs >= waitMs;
      const better = against ?? (isDecided && leaders !== mine ? leaders : undefined);
      if (better === undefined) continue;
      this.#isReported = true;
      const who = against === undefined ? `the leader ${head}` : "most masters";
      this.#options.onDiverged(
        `the state of ${id} differs from the others': its digest at entry ${index} is ${mine}, ${who} say ${better}`,
      );
      return;
    }
  }

  #note(id: string, index: number, digest: string): void {
    let digests = this.#digests.get(id);
    if (digests === undefined) this.#digests.set(id, (digests = new Map()));
    digests.set(index, digest);
    for (const oldest of digests.keys()) {
      if (digests.size <= keptDigests) break;
      digests.delete(oldest);
    }
    const mine = this.#digests.get(this.#options.id)?.get(index);
    if (mine === undefined || this.#sinceMs.has(index)) return;
    const differs = [...this.#digests.values()].some((other) => (other.get(index) ?? mine) !== mine);
    if (differs) this.#sinceMs.set(index, this.#options.clock.monotonicMs());
  }
}

/** The digest that more than half of `count` masters report. */
function majorityOf(digests: readonly string[], count: number): string | undefined {
  return digests.find((digest) => digests.filter((other) => other === digest).length * 2 > count);
}
