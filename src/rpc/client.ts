/**
 * RPC client of one server. Calls and streams are multiplexed on one connection, which is opened on demand and reopened
 * after a failure. Every call settles with an accurate outcome: `none` if no byte of it was handed to the connection,
 * `unknown` if it may have reached the server. It never retries (cluster-client.ts does).
 */

import { type Address, formatAddress } from "../base/address.ts";
import { backoffMs } from "../base/backoff.ts";
import { HeadpondError, toHeadpondError } from "../base/errors.ts";
import { Random } from "../base/random.ts";
import { untilAborted } from "../base/until-aborted.ts";
import type { Clock, Timer } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { Connection, Network } from "../io/network.ts";
import { currentSpan } from "../io/tracing/span.ts";
import { type CallOwner, type ClientCall, type MethodCodecs, UnaryCall } from "./client-call.ts";
import { ClientConnection, type ClientConnectionEvents, type ClientConnectionLimits } from "./client-connection.ts";
import { ClientStream } from "./client-stream.ts";
import { codecOf } from "./codec.ts";
import { Deadlines } from "./deadlines.ts";
import { type ClientHello, type PeerInfo, protocolVersions } from "./hello.ts";
import type { AnyMethod, Method, Service, StreamMethod } from "./method.ts";
import { workerService } from "./worker-service.ts";

export type ClientLimits = ClientConnectionLimits & {
  /** Maximum queued and pending calls and streams. More are refused as `overloaded`. */
  readonly outstandingMax: number;
  /** Default timeout of a call. */
  readonly timeoutMs: number;
  /** Includes the server's hello. */
  readonly connectTimeoutMs: number;
  /** After a failed connection attempt, calls are refused for a backoff that doubles from min to max. */
  readonly backoffMinMs: number;
  readonly backoffMaxMs: number;
  /** Flow control window of a stream: items and bytes in flight or buffered. */
  readonly streamWindowItems: number;
  readonly streamWindowBytes: number;
};

export const defaultClientLimits: ClientLimits = {
  outstandingMax: 65_536,
  timeoutMs: 30_000,
  connectTimeoutMs: 5_000,
  backoffMinMs: 20,
  backoffMaxMs: 1_000,
  replyFrameBytesMax: 64 * 1024 * 1024,
  queuedBytesMax: 8 * 1024 * 1024,
  pingIntervalMs: 10_000,
  busyPingIntervalMs: 1_000,
  pingTimeoutMs: 2_000,
  quietMs: 2_000,
  streamWindowItems: 256,
  streamWindowBytes: 1024 * 1024,
};

/** The master's service, which workers offer too. */
const relayedService = "headpond.master";

export type CallOptions = {
  readonly signal?: AbortSignal | undefined;
  /** Infinity for none. Default: the limit `timeoutMs` for calls, none for streams. */
  readonly timeoutMs?: number;
  /** The caller retries if the outcome is unknown, so `abandon` may end the call at once. */
  readonly repeatable?: boolean;
};

/** Returns the currently valid token. */
export type TokenSource = () => string | Promise<string>;

export type RpcClientOptions = {
  readonly network: Network;
  readonly address: Address;
  readonly service: Service;
  readonly self: PeerInfo;
  /** For short-lived tokens: called before each connection, and replaces the token in `self`. */
  readonly token?: TokenSource | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly random?: Random;
  readonly limits?: Partial<ClientLimits>;
  /** Checks the server's hello. Returns the reason, if any, not to use this server. */
  readonly refuses?: (server: PeerInfo) => string | undefined;
  /** The server may be a worker that relays the service. */
  readonly acceptsWorker?: boolean | undefined;
  /** Calls are pending, and the server has been silent or has not answered the hello for `quietMs`. */
  readonly onQuiet?: () => void;
  /** The unary methods whose calls join the current trace. Default: all. Streams never do, because they outlive it. */
  readonly tracedMethods?: readonly AnyMethod[];
};

export class RpcClient implements CallOwner {
  readonly address: Address;
  readonly #network: Network;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #random: Random;
  readonly #limits: ClientLimits;
  #hello: ClientHello;
  readonly #token: TokenSource | undefined;
  readonly #name: string;
  readonly #acceptsWorker: boolean;
  readonly #onQuiet: () => void;
  readonly #tracedMethods: readonly AnyMethod[] | undefined;
  readonly #refuses: (server: PeerInfo) => string | undefined;
  /** Calls waiting for a connection, or for capacity on it. */
  readonly #waiting = new Set<ClientCall>();
  readonly #waitingDeadlines: Deadlines;
  /** All open connections, including those that the server is closing. */
  readonly #connections = new Set<ClientConnection>();
  #current: ClientConnection | undefined;
  #attempt: AbortController | undefined;
  #quietTimer: Timer | undefined;
  #outstanding = 0;
  #closed = false;
  #failures = 0;
  #retryAtMs = Number.NEGATIVE_INFINITY;
  #lastError: HeadpondError | undefined;
  #server: PeerInfo | undefined;

