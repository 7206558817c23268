/**
 * RPC server of one service. It bounds all memory that a client can make it use, and refuses excess work as
 * `overloaded`. Closing is graceful: pending requests finish, and new ones are refused as `unavailable`.
 *
 * Unary handlers may return synchronously, which saves a third of the cost of a request.
 */

import type { Address } from "../base/address.ts";
import { HeadpondError } from "../base/errors.ts";
import type { Clock, Timer } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { Metrics } from "../io/metrics.ts";
import type { Connection, Listener, Network } from "../io/network.ts";
import type { Tracer } from "../io/tracing/tracer.ts";
import { codecOf, fieldsMinOf } from "./codec.ts";
import { agree, type ClientHello, type PeerInfo, type ServerHello } from "./hello.ts";
import type { ItemOf, Method, Methods, ReplyOf, RequestOf, Service } from "./method.ts";
import type { RequestContext } from "./server-call.ts";
import { ServerConnection } from "./server-connection.ts";
import type { ConnectionLimits, ServerHost, ServerMethod } from "./server-host.ts";
import { rpcServerMetrics } from "./server-metrics.ts";

export type { RequestContext } from "./server-call.ts";

/** One function per method: `(request, context)` to a reply (or a promise of one), or to items. */
export type Handlers<M extends Methods> = {
  readonly [K in keyof M]: M[K] extends Method<unknown, unknown>
    ? (request: RequestOf<M[K]>, context: RequestContext) => ReplyOf<M[K]> | Promise<ReplyOf<M[K]>>
    : (request: RequestOf<M[K]>, context: RequestContext) => AsyncIterable<ItemOf<M[K]>>;
};

export type ServerLimits = ConnectionLimits & {
  readonly connectionsMax: number;
  /** Maximum pending requests on all connections. More are refused as `overloaded`. */
  readonly requestsMax: number;
  /** A separate limit for streams, which are mostly long-lived and must not displace requests. */
  readonly streamsMax: number;
  /** Retry delay sent to refused clients. */
  readonly retryAfterMs: number;
  /** Interval of the check for silent and slow clients. */
  readonly sweepIntervalMs: number;
  /** How long `close` waits for pending calls. */
  readonly closeGraceMs: number;
};

export const defaultServerLimits: ServerLimits = {
  connectionsMax: 40_000,
  requestsMax: 16_384,
  streamsMax: 65_536,
  requestsPerConnectionMax: 2_048,
  streamsPerConnectionMax: 256,
  requestFrameBytesMax: 16 * 1024 * 1024,
  queuedBytesMax: 4 * 1024 * 1024,
  retryAfterMs: 100,
  helloTimeoutMs: 10_000,
  idleTimeoutMs: 60_000,
  slowClientTimeoutMs: 30_000,
  sweepIntervalMs: 1_000,
  closeGraceMs: 5_000,
};

export type RpcServerOptions<M extends Methods> = {
  readonly service: Service<M>;
  readonly handlers: Handlers<M>;
  readonly self: PeerInfo;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics?: Metrics;
  /** Gives requests that belong to a trace a span. */
  readonly tracer?: Tracer | undefined;
  readonly limits?: Partial<ServerLimits>;
  /** Answers the connections that ask for its service. They still end with this server. */
  readonly alongside?: RpcServer | undefined;
  /** Likewise answers the connections to this server's own service that have no client certificate. */
  readonly withoutCertificate?: RpcServer | undefined;
};

export class RpcServer<M extends Methods = Methods> {
  readonly #limits: ServerLimits;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #service: Service;
  readonly #self: PeerInfo;
  readonly #host: ServerHost;
  readonly #connections = new Set<ServerConnection>();
  readonly #listeners: Listener[] = [];
  readonly #numbers: Readonly<Record<string, number>>;
  readonly #inFlight = { unary: 0, stream: 0 };
  #sweep: Timer | undefined;
  #closing: Promise<void> | undefined;
  #onIdle: (() => void) | undefined;

