/**
 * Client session, which makes changes exactly-once. Every change carries the session id and a unique sequence number.
 * If it is resent after a reconnect or failover, the masters apply it once and return the first result. The session
 * acknowledges received responses so that the masters can discard the stored results.
 *
 * The first change opens the session, and keep-alives renew it. If it expires (the process was suspended, or no master
 * was reachable), changes in flight have an unknown outcome and are never resent; later changes open a new session.
 * Finding the leader and resending are left to `MasterCalls`.
 */

import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { SessionId } from "../base/ids.ts";
import type { ProgressDeadline } from "../base/progress-deadline.ts";
import type { Clock, Timer } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { Origin } from "../rpc/master/fields.ts";
import { masterService } from "../rpc/master-service.ts";
import type { Method } from "../rpc/method.ts";
import type { CallOptions, MasterCallOptions, MasterCalls } from "./master-calls.ts";
import { Watermark } from "./watermark.ts";
import { within } from "./within.ts";

/** Maximum results that the masters store per client. Further changes wait until the oldest one completes. */
export const outstandingChangesMax = 4096;
/** Fraction of the session lifetime between keep-alives. */
const keepAliveFraction = 1 / 3;

/** Default time that a change waits for a conflicting change, and the backoff between its attempts. */
const conflictTimeoutMs = 30_000;
const pauseFirstMs = 10;
const pauseMaxMs = 1000;

const noOptions: CallOptions = Object.freeze({});
const retryUnknown: MasterCallOptions = Object.freeze({ retryUnknown: true });

type Opened = {
  readonly id: SessionId;
  readonly sequences: Watermark;
  /** Monotonic send time of the last successful renewal. `expiresAfterMs` counts from it. */
  renewedMs: number;
  expiresAfterMs: number;
  ended: boolean;
};

export type SessionParts = {
  readonly masters: MasterCalls;
  readonly clock: Clock;
  readonly logger: Logger;
  /** The name that the masters show for this client. */
  readonly clientName: string;
};

type ChangeRequest = { readonly origin?: Origin; readonly requestId?: string };
/** With a `deadline`, a change whose outcome is unknown at the timeout is asked for again, until that has passed. */
type SendOptions = CallOptions & { readonly deadline?: ProgressDeadline | undefined };
type Waiting = { readonly untilMs: number; readonly pauseMs: number };

/** Whether another change to the same path was in progress in the under store. */
function isConflict(error: unknown): boolean {
  return isHeadpondError(error, "unavailable") && error.details?.["intentId"] !== undefined;
}

/** A change request without its `origin`, which the session adds. */
export type Change<Request> = Omit<Request, "origin">;

export class Session {
  readonly #masters: MasterCalls;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #clientName: string;
  #opened: Promise<Opened> | undefined;
  /** The resolved value of `#opened`. */
  #current: Opened | undefined;
  #keepAlive: Timer | undefined;
  #checking: Promise<void> | undefined;
  /** Keeps `close` from waiting for unresponsive masters. */
  readonly #closing = new AbortController();
  #closed = false;

  constructor(parts: SessionParts) {
    this.#masters = parts.masters;
    this.#clock = parts.clock;
    this.#logger = parts.logger;
    this.#clientName = parts.clientName;
  }

  /**
   * Applies one change exactly once. After an error, the change may have been applied only if `outcome` is `unknown`.
   */
  change<Request extends ChangeRequest, Reply>(
    method: Method<Request, Reply>,
    request: Change<Request>,
    options: SendOptions = noOptions,
  ): Promise<Reply> {
    // Fast path: a live session with a free sequence number.
    const current = this.#current;
    const number = current === undefined || !this.#isUsable(current) ? undefined : current.sequences.nextNow();
    return current !== undefined && number !== undefined
      ? this.#send(method, request, options, current, number)
      : this.#sendLater(method, request, options);
  }