  constructor(options: RpcClientOptions) {
    const { network, address, service, self, clock, logger } = options;
    this.address = address;
    this.#network = network;
    this.#clock = clock;
    this.#logger = logger;
    this.#random = options.random ?? new Random(clock.wallMs());
    this.#limits = { ...defaultClientLimits, ...options.limits };
    this.#onQuiet = options.onQuiet ?? (() => {});
    this.#refuses = options.refuses ?? (() => undefined);
    this.#token = options.token;
    this.#acceptsWorker = options.acceptsWorker === true || service.name === workerService.name;
    this.#tracedMethods = options.tracedMethods;
    this.#name = `${service.name} at ${formatAddress(address)}`;
    this.#hello = {
      protocolMin: protocolVersions.min,
      protocolMax: protocolVersions.max,
      service: service.name,
      serviceVersion: service.version,
      frameBytesMax: this.#limits.replyFrameBytesMax,
      peer: self,
    };
    this.#waitingDeadlines = new Deadlines({ clock, expire: (nowMs) => this.#expireWaiting(nowMs) });
  }

  /** The server's identity from the last connection. */
  get server(): PeerInfo | undefined {
    return this.#server;
  }

  get connected(): boolean {
    return this.#current !== undefined;
  }

  /** One request, one reply. Rejects with the server's error, or `unavailable`, `timeout`, `cancelled`, `overloaded`. */
  call<Request, Reply>(
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options?: CallOptions,
  ): Promise<Reply> {
    return new Promise<Reply>((resolve, reject) => {
      const nowMs = this.#clock.monotonicMs();
      const deadlineMs = nowMs + (options?.timeoutMs ?? this.#limits.timeoutMs);
      const signal = options?.signal;
      const settle = resolve as (reply: unknown) => void;
      const call = new UnaryCall(method.name, codecsOf(method), request, deadlineMs, signal, settle, reject);
      call.repeatable = options?.repeatable === true;
      if (this.#tracedMethods?.includes(method) !== false) call.trace = currentSpan()?.context;
      this.#submit(call, signal, nowMs);
    });
  }

  /**
   * Switches away from this server. Unsent calls fail as `unavailable`, and sent repeatable calls with an unknown
   * outcome. The rest continue unless the server is unresponsive.
   */
  abandon(reason: string): void {
    const error = new HeadpondError("unavailable", reason);
    for (const call of [...this.#waiting]) call.abandonWith(error);
    for (const connection of [...this.#connections]) {
      if (connection.isQuiet) connection.break(error);
      else connection.abandon(error);
    }
  }

  /**
   * The server's items, in order. The request is sent when iteration starts, and leaving the loop cancels it. An error
   * ends the stream.
   */
  openStream<Request, Item>(
    method: StreamMethod<Request, Item>,
    request: NoInfer<Request>,
    options?: CallOptions,
  ): AsyncIterable<Item> {
    return { [Symbol.asyncIterator]: () => this.#iterate<Item>(method, request, options) };
  }

  #iterate<Item>(method: StreamMethod<unknown, unknown>, request: unknown, options?: CallOptions): AsyncIterator<Item> {
    let stream: ClientStream | undefined;
    let over = false;
    const open = (): ClientStream => {
      const { streamWindowItems: items, streamWindowBytes: bytes } = this.#limits;
      const nowMs = this.#clock.monotonicMs();
      const deadlineMs = nowMs + (options?.timeoutMs ?? Number.POSITIVE_INFINITY);
      const window = { items, bytes };
      const opened = new ClientStream(method.name, codecsOf(method), request, deadlineMs, options?.signal, window);
      this.#submit(opened, options?.signal, nowMs);
      return opened;
    };
    return {
      next: () => {
        if (over) return Promise.resolve({ done: true, value: undefined });
        stream ??= open();
        return stream.next() as Promise<IteratorResult<Item>>;
      },
      return: () => {
        over = true;
        stream?.close(new HeadpondError("cancelled", `${method.name}: the reader left`));
        return Promise.resolve({ done: true, value: undefined });
      },
    };
  }

  #submit(call: ClientCall, signal: AbortSignal | undefined, nowMs: number): void {
    const refusal = this.#refusal(call.methodName, signal);
    if (refusal !== undefined) {
      call.fail(refusal);
      return;
    }
    this.#outstanding++;
    call.owner = this;
    if (this.#waiting.size === 0 && this.#current?.hasCapacity(call.kind) === true) {
      this.#current.send(call, nowMs);
      return;
    }
    this.#waiting.add(call);
    this.#waitingDeadlines.expect(call.deadlineMs);
    if (this.#current === undefined) this.#connect();
    else this.#dispatch();
  }

  #refusal(methodName: string, signal: AbortSignal | undefined): HeadpondError | undefined {
    if (this.#closed) return new HeadpondError("unavailable", `${methodName}: the client is closed`);
    if (signal?.aborted === true) {
      return new HeadpondError("cancelled", `${methodName}: cancelled before it was sent`, { cause: signal.reason });
    }
    const { outstandingMax } = this.#limits;
    if (this.#outstanding >= outstandingMax) {
      const message = `${methodName}: ${outstandingMax} calls of this client to ${this.#name} are outstanding: wait for some`;
      return new HeadpondError("overloaded", message);
    }
    if (this.#current !== undefined || this.#attempt !== undefined) return undefined;
    const waitMs = this.#retryAtMs - this.#clock.monotonicMs();
    if (waitMs <= 0) return undefined;
    const { code, message, retryable } = this.#lastError ?? new HeadpondError("unavailable", "not connected");
    return new HeadpondError(code, `${methodName}: ${message}`, {
      retryable,
      details: { retryAfterMs: Math.ceil(waitMs) },
    });
  }

  onSettled(call: ClientCall): void {
    this.#outstanding--;
    if (this.#waiting.size > 0) this.#waiting.delete(call);
  }

  /** Writes queued calls in order. A stream without a free slot does not block unary calls. */
  #dispatch(): void {
    const connection = this.#current;
    if (connection === undefined || this.#waiting.size === 0) return;
    const nowMs = this.#clock.monotonicMs();
    for (const call of this.#waiting) {
      if (!connection.hasCapacity(call.kind)) {
        if (!connection.hasCapacity(call.kind === "unary" ? "stream" : "unary")) return;
        continue;
      }
      this.#waiting.delete(call);
      connection.send(call, nowMs);
    }
  }

  #expireWaiting(nowMs: number): number {
    let nextMs = Number.POSITIVE_INFINITY;
    for (const call of this.#waiting) {
      if (call.deadlineMs <= nowMs) call.timeOut();
      else nextMs = Math.min(nextMs, call.deadlineMs);
    }
    return nextMs;
  }

  #connect(): void {
    if (this.#attempt !== undefined) return;
    const attempt = new AbortController();
    this.#attempt = attempt;
    const { connectTimeoutMs } = this.#limits;
    const timer = this.#clock.timer(connectTimeoutMs, () => {
      attempt.abort(new HeadpondError("unavailable", `no answer to the hello within ${connectTimeoutMs} ms`));
    });
    this.#quietTimer?.clear();
    this.#quietTimer = this.#clock.timer(this.#limits.quietMs, () => {
      if (this.#attempt === attempt && this.#waiting.size > 0) this.#onQuiet();
    });
    const connecting =
      this.#token === undefined
        ? this.#network.connect(this.address, attempt.signal)
        : this.#refreshToken(attempt.signal).then(() => this.#network.connect(this.address, attempt.signal));
    connecting.then(
      (connection) => {
        if (attempt.signal.aborted) {
          connection.destroy();
          this.#attemptFailed(attempt, timer, attempt.signal.reason);
          return;
        }
        // Checked before the hello, which carries the token.
        if (connection.certificate?.limitedTo === "worker" && !this.#acceptsWorker) {
          connection.destroy();
          const message = `it has a worker certificate (${connection.certificate.name}), which cannot act as a master`;
          this.#attemptFailed(attempt, timer, new HeadpondError("unauthenticated", message, { retryable: true }));
          return;
        }
        this.#introduce(connection, attempt, timer);
      },
      (error: unknown) => this.#attemptFailed(attempt, timer, error),
    );
  }

  #introduce(connection: Connection, attempt: AbortController, timer: Timer): void {
    let readyMs: number | undefined;
    const events: ClientConnectionEvents = {
      onReady: (hello) => {
        const isMisplaced = hello.peer.role === "worker" && hello.service === relayedService && !this.#acceptsWorker;
        const refusal = isMisplaced
          ? "it is a worker's data port, not a master: check the address"
          : this.#refuses(hello.peer);
        if (refusal !== undefined) {
          client.break(new HeadpondError(isMisplaced ? "unsupported" : "unavailable", refusal));
          return;
        }
        timer.clear();
        this.#quietTimer?.clear();
        readyMs = this.#clock.monotonicMs();
        this.#server = hello.peer;
        this.#attempt = undefined;
        this.#current = client;
        this.#dispatch();
      },
      onCapacity: () => {
        if (this.#waiting.size > 0 && this.#current === client) this.#dispatch();
      },
      onFarewell: () => {
        if (this.#current !== client) return;
        this.#current = undefined;
        if (this.#waiting.size > 0) this.#connect();
      },
      onQuiet: () => this.#onQuiet(),
      onBroken: (error) => {
        this.#connections.delete(client);
        if (readyMs === undefined) this.#attemptFailed(attempt, timer, error);
        else this.#onBroken(client, error, this.#clock.monotonicMs() - readyMs);
      },
    };
    const options = { connection, hello: this.#hello, limits: this.#limits, clock: this.#clock, events };
    const client = new ClientConnection(options);
    this.#connections.add(client);
    attempt.signal.addEventListener("abort", () => client.break(toHeadpondError(attempt.signal.reason)), {
      once: true,
    });
  }

  #attemptFailed(attempt: AbortController, timer: Timer, error: unknown): void {
    timer.clear();
    if (this.#attempt !== attempt) return;
    this.#quietTimer?.clear();
    this.#attempt = undefined;
    const { code, message, retryable } = error instanceof HeadpondError ? error : unreachable(error);
    this.#refuseWaiting(new HeadpondError(code, `${this.#name}: ${message}`, { cause: error, retryable }));
  }

  /** A connection that breaks before any reply counts as a failed connection attempt. */
  #onBroken(client: ClientConnection, error: HeadpondError, livedMs: number): void {
    if (!this.#closed) this.#logger.debug("rpc connection lost", { server: this.#name, error: error.message });
    if (this.#current !== client) return;
    this.#current = undefined;
    if (client.hasAnswered || livedMs >= this.#limits.backoffMaxMs) {
      this.#failures = 0;
      this.#retryAtMs = Number.NEGATIVE_INFINITY;
      if (this.#waiting.size > 0) this.#connect();
    } else {
      this.#refuseWaiting(error);
    }
  }

  #refuseWaiting(error: HeadpondError): void {
    const { backoffMinMs, backoffMaxMs } = this.#limits;
    const waitMs = backoffMs(this.#failures++, backoffMinMs, backoffMaxMs, this.#random);
    this.#lastError = error;
    this.#retryAtMs = this.#clock.monotonicMs() + waitMs;
    for (const call of [...this.#waiting]) {
      const options = { cause: error, retryable: error.retryable };
      call.fail(new HeadpondError(error.code, `${call.methodName}: ${error.message}`, options));
    }
  }

  /**
   * Called when the server rejects the token. If there is a newer one, new calls use a new connection with it, and
   * pending calls finish on the old one.
   */
  async renewToken(): Promise<void> {
    const refused = this.#hello.peer.token;
    const asking = new AbortController();
    const { connectTimeoutMs } = this.#limits;
    const timer = this.#clock.timer(connectTimeoutMs, () => {
      asking.abort(new HeadpondError("unauthenticated", `no newer token has come within ${connectTimeoutMs} ms`));
    });
    await this.#refreshToken(asking.signal).finally(() => timer.clear());
    if (this.#hello.peer.token === refused || this.#closed) return;
    this.#current = undefined;
    const error = new HeadpondError("unavailable", "another connection shows a newer token");
    for (const connection of [...this.#connections]) if (connection.callCount === 0) connection.break(error);
  }

  /** Abortable, because the token source may never return. */
  async #refreshToken(signal: AbortSignal): Promise<void> {
    const ask = async (): Promise<string | undefined> => this.#token?.();
    const token = await untilAborted(ask(), signal);
    if (token === undefined || token === this.#hello.peer.token) return;
    this.#hello = { ...this.#hello, peer: { ...this.#hello.peer, token } };
  }

  /** Ends the connection; calls that are outstanding fail as `unavailable`. */
  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    const error = new HeadpondError("unavailable", "the client was closed");
    this.#attempt?.abort(error);
    this.#current = undefined;
    for (const connection of [...this.#connections]) connection.break(error);
    this.#refuseWaiting(error);
    this.#waitingDeadlines.close();
  }
}

const codecsOfMethods = new WeakMap<AnyMethod, MethodCodecs>();

function codecsOf(method: AnyMethod): MethodCodecs {
  let codecs = codecsOfMethods.get(method);
  if (codecs === undefined) {
    codecs = {
      request: codecOf(method.request),
      answer: codecOf(method.kind === "unary" ? method.reply : method.item),
    };
    codecsOfMethods.set(method, codecs);
  }
  return codecs;
}

function unreachable(error: unknown): HeadpondError {
  const { message } = error instanceof Error ? error : new Error(String(error));
  return new HeadpondError("unavailable", message === "" ? "cannot connect" : message, { cause: error });
}
