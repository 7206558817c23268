/** The end of a start's wait for a worker. It moves while the wait makes progress. */

import { isOutage } from "../../base/errors.ts";
import { ProgressDeadline } from "../../base/progress-deadline.ts";
import { isSilentStore } from "../../base/silent-store.ts";
import type { Clock } from "../../io/clock.ts";

/** @internal */
export type WaitParts = {
  readonly clock: Clock;
  readonly signal?: AbortSignal | undefined;
  /** How long a wait may make no progress. Default: `waitMsMax`, or that of a transfer once its cause is known. */
  readonly timeoutMs?: number | undefined;
  /** Gets the progress of a verification. */
  readonly onNote?: ((message: string) => void) | undefined;
};

/** A fully cached model normally appears in under a second, but a busy machine needs longer. */
const waitMsMax = 30_000;
/** Interval at which progress is reported. */
const progressNoteMs = 10_000;
const outagePollMs = 500;

/** @internal */
export class WaitDeadline {
  readonly #parts: WaitParts;
  #deadline: ProgressDeadline;
  #progress: string | undefined;
  #notedMs = Number.NEGATIVE_INFINITY;

  constructor(parts: WaitParts) {
    this.#parts = parts;
    this.#deadline = new ProgressDeadline(parts.clock.monotonicMs(), parts.timeoutMs ?? waitMsMax);
  }

  get isOver(): boolean {
    return this.#deadline.remainingMs(this.#parts.clock.monotonicMs()) === 0;
  }

  noteProgress(progress: string, sinceMs?: number): void {
    const { clock, timeoutMs, onNote } = this.#parts;
    if (progress === this.#progress) return;
    const nowMs = clock.monotonicMs();
    this.#progress = progress;
    this.#deadline = new ProgressDeadline(sinceMs ?? nowMs, timeoutMs);
    if (nowMs - this.#notedMs < progressNoteMs) return;
    this.#notedMs = nowMs;
    onNote?.(progress);
  }

  /** A load of hours must not fail at its end because the masters restart. */
  async throughOutages<T>(ask: () => Promise<T>): Promise<T> {
    const sinceMs = this.#parts.clock.monotonicMs();
    for (;;) {
      try {
        return await ask();
      } catch (error) {
        if (!isOutage(error)) throw error;
        this.noteProgress(isSilentStore(error) ? error.message : "waiting for the masters", sinceMs);
        if (this.isOver) throw error;
      }
      await this.pause();
    }
  }

  pause(durationMs = outagePollMs): Promise<void> {
    return this.#parts.clock.sleep(durationMs, this.#parts.signal);
  }
}
