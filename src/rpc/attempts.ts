/** Retry state of one call across several masters, and the error that its caller finally gets. */

import { type ErrorCode, HeadpondError } from "../base/errors.ts";
import { isInProgress } from "../base/in-progress.ts";
import type { Clock } from "../io/clock.ts";

export class Attempts {
  readonly retryUnknown: boolean;
  readonly #readOnly: boolean;
  redirects = 0;
  backoffs = 0;
  hasRenewedToken = false;
  readonly #clock: Clock;
  #deadlineMs: number;
  /** The time that each sign of progress gives the call again. */
  readonly #renewalMs: number;
  #progress: unknown;
  #failures = 0;
  /** Whether some attempt may have taken effect. */
  #unknown = false;
  /** Consecutive authentication failures. */
  #refusals = 0;
  /** The last master that replied knew no leader, which is more informative than another master being down. */
  #isLeaderless = false;

  constructor(
    clock: Clock,
    startMs: number,
    timeoutMs: number,
    options: { readonly retryUnknown?: boolean; readonly readOnly?: boolean },
  ) {
    this.#clock = clock;
    this.#deadlineMs = startMs + timeoutMs;
    this.#renewalMs = timeoutMs;
    this.#readOnly = options.readOnly ?? false;
    this.retryUnknown = this.#readOnly || (options.retryUnknown ?? false);
  }

  remainingMs(): number {
    return this.#deadlineMs - this.#clock.monotonicMs();
  }

  note(error: HeadpondError): void {
    this.#failures++;
    if (isInProgress(error) && error.details?.["progress"] !== this.#progress) {
      this.#progress = error.details?.["progress"];
      this.#deadlineMs = Math.max(this.#deadlineMs, this.#clock.monotonicMs() + this.#renewalMs);
    }
    this.#refusals = error.code === "unauthenticated" ? this.#refusals + 1 : 0;
    if (error.outcome === "unknown") this.#unknown = true;
    if (error.code === "not-leader") this.#isLeaderless = error.details?.["leader"] === undefined;
  }

  /** Resets the retry counters after a leader change. */
  restart(): void {
    this.redirects = 0;
    this.backoffs = 0;
    this.#isLeaderless = false;
  }

  /** Whether all `count` masters have been tried since the last wait. */
  triedAll(count: number): boolean {
    return this.#failures % count === 0;
  }

  /** Whether authentication failed at `count` masters in a row, so that waiting will not help. */
  allRefused(count: number): boolean {
    return this.#refusals >= count;
  }

  /** The error for the caller. An earlier attempt may have taken effect, whatever the last one returned. */
  final(last: HeadpondError, methodName: string): HeadpondError {
    const error = this.#isLeaderless && isAboutMasters(last.code) ? leaderless(last) : last;
    const { code, message, details } = error;
    const rest = { cause: error, details };
    if (this.#readOnly)
      return new HeadpondError(code === "unknown-outcome" ? "timeout" : code, message, { ...rest, outcome: "none" });
    if (!this.#unknown && error.outcome === "none") return error;
    if (code === "cancelled") return new HeadpondError(code, message, { ...rest, outcome: "unknown" });
    return new HeadpondError(
      "unknown-outcome",
      `${methodName}: it is not known whether it took effect: ${message}`,
      rest,
    );
  }
}

function isAboutMasters(code: ErrorCode): boolean {
  return code === "not-leader" || code === "unavailable";
}

function leaderless({ code, message, details, retryable, outcome }: HeadpondError): HeadpondError {
  return new HeadpondError(code, `no master leads: most of them must be up and reach each other (${message})`, {
    retryable,
    outcome,
    details,
  });
}