  async #sendLater<Request extends ChangeRequest, Reply>(
    method: Method<Request, Reply>,
    request: Change<Request>,
    options: SendOptions,
  ): Promise<Reply> {
    const { session, sequence } = await within(this.#number(), this.#clock, options, `session for ${method.name}`);
    return this.#send(method, request, options, session, sequence);
  }

  #send<Request extends ChangeRequest, Reply>(
    method: Method<Request, Reply>,
    request: Change<Request>,
    options: SendOptions,
    session: Opened,
    sequence: number,
    waiting?: Waiting,
  ): Promise<Reply> {
    const origin: Origin = { sessionId: session.id, sequence, acknowledged: session.sequences.acknowledged };
    const isPlain = options.signal === undefined && options.timeoutMs === undefined;
    const callOptions = isPlain ? retryUnknown : { ...options, retryUnknown: true };
    const call = (): Promise<Reply> => this.#masters.call(method, { ...request, origin } as Request, callOptions);
    // Settle on success and on failure: the result is not needed again, and a late duplicate is rejected.
    return (options.deadline === undefined ? call() : this.#untilKnown(call, options, session)).then(
      (reply) => {
        session.sequences.settle(sequence);
        return reply;
      },
      (error: unknown) => {
        // An expired session also causes `unknown-outcome`, so verify the session before the next change.
        if (isHeadpondError(error, "unknown-outcome")) this.#suspect(session);
        session.sequences.settle(sequence);
        if (!isConflict(error) || request.requestId !== undefined) throw error;
        return this.#sendAgain(method, request, options, error, waiting);
      },
    );
  }

  async #untilKnown<Reply>(
    call: () => Promise<Reply>,
    { deadline, signal }: SendOptions,
    session: Opened,
  ): Promise<Reply> {
    for (let unknown: HeadpondError | undefined; ;) {
      try {
        return await call();
      } catch (error) {
        // Only a result from the masters' state also covers the earlier calls. The journal's `no-space` is none.
        const isResult =
          isConflict(error) ||
          isHeadpondError(error, "under-store", "already-exists", "version-mismatch") ||
          (isHeadpondError(error, "no-space") && error.details?.["storeCode"] !== undefined);
        if (isHeadpondError(error, "unknown-outcome")) unknown = error;
        if (unknown === undefined || isResult || !isHeadpondError(error)) throw error;
        // The masters have stored that they cannot find out, and would answer every retry so.
        if (isHeadpondError(error.cause, "unknown-outcome") && !error.cause.retryable) throw error;
        const pauseMs = deadline?.retryAfterMs(error, this.#clock.monotonicMs());
        if (pauseMs === undefined || session.ended || signal?.aborted) {
          const message = `it is not known whether the change took effect: ${error.message}`;
          throw error.outcome === "unknown" ? error : new HeadpondError("unknown-outcome", message, { cause: error });
        }
        await this.#clock.sleep(pauseMs, signal).catch(() => {});
      }
    }
  }

  /** Retries with a new sequence number, because the masters have stored the rejection under the old one. */
  async #sendAgain<Request extends ChangeRequest, Reply>(
    method: Method<Request, Reply>,
    request: Change<Request>,
    options: SendOptions,
    refusal: unknown,
    waiting: Waiting | undefined,
  ): Promise<Reply> {
    const nowMs = this.#clock.monotonicMs();
    const { untilMs, pauseMs } = waiting ?? {
      untilMs: nowMs + (options.timeoutMs ?? conflictTimeoutMs),
      pauseMs: pauseFirstMs,
    };
    if (nowMs + pauseMs > untilMs) throw refusal;
    await this.#clock.sleep(pauseMs, options.signal);
    const { session, sequence } = await within(this.#number(), this.#clock, options, `session for ${method.name}`);
    const next = { untilMs, pauseMs: Math.min(pauseMs * 2, pauseMaxMs) };
    return this.#send(method, request, options, session, sequence, next);
  }

  /** Closes the session so that the masters discard its results. If no master is reachable, it expires instead. */
  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    this.#closing.abort(new HeadpondError("cancelled", "the client is closed"));
    this.#keepAlive?.clear();
    const session = await this.#opened?.catch(() => undefined);
    if (session === undefined || session.ended) return;
    session.ended = true;
    await this.#masters
      .call(masterService.methods.closeSession, { sessionId: session.id, background: true }, { timeoutMs: 1000 })
      .catch((error: unknown) => this.#logger.debug("session left to expire", { error }));
  }

  async #number(): Promise<{ readonly session: Opened; readonly sequence: number }> {
    for (;;) {
      const session = await this.#usable();
      const sequence = await session.sequences.next();
      if (sequence !== undefined) return { session, sequence };
    }
  }

  /** Returns a recently renewed session, opening one if needed. */
  async #usable(): Promise<Opened> {
    for (;;) {
      if (this.#closed) throw new HeadpondError("cancelled", "the client is closed: connect again");
      this.#opened ??= this.#open();
      const opening = this.#opened;
      let session: Opened;
      try {
        session = await opening;
      } catch (error) {
        if (this.#opened === opening) this.#opened = undefined;
        throw error;
      }
      if (!session.ended && !this.#isUsable(session)) await this.#check(session);
      if (!session.ended) {
        this.#current = session;
        return session;
      }
      if (this.#opened === opening) this.#opened = undefined;
    }
  }

  /** Checks the age, because timers fire late after the process was suspended and the session may have expired. */
  #isUsable(session: Opened): boolean {
    if (session.ended || this.#closed) return false;
    return this.#clock.monotonicMs() - session.renewedMs <= session.expiresAfterMs * 2 * keepAliveFraction;
  }

  async #open(): Promise<Opened> {
    const renewedMs = this.#clock.monotonicMs();
    const { openSession } = masterService.methods;
    const { sessionId, expiresAfterMs } = await this.#masters
      // Safe to retry: an orphaned session expires.
      .call(openSession, { client: this.#clientName }, { retryUnknown: true, signal: this.#closing.signal })
      .catch((error: unknown) => {
        if (!isHeadpondError(error, "timeout", "unknown-outcome")) throw error;
        // The change itself was never sent.
        throw new HeadpondError("unavailable", "no master answered in time: nothing was changed, try again", {
          cause: error,
        });
      });
    const session: Opened = {
      id: sessionId,
      sequences: new Watermark(outstandingChangesMax),
      renewedMs,
      expiresAfterMs,
      ended: false,
    };
    this.#scheduleKeepAlive(session);
    return session;
  }

  #scheduleKeepAlive(session: Opened): void {
    if (this.#closed || session.ended) return;
    this.#keepAlive?.clear();
    this.#keepAlive = this.#clock.timer(session.expiresAfterMs * keepAliveFraction, () => {
      this.#check(session)
        .catch((error: unknown) => this.#logger.debug("failed to renew the session", { error }))
        .finally(() => this.#scheduleKeepAlive(session));
    });
  }

  #suspect(session: Opened): void {
    session.renewedMs = Number.NEGATIVE_INFINITY;
  }

  /** Renews the session, or marks it ended if the masters no longer know it. Throws if no master is reachable. */
  async #check(session: Opened): Promise<void> {
    if (session.ended) return;
    this.#checking ??= this.#renew(session).finally(() => {
      this.#checking = undefined;
    });
    await this.#checking;
  }

  async #renew(session: Opened): Promise<void> {
    const sentMs = this.#clock.monotonicMs();
    try {
      const { expiresAfterMs } = await this.#masters.call(
        masterService.methods.keepSession,
        { sessionId: session.id, acknowledged: session.sequences.acknowledged },
        { timeoutMs: Math.max(1000, session.expiresAfterMs * keepAliveFraction), readOnly: true },
      );
      session.renewedMs = sentMs;
      session.expiresAfterMs = expiresAfterMs;
    } catch (error) {
      if (!isHeadpondError(error, "not-found", "unknown-outcome", "invalid", "compacted")) throw error;
      session.ended = true;
      session.sequences.end();
      this.#keepAlive?.clear();
      this.#logger.info("session has expired; the next change opens another", { sessionId: session.id });
    }
  }
}