  constructor(options: RpcServerOptions<M>) {
    const { service, handlers, self, clock, logger } = options;
    this.#limits = { ...defaultServerLimits, ...options.limits };
    this.#clock = clock;
    this.#logger = logger;
    this.#service = service;
    this.#self = self;
    const methods = Object.entries(service.methods).map(([key, method]): ServerMethod => {
      const handler = (handlers as Record<string, unknown>)[key] as ServerMethod["handler"];
      const answer = codecOf(method.kind === "unary" ? method.reply : method.item);
      const { name, kind, request } = method;
      return { name, kind, request: codecOf(request), fieldsMin: fieldsMinOf(request), answer, handler };
    });
    this.#numbers = Object.fromEntries(methods.map((method, number) => [method.name, number]));
    const metrics = options.metrics === undefined ? undefined : rpcServerMetrics(options.metrics);
    const answered = metrics?.add(service.name, this) ?? (() => {});
    this.#host = {
      limits: this.#limits,
      clock,
      logger,
      tracer: options.tracer,
      methods,
      route: (hello, certificate) => {
        const { alongside, withoutCertificate } = options;
        if (alongside !== undefined && alongside.#service.name === hello.service) return alongside.#host;
        return certificate === undefined && withoutCertificate !== undefined ? withoutCertificate.#host : this.#host;
      },
      welcome: (hello) => this.#welcome(hello),
      admit: (kind) => this.#admit(kind),
      release: (kind) => this.#release(kind),
      answered,
      timed: metrics && ((method, seconds) => metrics.observe(seconds, { service: service.name, method })),
    };
  }

  get connectionCount(): number {
    return this.#connections.size;
  }

  /** Requests and streams with a running handler. */
  get requestsInFlight(): number {
    return this.#inFlight.unary + this.#inFlight.stream;
  }

  /** Listens until `close`. Returns the address, with the actual port if 0 was requested. */
  async listen(network: Network, address: Address, knowsCallers?: () => boolean): Promise<Address> {
    const listener = await network.listen(address, (connection) => this.accept(connection), knowsCallers);
    this.#listeners.push(listener);
    return listener.address;
  }

  /** Serves a connection from which nothing has been read yet. */
  accept(connection: Connection): void {
    if (this.#closing !== undefined || this.#connections.size >= this.#limits.connectionsMax) {
      const reason = this.#closing === undefined ? "too many connections" : "the server is closing";
      this.#logger.warn("rpc connection refused", { remote: connection.remote, reason });
      connection.destroy();
      return;
    }
    this.#connections.add(new ServerConnection(connection, this.#host, (gone) => this.#connections.delete(gone)));
    this.#sweep ??= this.#clock.timer(this.#limits.sweepIntervalMs, () => this.#sweepConnections());
  }

  /** Refuses new work, waits up to `closeGraceMs` for pending calls, then ends all connections. */
  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  async #close(): Promise<void> {
    await Promise.all(this.#listeners.map((listener) => listener.close()));
    for (const connection of this.#connections) connection.sendFarewell();
    if (this.requestsInFlight > 0) {
      const grace = new AbortController();
      const idle = new Promise<void>((resolve) => (this.#onIdle = resolve));
      const waited = this.#clock.sleep(this.#limits.closeGraceMs, grace.signal).catch(() => {});
      await Promise.race([idle, waited]);
      grace.abort();
    }
    this.#sweep?.clear();
    for (const connection of [...this.#connections]) connection.end();
  }

  #sweepConnections(): void {
    this.#sweep = undefined;
    const nowMs = this.#clock.monotonicMs();
    for (const connection of this.#connections) connection.sweep(nowMs);
    if (this.#connections.size === 0) return;
    this.#sweep = this.#clock.timer(this.#limits.sweepIntervalMs, () => this.#sweepConnections());
  }

  #welcome(hello: ClientHello): ServerHello {
    const protocol = agree(hello, this.#service, this.#self);
    return {
      protocol,
      service: this.#service.name,
      serviceVersion: this.#service.version,
      methods: this.#numbers,
      frameBytesMax: this.#limits.requestFrameBytesMax,
      requestsMax: this.#limits.requestsPerConnectionMax,
      streamsMax: this.#limits.streamsPerConnectionMax,
      peer: this.#self,
      ...(this.#host.tracer && { takesTraces: true }),
    };
  }

  #admit(kind: ServerMethod["kind"]): void {
    if (this.#closing !== undefined) {
      throw new HeadpondError("unavailable", `${this.#self.role} ${this.#self.name} is closing: ask another`);
    }
    const { requestsMax, streamsMax, retryAfterMs } = this.#limits;
    const max = kind === "unary" ? requestsMax : streamsMax;
    if (this.#inFlight[kind] >= max) {
      const what = kind === "unary" ? "requests" : "streams";
      throw new HeadpondError(
        "overloaded",
        `${this.#self.role} ${this.#self.name} has ${max} ${what} under way: try again in ${retryAfterMs} ms`,
        { details: { retryAfterMs } },
      );
    }
    this.#inFlight[kind]++;
  }

  #release(kind: ServerMethod["kind"]): void {
    this.#inFlight[kind]--;
    if (this.requestsInFlight === 0) this.#onIdle?.();
  }
}
