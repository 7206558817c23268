/**
 * Checks a transfer at intervals and measures how long it has made no progress. The caller decides what to do about it.
 *
 * Idle time is the sum of the planned intervals, so time in which this process was not scheduled does not count.
 * Checks with the same interval fall on the same instants, because a wake-up costs as much as the checks.
 */

import type { Clock, Timer } from "../io/clock.ts";

export type ProgressWatchdogOptions = {
  readonly clock: Clock;
  readonly intervalMs: number;
  /** A counter that changes with progress, usually the received bytes. */
  readonly progress: () => number;
  /** Whether the source is not to blame for the last interval, which resets the idle time. `lateMs`: the check's delay. */
  readonly isExcused?: (lateMs: number) => boolean;
  /** Called after each interval until `stop`. */
  readonly check: (idleMs: number) => void;
};

export class ProgressWatchdog {
  readonly #options: ProgressWatchdogOptions;
  #progress: number;
  #idleMs = 0;
  #timer: Timer | undefined;

  constructor(options: ProgressWatchdogOptions) {
    this.#options = options;
    this.#progress = options.progress();
    this.#schedule();
  }

  stop(): void {
    this.#timer?.clear();
    this.#timer = undefined;
  }

  #schedule(): void {
    const { clock, intervalMs, progress, isExcused, check } = this.#options;
    const nowMs = clock.monotonicMs();
    const restMs = intervalMs - (nowMs % intervalMs);
    const delayMs = restMs < intervalMs / 2 ? restMs + intervalMs : restMs;
    this.#timer = clock.timer(delayMs, () => {
      const before = this.#progress;
      this.#progress = progress();
      const isIdle = this.#progress === before && isExcused?.(clock.monotonicMs() - nowMs - delayMs) !== true;
      this.#idleMs = isIdle ? this.#idleMs + delayMs : 0;
      this.#schedule();
      check(this.#idleMs);
    });
  }
}

export type AttemptWatch = {
  /** Ends the attempt. */
  readonly signal: AbortSignal;
  readonly abort: (reason: Error) => void;
  readonly stop: () => void;
};

/** A watchdog whose signal fires as soon as `abortReason` returns one. */
export function watchAttempt(
  options: Omit<ProgressWatchdogOptions, "check"> & { readonly abortReason: (idleMs: number) => Error | undefined },
): AttemptWatch {
  const attempt = new AbortController();
  const check = (idleMs: number): void => {
    const reason = options.abortReason(idleMs);
    if (reason !== undefined) attempt.abort(reason);
  };
  const watchdog = new ProgressWatchdog({ ...options, check });
  return { signal: attempt.signal, abort: (reason) => attempt.abort(reason), stop: () => watchdog.stop() };
}
