/**
 * The HTTP/1.1 server for admin pages, gateways and blocks. It handles limits, timeouts, error translation and graceful
 * shutdown; routing is left to the handler. Connections come from its own port (`listen`) or from a shared one
 * (`handleConnection`). It does not use node:http, whose streams and events alone cost as much CPU time per request as
 * nginx needs in all.
 */

import net from "node:net";
import type { Address } from "../../base/address.ts";
import { errorTable, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import type { IoThreads } from "../io-threads.ts";
import type { Logger } from "../logger.ts";
import { boundAddress, listenOn } from "../tcp-network.ts";
import type { MutualTls } from "../tls/mutual-tls.ts";
import { type Admission, TlsListener } from "../tls/tls-listener.ts";
import { inSpan } from "../tracing/span.ts";
import { browserHeaders } from "./browser-headers.ts";
import { defaultHttpLimits, type HttpLimits } from "./limits.ts";
import type { HttpRequest } from "./request.ts";
import type { RequestTracing } from "./request-spans.ts";
import type { HttpResponse } from "./response.ts";
import { type ConnectionHost, ServerConnection } from "./server-connection.ts";

export type { HttpLimits } from "./limits.ts";

/** Timeouts of connections are checked at this interval, so a request needs no timer. */
const sweepMsMax = 1000;

export type HttpHandler = (request: HttpRequest, response: HttpResponse) => Promise<void>;

export type HttpServerOptions = {
  readonly handler: HttpHandler;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<HttpLimits>;
  /** Absent: requests have no spans. */
  readonly tracing?: RequestTracing | undefined;
  /** The cluster's TLS settings, if TLS is on. Used only with `listen`. */
  readonly tls?: MutualTls | undefined;
  /** Threads that terminate TLS, and receive large bodies. */
  readonly threads?: IoThreads | undefined;
  /** Which clients are admitted when TLS is on. */
  readonly admits?: Admission;
  /** For `pages`: whether `handler` authenticates callers, so that no client certificate is required. */
  readonly knowsCallers?: () => boolean;
};

type Arrival = { readonly socket: net.Socket; readonly request: HttpRequest; readonly response: HttpResponse };

export class HttpServer {
  readonly #handler: HttpHandler;
  readonly #tracing: RequestTracing | undefined;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #limits: HttpLimits;
  readonly #tlsListener: TlsListener | undefined;
  /** Whether browsers use this port. */
  readonly #hasPages: boolean;
  readonly #host: ConnectionHost;
  #listener: net.Server | undefined;
  readonly #connections = new Set<ServerConnection>();
  #sweeping: NodeJS.Timeout | undefined;
  /** Requests that have arrived in this turn of the event loop. */
  readonly #arrived: Arrival[] = [];
  /** Running handlers plus unfinished responses. */
  #activeCount = 0;
  #closing = false;
  #onIdle: () => void = () => {};

  constructor(options: HttpServerOptions) {
    this.#handler = options.handler;
    this.#tracing = options.tracing;
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.#limits = { ...defaultHttpLimits, ...options.limits };
    this.#host = {
      limits: this.#limits,
      clock: this.#clock,
      threads: options.threads,
      isClosing: () => this.#closing,
      onRequest: (socket, request, response) => {
        this.#activeCount += 2;
        if (this.#arrived.push({ socket, request, response }) === 1) setImmediate(this.#serveArrived);
      },
      onResponseClosed: () => this.#noteDone(),
      onClosed: (connection) => this.#connections.delete(connection),
    };
    const { tls, admits = "nodes" } = options;
    this.#hasPages = admits !== "nodes";
    this.#tlsListener =
      tls === undefined
        ? undefined
        : new TlsListener({
            tls,
            admits,
            threads: options.threads,
            connectionsMax: this.#limits.connectionsMax,
            knowsCallers: options.knowsCallers,
            onSocket: (socket) => this.handleConnection(socket),
          });
  }

  /**
   * Port 0 picks a free port, and `fd` is an inherited socket. With `reusePort`, the kernel balances connections over
   * several listeners.
   */
  async listen(
    address: Address | { readonly fd: number },
    { reusePort = false }: { readonly reusePort?: boolean } = {},
  ): Promise<Address> {
    const tlsListener = this.#tlsListener;
    const listener = net.createServer({ noDelay: true, keepAlive: true }, (socket) => {
      if (tlsListener === undefined) this.handleConnection(socket);
      else tlsListener.receive(socket);
    });
    if (tlsListener === undefined) listener.maxConnections = this.#limits.connectionsMax;
    this.#listener = listener;
    await listenOn(listener, { ...address, reusePort });
    return boundAddress(listener);
  }

  /** Serves a connection that another listener accepted. Bytes already read must have been unshifted. */
  handleConnection(socket: net.Socket): void {
    if (this.#closing || socket.destroyed) {
      socket.destroy();
      return;
    }
    this.#connections.add(new ServerConnection(socket, this.#host));
    const sweepMs = Math.min(sweepMsMax, this.#limits.headersTimeoutMs, this.#limits.idleTimeoutMs);
    // Uses real time even under a simulated clock, because the sockets do.
    this.#sweeping ??= setInterval(() => this.#sweep(sweepMs), sweepMs).unref();
  }

  get connectionCount(): number {
    return this.#connections.size;
  }

  /** Stops accepting, gives running requests `graceMs` to finish, and then closes all connections. */
  async close(graceMs = 5000): Promise<void> {
    this.#closing = true;
    this.#listener?.close();
    this.#tlsListener?.close();
    for (const connection of this.#connections) if (connection.isIdle) connection.socket.destroy();
    if (this.#activeCount > 0) {
      await new Promise<void>((resolve) => {
        const timer = this.#clock.timer(graceMs, resolve);
        this.#onIdle = () => {
          timer.clear();
          resolve();
        };
      });
    }
    const sockets = [...this.#connections].map(({ socket }) => socket);
    const cut = sockets.map((socket) => new Promise((resolve) => socket.once("close", resolve)));
    for (const connection of this.#connections) connection.cut();
    await Promise.all(cut);
  }

  #sweep(elapsedMs: number): void {
    for (const connection of this.#connections) connection.sweep(elapsedMs);
    if (this.#connections.size > 0) return;
    clearInterval(this.#sweeping);
    this.#sweeping = undefined;
  }

  /** Handlers that start together run each step back to back, while its code is still in the CPU's caches. */
  readonly #serveArrived = (): void => {
    for (const arrival of this.#arrived.splice(0)) void this.#serve(arrival);
  };

  async #serve({ socket, request, response }: Arrival): Promise<void> {
    if (this.#hasPages) response.set(browserHeaders);
    const span = this.#tracing?.begin(request);
    response.span = span;
    try {
      this.#tlsListener?.check(socket, request.method, request.path);
      await inSpan(span, this.#handler, request, response);
      if (!response.ended) throw new Error("the handler returned without ending the response");
    } catch (error) {
      inSpan(span, () => this.#answerError(request, response, error));
    } finally {
      if (span !== undefined) this.#tracing?.end(span, request, response);
      this.#noteDone();
    }
  }

  #noteDone(): void {
    this.#activeCount--;
    if (this.#activeCount === 0) this.#onIdle();
  }

  #answerError(request: HttpRequest, response: HttpResponse, thrown: unknown): void {
    const error = toHeadpondError(thrown);
    if (!isHeadpondError(thrown) && error.code === "internal") {
      this.#logger.error("a request failed", { method: request.method, path: request.path, error: thrown });
    }
    response.failure = error;
    // After the status has been sent, only a truncated body can signal the error.
    if (response.headSent) response.destroy();
    else response.error(error, errorTable[error.code].httpStatus);
  }
}
