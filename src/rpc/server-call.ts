/** The context of a request on the server: its peer, deadline and cancellation signal. */

import type { HeadpondError } from "../base/errors.ts";
import type { Clock } from "../io/clock.ts";
import type { Connection, PeerCertificate } from "../io/network.ts";
import type { PeerInfo } from "./hello.ts";

export interface RequestContext {
  /** Fires at the deadline, when the client cancels, and when the connection is lost; its reason is a `HeadpondError`. */
  readonly signal: AbortSignal;
  /** On the monotonic clock; Infinity when the client set none. */
  readonly deadlineMs: number;
  /** Until the deadline, never negative; Infinity when there is none. */
  remainingMs(): number;
  /** The peer's address. */
  readonly remote: string;
  /** The peer's claimed identity. The same object for all requests of a connection. */
  readonly peer: PeerInfo;
  /** The peer's verified certificate, if any. */
  readonly certificate?: PeerCertificate | undefined;
  /** Why the peer does not count as local (io/local-rule.ts). */
  readonly outsider?: string | undefined;
}

/** A pending request. Most handlers never use the signal, so it is created on demand. */
export class ServerCall implements RequestContext {
  readonly id: number;
  readonly methodName: string;
  readonly deadlineMs: number;
  readonly peer: PeerInfo;
  readonly #connection: Connection;
  readonly #clock: Clock;
  #controller: AbortController | undefined;
  #abortedWith: HeadpondError | undefined;

  constructor(
    id: number,
    methodName: string,
    deadlineMs: number,
    connection: Connection,
    peer: PeerInfo,
    clock: Clock,
  ) {
    this.id = id;
    this.methodName = methodName;
    this.deadlineMs = deadlineMs;
    this.#connection = connection;
    this.peer = peer;
    this.#clock = clock;
  }

  get remote(): string {
    return this.#connection.remote;
  }

  get certificate(): PeerCertificate | undefined {
    return this.#connection.certificate;
  }

  get outsider(): string | undefined {
    return this.#connection.outsider;
  }

  get signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      if (this.#abortedWith !== undefined) this.#controller.abort(this.#abortedWith);
    }
    return this.#controller.signal;
  }

  get abortedWith(): HeadpondError | undefined {
    return this.#abortedWith;
  }

  remainingMs(): number {
    return this.deadlineMs === Number.POSITIVE_INFINITY
      ? this.deadlineMs
      : Math.max(0, this.deadlineMs - this.#clock.monotonicMs());
  }

  abort(reason: HeadpondError): void {
    if (this.#abortedWith !== undefined) return;
    this.#abortedWith = reason;
    this.#controller?.abort(reason);
  }
}
