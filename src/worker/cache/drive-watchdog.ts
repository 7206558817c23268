/**
 * The progress watchdog of one cache directory. Its drive is stalled while requests wait and none completes. A slow
 * drive is not: one sync may take minutes behind a model's pages, so the device's own counters decide where it has any.
 * They also cover the direct I/O of threads and the reads of engines.
 */

import type { Clock, Timer } from "../../io/clock.ts";
import type { DriveCounters } from "../../io/disk/disk.ts";
import type { CallKind, WatchCall } from "../../io/disk/watched-disk.ts";

export const driveLimits = {
  checkMs: 1000,
  /** After this long without progress on the requests of others, the watchdog adds one of its own. */
  probeMs: 5000,
  /** After this long without progress, a drive is reported and takes no new files. */
  stalledMs: 15_000,
  /** After this long it counts as hung, and work that waits for it may move to another drive. */
  hungMs: 25_000,
  /** The same for a file system without device counters, where a long sync looks like a hang. */
  hungWithoutCountersMs: 120_000,
} as const;

type Listener = {
  /** Called at every check while the drive counts as hung. */
  readonly onHung: () => void;
  /** Makes a request of the drive. Some drivers count requests as in flight that have long ended. */
  readonly probe: () => void;
};

type Call = { readonly kind: CallKind; readonly check: number };

export class DriveWatchdog {
  readonly #clock: Clock;
  readonly #listener: Listener;
  /** Oldest first. */
  readonly #calls = new Set<Call>();
  #counters: (() => DriveCounters | undefined) | undefined;
  #syncs = 0;
  /** Calls that have ended after they counted as waiting. */
  #slowCalls = 0;
  #progress = 0;
  #reads = 0;
  #checks = 0;
  /** A sum of intervals, so that time in which this process did not run does not count. */
  #idleMs = 0;
  #timer: Timer | undefined;
  #isHung = false;
  #isStopped = false;

  constructor(clock: Clock, listener: Listener) {
    this.#clock = clock;
    this.#listener = listener;
  }

  /** Grows while the drive completes requests. */
  get progress(): number {
    return this.#progress;
  }

  /** How long requests have waited while none completed. */
  get idleMs(): number {
    return this.#idleMs;
  }

  get isStalled(): boolean {
    return this.#idleMs >= driveLimits.stalledMs;
  }

  get isHung(): boolean {
    return this.#isHung;
  }

  useCounters(counters: (() => DriveCounters | undefined) | undefined): void {
    this.#counters = counters;
    this.#schedule();
  }

  readonly watch: WatchCall = <T>(kind: CallKind, start: () => Promise<T>): Promise<T> => {
    const started = start();
    const call = { kind, check: this.#checks };
    const end = (): void => {
      this.#calls.delete(call);
      if (kind === "sync") this.#syncs++;
      if (this.#checks - call.check >= 2) this.#slowCalls++;
    };
    this.#calls.add(call);
    this.#schedule();
    started.then(end, end);
    return started;
  };

  stop(): void {
    this.#isStopped = true;
    this.#timer?.clear();
  }

  #schedule(): void {
    if (this.#timer !== undefined || this.#isStopped) return;
    if (this.#calls.size === 0 && this.#counters === undefined && this.#idleMs === 0) return;
    this.#timer = this.#clock.timer(driveLimits.checkMs, () => this.#check());
  }

  #check(): void {
    const counters = this.#counters?.();
    const [oldest] = this.#calls;
    const isCallWaiting = oldest !== undefined && oldest.check < this.#checks;
    const isWaiting = isCallWaiting || (counters?.inFlight ?? 0) > 0;
    // A sync with nothing to write may end although the drive hangs.
    const progress = (counters?.completed ?? this.#syncs) + this.#slowCalls;
    // Reads that succeed say nothing about a drive whose writes hang.
    const reads = counters?.reads ?? 0;
    const isSyncWaiting = [...this.#calls].some(({ kind, check }) => kind === "sync" && check < this.#checks);
    const advance = progress - this.#progress - (isSyncWaiting ? reads - this.#reads : 0);
    this.#reads = reads;
    this.#idleMs = isWaiting && advance === 0 ? this.#idleMs + driveLimits.checkMs : 0;
    this.#progress = progress;
    this.#checks++;
    this.#timer = undefined;
    this.#schedule();
    const hungMs = counters === undefined ? driveLimits.hungWithoutCountersMs : driveLimits.hungMs;
    this.#isHung = this.#idleMs >= hungMs;
    if (this.#isHung) this.#listener.onHung();
    if (this.#idleMs > 0 && this.#idleMs % driveLimits.probeMs === 0 && !isCallWaiting) this.#listener.probe();
  }
}
