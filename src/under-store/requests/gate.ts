/**
 * Concurrency limit, backoff and retries for the requests to one store.
 *
 * A throttling response halves the allowed concurrency (each success restores a little) and pauses all requests for the
 * time that the store asks. Network errors are retried with exponential backoff and full jitter. The last error has the
 * number of attempts in `details.attempts`, so that callers do not repeat them.
 */

import { exponentialMs } from "../../base/backoff.ts";
import type { ErrorDetails } from "../../base/error-details.ts";
import { HeadpondError, isHeadpondError, throwIfCancelled } from "../../base/errors.ts";
import type { RangeProgress } from "../../base/progress-deadline.ts";
import type { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import type { ReadBudget } from "../under-store.ts";
import { type QueueLimits, RequestQueue } from "./queue.ts";

export type RequestLimits = QueueLimits & {
  /** Attempts per request, including the first. */
  readonly attemptsMax: number;
  readonly backoffMinMs: number;
  readonly backoffMaxMs: number;
};

export const requestLimitsDefault: RequestLimits = {
  requestsMax: 64,
  queueMax: 8192,
  attemptsMax: 6,
  backoffMinMs: 50,
  backoffMaxMs: 5000,
  pauseMaxMs: 20_000,
};

export type RequestGateDependencies = {
  readonly clock: Clock;
  readonly random: Random;
  readonly metrics: UnderStoreMetrics;
  /** The store's URI, for metric labels and messages. */
  readonly store: string;
  readonly limits?: Partial<RequestLimits>;
  /** The scope of throttling, such as a bucket. Gates with the same scope and clock share one queue. */
  readonly place?: string;
};

export class RequestGate {
  readonly #random: Random;
  readonly #metrics: UnderStoreMetrics;
  readonly #store: string;
  readonly #limits: RequestLimits;
  readonly #queue: RequestQueue;

  constructor({ clock, random, metrics, store, limits, place }: RequestGateDependencies) {
    this.#random = random;
    this.#metrics = metrics;
    this.#store = store;
    this.#limits = { ...requestLimitsDefault, ...limits };
    this.#queue = RequestQueue.of(clock, place);
    this.#queue.join(this, store, this.#limits);
  }

  /** The current concurrency limit. */
  get allowance(): number {
    return this.#queue.allowance;
  }

  /** Also removes this gate's limits from the shared queue. */
  close(): void {
    this.#queue.part(this);
  }

  /**
   * Runs `attempt` until it succeeds, fails permanently or has run `attemptsMax` times. Retries `under-store`,
   * `timeout`, `overloaded` and `denied` errors that are marked retryable, and honours `details.retryAfterMs`. `budget`
   * is awaited before each attempt and notified of throttling. Attempts and backoff start over after `progress`.
   */
  async run<T>(
    operation: string,
    signal: AbortSignal | undefined,
    attempt: (attemptNumber: number) => Promise<T>,
    budget?: ReadBudget,
    progress?: RangeProgress,
  ): Promise<T> {
    for (let attemptNumber = 1; ; attemptNumber++) {
      const release = await this.#queue.enter(this.#store, signal, budget?.priority, budget?.team);
      let failure: HeadpondError;
      try {
        await budget?.beforeRequest(signal);
        const result = await attempt(attemptNumber);
        this.#queue.succeeded();
        this.#metrics.request({ store: this.#store, operation, outcome: "ok" });
        return result;
      } catch (error) {
        throwIfCancelled(signal);
        const outcome = error instanceof HeadpondError ? error.code : "internal";
        this.#metrics.request({ store: this.#store, operation, outcome });
        const isTemporary = isHeadpondError(error, "under-store", "timeout", "overloaded", "denied") && error.retryable;
        if (!isTemporary || error.outcome === "unknown") throw error;
        failure = error;
      } finally {
        release();
      }
      if (progress?.takeAdvance({ hasTimedOut: failure.code === "timeout" }) === true) attemptNumber = 1;
      await this.#backOff(failure, attemptNumber, signal, budget);
    }
  }

  async #backOff(
    failure: HeadpondError,
    attemptNumber: number,
    signal: AbortSignal | undefined,
    budget: ReadBudget | undefined,
  ): Promise<void> {
    const { attemptsMax, backoffMinMs, backoffMaxMs, pauseMaxMs } = this.#limits;
    const isThrottled = failure.code === "overloaded";
    const firstMs = isThrottled ? backoffMinMs : (budget?.backoffMs ?? backoffMinMs);
    const ceilingMs = exponentialMs(attemptNumber - 1, firstMs, backoffMaxMs);
    const asked = failure.details?.["retryAfterMs"];
    const waitMs = typeof asked === "number" ? asked : ceilingMs * (isThrottled ? 1 : this.#random.float());
    if (isThrottled) {
      if (this.#queue.pause(waitMs)) this.#metrics.throttled({ store: this.#store });
      budget?.throttled(waitMs);
    }
    if (attemptNumber >= attemptsMax || waitMs > pauseMaxMs) {
      const text = `${failure.message} (tried ${attemptNumber} times)`;
      const throttling = isThrottled ? { retryAfterMs: Math.ceil(waitMs) } : {};
      const details: ErrorDetails = { ...failure.details, ...throttling, attempts: attemptNumber };
      throw new HeadpondError(failure.code, text, { cause: failure, details });
    }
    // All requests wait out the pause; added jitter keeps them from resuming at the same instant.
    await this.#queue.sleep(isThrottled ? waitMs + this.#random.float() * ceilingMs : waitMs, signal);
  }
}
