/**
 * One background loop of the leader. Its passes never overlap. A failed pass is logged, reported and repeated, even
 * after a programming error: ending the process would only hand the same state to the next leader.
 */

import { defined } from "../../base/defined.ts";
import { isHeadpondError, messageOf } from "../../base/errors.ts";
import type { LoopStatus } from "../../base/status/loops.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";

export const loopLimits = {
  /** A loop runs a pass after this time even if nothing is due, in case it has missed a change. */
  sweepMs: 60_000,
  /** A loop counts as failing when its passes have failed for this long, and at once after a programming error. */
  failingMs: 30_000,
  /** A loop counts as stuck when one pass has been running for this long. */
  stuckMs: 300_000,
  /** The end of a term waits this long for its passes. */
  endMs: 30_000,
  /** An error that repeats is logged once in this time. */
  logAgainMs: 60_000,
} as const;

/**
 * How many times longer than a scan its caller rests after it. Scans that others wait for rest less, and a sweep that
 * only finds what events have missed rests more.
 */
const restPerCost = { sweep: 200, background: 20, awaited: 10, "mostly-io": 4 } as const;

/** The pause that keeps a repeated scan to a small share of the master's time. */
export function restAfter(costMs: number, kind: keyof typeof restPerCost = "background"): number {
  return costMs * restPerCost[kind];
}

export const never = Number.POSITIVE_INFINITY;

export type LoopOptions = {
  /** The pause between passes, unless `wake` ends it. */
  readonly everyMs: number | (() => number);
  /** Whether there is work. If not, the loop sleeps, and asks again only after `Term.notify`. Default: there always is. */
  readonly isDue?: () => boolean;
  /** Like `isDue`, where time alone brings work: the time until then, 0 or `never`. */
  readonly dueInMs?: () => number;
  /** Replaces `loopLimits.failingMs`. */
  readonly failingMs?: number;
  /** The first pass waits for this. It must settle when the term ends. */
  readonly after?: Promise<unknown>;
};

export type Pass = (signal: AbortSignal) => Promise<void> | void;

type LoopDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly onFailure: () => void;
  readonly onIdle: () => void;
};

export class Loop {
  readonly #name: string;
  readonly #deps: LoopDependencies;
  #pause = new AbortController();
  /** Present while no pass is due. */
  #idle: AbortController | undefined;
  /** Monotonic times. */
  #passBeganMs: number | undefined;
  #succeededMs: number | undefined;
  #failingFromMs: number | undefined;
  #loggedMs = 0;
  #lastError: string | undefined;

  constructor(name: string, dependencies: LoopDependencies) {
    this.#name = name;
    this.#deps = dependencies;
  }

  /** Runs the next pass without a pause, unless the last one failed. */
  wake(): void {
    if (this.#failingFromMs === undefined) this.#endPause();
  }

  /** Something has changed. The loop keeps its rhythm, so that a burst of changes causes one pass. */
  notify(): void {
    this.#idle?.abort("notified");
  }

  get status(): LoopStatus {
    const nowMs = this.#deps.clock.monotonicMs();
    const since = (timeMs: number | undefined) => (timeMs === undefined ? undefined : Math.round(nowMs - timeMs));
    const runningMs = since(this.#passBeganMs);
    const unlessStuck = nowMs >= (this.#failingFromMs ?? Number.POSITIVE_INFINITY) ? "failing" : "ok";
    return {
      name: this.#name,
      state: (runningMs ?? 0) >= loopLimits.stuckMs ? "stuck" : unlessStuck,
      ...defined({ successAgeMs: since(this.#succeededMs), runningMs, lastError: this.#lastError }),
    };
  }

  /** Resolves when the signal has fired and the last pass has ended. */
  async run(
    { everyMs, isDue, dueInMs, after, failingMs }: LoopOptions,
    pass: Pass,
    signal: AbortSignal,
  ): Promise<void> {
    const { clock } = this.#deps;
    signal.addEventListener("abort", () => this.#endPause(), { once: true });
    await after?.catch(() => {});
    while (!signal.aborted) {
      const isWoken = this.#resetPause();
      this.#passBeganMs = clock.monotonicMs();
      const sweepInMs = (this.#succeededMs ?? Number.NEGATIVE_INFINITY) + loopLimits.sweepMs - this.#passBeganMs;
      let idleMs = 0;
      try {
        if (!isWoken && this.#failingFromMs === undefined)
          idleMs = Math.min(sweepInMs, isDue?.() === false ? never : (dueInMs?.() ?? 0));
        if (idleMs <= 0) {
          await pass(signal);
          this.#succeededMs = clock.monotonicMs();
          this.#failingFromMs = undefined;
        }
      } catch (error) {
        if (signal.aborted) break;
        this.#failed(error, failingMs);
        this.#resetPause();
      }
      this.#passBeganMs = undefined;
      const pauseMs = typeof everyMs === "number" ? everyMs : everyMs();
      const sleptMs = idleMs > pauseMs ? await this.#sleepUntilNotified(idleMs - pauseMs) : 0;
      await clock.sleep(pauseMs - (sleptMs % pauseMs || 0), this.#pause.signal).catch(() => {});
    }
    this.#passBeganMs = undefined;
  }

  /** Returns how long it has slept. */
  async #sleepUntilNotified(maxMs: number): Promise<number> {
    const { clock, onIdle } = this.#deps;
    const beganMs = clock.monotonicMs();
    this.#idle = new AbortController();
    onIdle();
    await clock.sleep(maxMs, this.#idle.signal).catch(() => {});
    this.#idle = undefined;
    return clock.monotonicMs() - beganMs;
  }

  #endPause(): void {
    this.#pause.abort("woken");
    this.notify();
  }

  /** Returns whether the loop had been woken. */
  #resetPause(): boolean {
    const { aborted } = this.#pause.signal;
    if (aborted) this.#pause = new AbortController();
    return aborted;
  }

  #failed(error: unknown, failingMs: number = loopLimits.failingMs): void {
    const { clock, logger, onFailure } = this.#deps;
    const nowMs = clock.monotonicMs();
    const isBug = !isHeadpondError(error) || error.code === "internal";
    if (messageOf(error) !== this.#lastError || nowMs - this.#loggedMs >= loopLimits.logAgainMs) {
      logger[isBug ? "error" : "warn"]("a background loop failed and will try again", { loop: this.#name, error });
      this.#loggedMs = nowMs;
    }
    this.#lastError = messageOf(error);
    this.#failingFromMs = isBug ? nowMs : (this.#failingFromMs ?? nowMs + failingMs);
    onFailure();
  }
}
