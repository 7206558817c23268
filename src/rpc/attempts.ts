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
  /** The last failure that was neither a timeout nor a redirect. */
  #cause: HeadpondError | undefined;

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
    if (error.code === "not-leader" && !this.#isLeaderless) this.#cause = undefined;
    else if (error.code !== "timeout") this.#cause = error;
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
    const error = this.#explained(last);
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

  #explained(error: HeadpondError): HeadpondError {
    if (this.#isLeaderless && isAboutMasters(error.code)) {
      return reworded(error, `no master leads: most of them must be up and reach each other (${error.message})`);
    }
    // The last attempt gets only the time that is left, so its timeout says little about the cause.
    if (error.code === "timeout" && this.#cause !== undefined && this.remainingMs() <= 0) {
      return reworded(error, `${error.message}; before that: ${this.#explained(this.#cause).message}`);
    }
    return error;
  }
}

function isAboutMasters(code: ErrorCode): boolean {
  return code === "not-leader" || code === "unavailable";
}

function reworded({ code, details, retryable, outcome }: HeadpondError, message: string): HeadpondError {
  return new HeadpondError(code, message, { retryable, outcome, details });
}
