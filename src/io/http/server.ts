/**
 * A thin HTTP/1.1 server on node:http for admin pages, gateways and blocks. It handles limits, timeouts, error
 * translation and graceful shutdown; routing is left to the handler. Connections come from its own port (`listen`) or
 * from a shared one (`handleConnection`).
 */

import type nodeHttp from "node:http";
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
import { refuseUnparsed } from "./refusal.ts";
import { HttpRequest } from "./request.ts";
import type { RequestTracing } from "./request-spans.ts";
import { HttpResponse } from "./response.ts";

/** An `import` would evaluate all exports, including a second HTTP client: up to 50 ms and 5 to 16 MB per process. */
const http = process.getBuiltinModule("node:http");

export type { HttpLimits } from "./limits.ts";

/** As nginx's `lingering_time`. */
const lingerMs = 30_000;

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
  /** Threads that terminate TLS. */
  readonly threads?: IoThreads | undefined;
  /** Which clients are admitted when TLS is on. */
  readonly admits?: Admission;
  /** For `pages`: whether `handler` authenticates callers, so that no client certificate is required. */
  readonly knowsCallers?: () => boolean;
};

export class HttpServer {
  readonly #server: nodeHttp.Server;
  readonly #handler: HttpHandler;
  readonly #tracing: RequestTracing | undefined;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #limits: HttpLimits;
  readonly #tlsListener: TlsListener | undefined;
  /** Whether browsers use this port. */
  readonly #hasPages: boolean;
  /** With TLS, the TCP server that passes connections to the TLS listener. */
  #front: net.Server | undefined;
  readonly #sockets = new Set<net.Socket>();
  /** The last response of each connection. */
  readonly #last = new WeakMap<net.Socket, nodeHttp.ServerResponse>();
  #activeCount = 0;
  #closing = false;
  #onIdle: () => void = () => {};

  constructor(options: HttpServerOptions) {
    this.#handler = options.handler;
    this.#tracing = options.tracing;
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.#limits = { ...defaultHttpLimits, ...options.limits };
    this.#server = http.createServer(
      {
        maxHeaderSize: this.#limits.headerBytesMax,
        headersTimeout: this.#limits.headersTimeoutMs,
        // A large body may take hours, so only its stalls are limited (`bodyTimeoutMs`).
        requestTimeout: 0,
        keepAliveTimeout: this.#limits.idleTimeoutMs,
        connectionsCheckingInterval: Math.min(5000, this.#limits.headersTimeoutMs),
        noDelay: true,
        keepAlive: true,
      },
      (request, response) => void this.#serve(request, response),
    );
    const { tls, admits = "parts" } = options;
    this.#hasPages = admits !== "parts";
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
    this.#server.on("checkContinue", (request, response) => void this.#serve(request, response));
    this.#server.on("clientError", refuseUnparsed);
    this.#server.maxConnections = this.#limits.connectionsMax;
    this.#server.on("connection", (socket: net.Socket) => {
      this.#sockets.add(socket);
      socket.once("close", () => this.#sockets.delete(socket));
    });
  }

  /** Port 0 picks a free port. With `reusePort`, the kernel balances connections over several listeners. */
  async listen(address: Address, { reusePort = false }: { readonly reusePort?: boolean } = {}): Promise<Address> {
    const tlsListener = this.#tlsListener;
    if (tlsListener !== undefined)
      this.#front = net.createServer({ noDelay: true }, (socket) => tlsListener.receive(socket));
    const listener = this.#front ?? this.#server;
    await listenOn(listener, { ...address, reusePort });
    return boundAddress(listener);
  }

  /** Serves a connection that another listener accepted. Bytes already read must have been unshifted. */
  handleConnection(socket: net.Socket): void {
    if (this.#closing) {
      socket.destroy();
      return;
    }
    // node:http starts its timeout checks on "listening", which a server behind a shared port never emits.
    if (!this.#server.listening && this.#sockets.size === 0) this.#server.emit("listening");
    this.#server.emit("connection", socket);
  }

  get connectionCount(): number {
    return this.#sockets.size;
  }

  /** Stops accepting, gives running requests `graceMs` to finish, and then closes all connections. */
  async close(graceMs = 5000): Promise<void> {
    this.#closing = true;
    this.#front?.close();
    this.#tlsListener?.close();
    // A server that never listened reports an error here, but still stops its timers.
    const stopped = new Promise<void>((resolve) => this.#server.close(() => resolve()));
    this.#server.closeIdleConnections();
    if (this.#activeCount > 0) {
      await new Promise<void>((resolve) => {
        const timer = this.#clock.timer(graceMs, resolve);
        this.#onIdle = () => {
          timer.clear();
          resolve();
        };
      });
    }
    const cut = [...this.#sockets].map((socket) => new Promise((resolve) => socket.once("close", resolve)));
    for (const socket of this.#sockets) socket.destroy();
    await Promise.all([stopped, ...cut]);
  }

  async #serve(incoming: nodeHttp.IncomingMessage, outgoing: nodeHttp.ServerResponse): Promise<void> {
    const request = new HttpRequest(incoming, outgoing, this.#limits, this.#clock);
    const response = new HttpResponse(request, outgoing, this.#limits, this.#clock);
    if (this.#hasPages) response.set(browserHeaders);
    const { socket } = incoming;
    const before = this.#last.get(socket);
    this.#last.set(incoming.socket, outgoing);
    this.#activeCount++;
    if (request.method === "PUT" || request.method === "POST") {
      outgoing.prependOnceListener("finish", () => this.#linger(incoming, socket));
    }
    if (this.#closing) outgoing.shouldKeepAlive = false;
    // With pipelining, wait for the previous response, so that this one is not buffered in memory.
    if (outgoing.socket === null && before !== undefined && !before.closed) {
      await new Promise<void>((resolve) => before.once("close", () => resolve()));
      if (incoming.socket.destroyed) {
        // The client is gone. This response will never get a socket or emit "close".
        this.#requestDone();
        return;
      }
    }
    const span = this.#tracing?.begin(request);
    response.span = span;
    try {
      this.#tlsListener?.check(incoming.socket, request.method, request.path);
      await inSpan(span, this.#handler, request, response);
      if (!response.ended) throw new Error("the handler returned without ending the response");
    } catch (error) {
      inSpan(span, () => this.#answerError(request, response, error));
    } finally {
      if (span !== undefined) this.#tracing?.end(span, request, response);
      // Count it as done only when the kernel has the last byte, or `close` would truncate it.
      if (outgoing.closed) this.#requestDone();
      else outgoing.once("close", () => this.#requestDone());
    }
  }

  /**
   * Lingering close (RFC 9112, section 9.6). Closing a socket with unread data resets the connection, and a client that
   * is still sending would see a broken pipe instead of the response. So the rest of the body is read and dropped.
   */
  #linger(incoming: nodeHttp.IncomingMessage, socket: net.Socket): void {
    if (incoming.complete) return;
    incoming.removeAllListeners("readable");
    incoming.resume();
    // node:http calls this after a response with `connection: close`.
    socket.destroySoon = () => {
      const timer = this.#clock.timer(lingerMs, () => socket.destroy());
      socket.once("close", () => timer.clear());
      socket.end();
    };
  }

  #requestDone(): void {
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
