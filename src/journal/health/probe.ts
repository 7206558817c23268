/**
 * Makes small test writes, one at a time, so that a disk or store which has nothing else to do is still measured.
 * Otherwise an idle master would count as healthy until the moment at which it is needed.
 */

import { isHeadpondError, messageOf } from "../../base/errors.ts";
import { masterHealthLimits } from "../../base/status/master-health.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { WriteMeter } from "./write-meter.ts";

export interface ProbeTarget {
  /** Makes one durable write, and passes it to `meter`. */
  write(meter: WriteMeter): Promise<void>;
  close(): Promise<void>;
}

export type ProbeOptions = {
  readonly clock: Clock;
  readonly meter: WriteMeter;
  readonly target: ProbeTarget;
  /** Asked once a second. */
  readonly isDue: () => boolean;
};

const checkEveryMs = 1000;

export class Probe {
  readonly #options: ProbeOptions;
  #timer: Timer | undefined;
  #isWriting = false;
  #isClosed = false;
  #failing: { readonly sinceMs: number; readonly atMs: number; readonly message: string } | undefined;
  /** When the last write began, without its repetitions after a failure. */
  #beganMs = 0;

  constructor(options: ProbeOptions) {
    this.#options = options;
    // At once, so that it has its space before the disk can fill.
    void this.#write();
  }

  /** Whether the last write failed. */
  get isFailing(): boolean {
    return this.#failing !== undefined;
  }

  /** For how long it has tried to make a write that keeps failing; 0 if the last one succeeded. */
  get failingMs(): number {
    return this.#failing === undefined ? 0 : this.#options.clock.monotonicMs() - this.#beganMs;
  }

  /** The error of writes that keep failing. */
  get error(): string | undefined {
    const failing = this.#failing;
    const isLasting = failing !== undefined && failing.atMs - failing.sinceMs >= masterHealthLimits.stuckMs;
    return isLasting ? failing.message : undefined;
  }

  /** Does not wait for a pending write, which may never end. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    if (!this.#isWriting) await this.#options.target.close().catch(() => {});
  }

  #checkLater(): void {
    this.#timer = this.#options.clock.timer(checkEveryMs, () => {
      if (this.isFailing || this.#options.isDue()) void this.#write();
      else this.#checkLater();
    });
  }

  async #write(): Promise<void> {
    const { target, meter, clock } = this.#options;
    this.#isWriting = true;
    if (!this.isFailing) this.#beganMs = clock.monotonicMs();
    try {
      await target.write(meter);
      this.#failing = undefined;
    } catch (error) {
      const atMs = clock.monotonicMs();
      const failing = { sinceMs: this.#failing?.sinceMs ?? atMs, atMs, message: messageOf(error) };
      // The log has a reserve, so its own writes decide whether space is short.
      this.#failing = isFull(error) ? undefined : failing;
    }
    this.#isWriting = false;
    if (this.#isClosed) await this.close();
    else this.#checkLater();
  }
}

function isFull(error: unknown): boolean {
  const code = (error as { readonly code?: unknown } | undefined)?.code;
  return isHeadpondError(error, "no-space") || code === "ENOSPC" || code === "EDQUOT";
}
