/**
 * The manners of a client towards one store: how many requests run at once, how it backs off, how often it tries again.
 * A store that throttles halves the number of requests (every success gives a little back) and pauses all of them
 * for as long as it asked; faults of the network are tried again after an exponential wait with full jitter. What is
 * left out: retries that span minutes, which belong to whoever called.
 */

import { HeadpondError, isHeadpondError, throwIfCancelled } from "../../base/errors.ts";
import type { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import type { ReadBudget } from "../under-store.ts";
import { OpenResponses } from "./open-responses.ts";
import { RequestQueue, type TurnLimits } from "./queue.ts";

export type RequestLimits = TurnLimits & {
  /** Tries of one request, the first included. */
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
  /** Label of the metrics and name in messages: the URI of the store. */
  readonly store: string;
  readonly limits?: Partial<RequestLimits>;
  /** What throttles all who ask it together, e.g. a bucket: gates of one place and clock share their turns. Absent: nobody else asks. */
  readonly place?: string;
};

export class RequestGate {
  /** Answers of this store that have more than was asked for so far. */
  readonly answers: OpenResponses;
  readonly #random: Random;
  readonly #metrics: UnderStoreMetrics;
  readonly #store: string;
  readonly #limits: RequestLimits;
  readonly #turns: RequestQueue;

  constructor({ clock, random, metrics, store, limits, place }: RequestGateDependencies) {
    this.#random = random;
    this.#metrics = metrics;
    this.#store = store;
    this.answers = new OpenResponses(clock);
    this.#limits = { ...requestLimitsDefault, ...limits };
    this.#turns = RequestQueue.of(clock, place);
    this.#turns.join(this, this.#limits);
  }

  /** For tests and for people: how many requests may run at once now. */
  get allowance(): number {
    return this.#turns.allowance;
  }

  /** Its limits no longer hold for those who share its turns. */
  close(): void {
    this.answers.close();
    this.#turns.part(this);
  }

  /**
   * Runs `attempt` until it succeeds, fails for good, or has been tried `attemptsMax` times. An attempt that may be tried
   * again throws a retryable `under-store`, `timeout` or `overloaded` (with `details.retryAfterMs` when the store said how long), or a `denied`
   * that it calls retryable.
   * `budget`: is asked before each attempt, and told when the store throttles.
   */
  async run<T>(
    operation: string,
    signal: AbortSignal | undefined,
    attempt: (turn: number) => Promise<T>,
    budget?: ReadBudget,
  ): Promise<T> {
    for (let turn = 1; ; turn++) {
      await this.#turns.enter(this.#store, signal);
      let failure: HeadpondError;
      try {
        await budget?.beforeRequest(signal);
        const result = await attempt(turn);
        this.#turns.succeeded();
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
        this.#turns.leave();
      }
      await this.#backOff(failure, turn, signal, budget);
    }
  }

  async #backOff(
    failure: HeadpondError,
    turn: number,
    signal: AbortSignal | undefined,
    budget: ReadBudget | undefined,
  ): Promise<void> {
    const { attemptsMax, backoffMinMs, backoffMaxMs, pauseMaxMs } = this.#limits;
    const ceilingMs = Math.min(backoffMaxMs, backoffMinMs * 2 ** (turn - 1));
    const asked = failure.details?.["retryAfterMs"];
    const isThrottled = failure.code === "overloaded";
    const waitMs = typeof asked === "number" ? asked : ceilingMs * (isThrottled ? 1 : this.#random.float());
    if (isThrottled) {
      if (this.#turns.pause(waitMs)) this.#metrics.throttled({ store: this.#store });
      budget?.throttled(waitMs);
    }
    if (turn >= attemptsMax || waitMs > pauseMaxMs) {
      const text = `${failure.message} (tried ${turn} times)`;
      const details = isThrottled ? { ...failure.details, retryAfterMs: Math.ceil(waitMs) } : failure.details;
      throw new HeadpondError(failure.code, text, { cause: failure, ...(details === undefined ? {} : { details }) });
    }
    // Everybody waits for the pause; the jitter on top keeps them from coming back in one wave.
    await this.#turns.sleep(isThrottled ? waitMs + this.#random.float() * ceilingMs : waitMs, signal);
  }
}
