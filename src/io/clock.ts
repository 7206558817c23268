/** The clock interface, which lets simulations control time. */

export interface Clock {
  /** Wall clock, ms since 1970. For display and timestamps only, because it may jump. */
  wallMs(): number;
  /** Monotonic clock, ms since an arbitrary start, with fractions. */
  monotonicMs(): number;
  /** Resolves after `durationMs`; rejects with the signal's reason when aborted. */
  sleep(durationMs: number, signal?: AbortSignal): Promise<void>;
  /** Yields to other ready work. A long task calls it between slices. */
  nextTurn(): Promise<void>;
  /** Calls back once after `durationMs`, unless cleared. Never keeps the process alive. */
  timer(durationMs: number, callback: () => void): Timer;
}

export interface Timer {
  clear(): void;
}

/** Implements `sleep` with a timer, which is cleared if the signal fires first. */
export function sleepBy(start: (callback: () => void) => Timer, signal: AbortSignal | undefined): Promise<void> {
  return new Promise((resolve, reject) => {
    if (signal?.aborted) {
      reject(signal.reason as Error);
      return;
    }
    const onAbort = (): void => {
      timer.clear();
      reject(signal?.reason as Error);
    };
    const timer = start(() => {
      signal?.removeEventListener("abort", onAbort);
      resolve();
    });
    signal?.addEventListener("abort", onAbort, { once: true });
  });
}
