/**
 * Schedules the syncs of one cache directory's buffered files, one file at a time. They begin when transfers pause,
 * because a busy disk would delay the small syncs that a start does wait for, such as that of its lease. A file whose own
 * sync is waited for goes first, and needs no pause.
 */

import type { Clock, Timer } from "../../io/clock.ts";

export const backgroundSyncLimits = {
  /** The pause in transfers after which syncs begin. */
  quietMs: 1000,
  /** They begin after this long in any case, like the kernel's own by default. */
  delayMsMax: 30_000,
  /** After a failed sync, the directory takes only direct writes for this long, because their errors show at once. */
  directAfterFailureMs: 600_000,
} as const;

/** `sync` must not reject. */
type File = { sync(): Promise<void> };

export class BackgroundSync {
  /** Syncs that have failed. */
  failures = 0;
  #failedMs = Number.NEGATIVE_INFINITY;
  readonly #clock: Clock;
  /** With the monotonic time at which each was added; oldest first. */
  readonly #waiting = new Map<File, number>();
  /** Those of `#waiting` that `expedite` has named. */
  readonly #awaited = new Set<File>();
  #activeMs = 0;
  #timer: Timer | undefined;
  #running: Promise<void> | undefined;
  #isClosed = false;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  get hasFailedRecently(): boolean {
    return this.#clock.monotonicMs() - this.#failedMs < backgroundSyncLimits.directAfterFailureMs;
  }

  noteFailure(): void {
    this.failures++;
    this.#failedMs = this.#clock.monotonicMs();
  }

  /** The file has unsynced blocks, and is being written or hashed. */
  add(file: File): void {
    this.#activeMs = this.#clock.monotonicMs();
    if (!this.#waiting.has(file)) this.#waiting.set(file, this.#activeMs);
    if (this.#timer === undefined && this.#running === undefined) this.#next();
  }

  /** Makes a waiting file the next, whatever else is being written. */
  expedite(file: File): void {
    if (!this.#waiting.has(file)) return;
    this.#awaited.add(file);
    this.#timer?.clear();
    if (this.#running === undefined) this.#next();
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    await this.#running;
  }

  #next(): void {
    this.#timer = undefined;
    this.#running = undefined;
    const [oldest] = this.#waiting;
    if (oldest === undefined || this.#isClosed) return;
    const [awaited] = this.#awaited;
    const [file, addedMs] = awaited === undefined ? oldest : [awaited, Number.NEGATIVE_INFINITY];
    const { quietMs, delayMsMax } = backgroundSyncLimits;
    const waitMs = Math.min(this.#activeMs + quietMs, addedMs + delayMsMax) - this.#clock.monotonicMs();
    if (waitMs > 0) this.#timer = this.#clock.timer(waitMs, () => this.#next());
    else {
      this.#waiting.delete(file);
      this.#awaited.delete(file);
      this.#running = file.sync().then(() => this.#next());
    }
  }
}
