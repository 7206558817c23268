/**
 * A thin HTTP/1.1 server over node:http, for admin pages, gateways and blocks. It owns limits, timeouts, the translation
 * of errors and an orderly end; what a path means is the handler's business. Connections come from its own port
 * (`listen`) or from a port that several protocols share (`handleConnection`).
 */

import type nodeHttp from "node:http";
import net from "node:net";
import type { Address } from "../../base/address.ts";
import { errorTable, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import type { Logger } from "../logger.ts";
import { boundAddress, listenOn } from "../tcp-network.ts";
import type { MutualTls } from "../tls/mutual-tls.ts";
import { type Admission, TlsListener } from "../tls/tls-listener.ts";
import type { TlsThreads } from "../tls/tls-threads.ts";
import { browserHeaders } from "./browser-headers.ts";
import { defaultHttpLimits, type HttpLimits } from "./limits.ts";
import { refuseUnparsed } from "./refusal.ts";
import { HttpRequest } from "./request.ts";
import { HttpResponse } from "./response.ts";

/** An `import` evaluates all of its exports, one of which is a second HTTP client: up to 50 ms, and 5 to 16 MB in each process. */
const http = process.getBuiltinModule("node:http");

export type { HttpLimits } from "./limits.ts";

export type HttpHandler = (request: HttpRequest, response: HttpResponse) => Promise<void>;

export type HttpServerOptions = {
  readonly handler: HttpHandler;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<HttpLimits>;
  /** How the parts of the cluster speak TLS, if they do. Of a server that listens itself. */
  readonly tls?: MutualTls | undefined;
  readonly tlsThreads?: TlsThreads | undefined;
  /** Who is let in when TLS is on. */
  readonly admits?: Admission;
  /** Of one that admits `pages`: whether `handler` judges who asks, so that a certificate is not the only way in. */
  readonly knowsCallers?: () => boolean;
};

export class HttpServer {
  readonly #server: nodeHttp.Server;
  readonly #handler: HttpHandler;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #limits: HttpLimits;
  readonly #door: TlsListener | undefined;
  /** People open it in browsers. */
  readonly #hasPages: boolean;
  /** What listens in front of the door, which hands connections on. */
  #front: net.Server | undefined;
  readonly #sockets = new Set<net.Socket>();
  /** The last response of each connection. */
  readonly #last = new WeakMap<net.Socket, nodeHttp.ServerResponse>();
  #activeCount = 0;
  #closing = false;
  #onIdle: () => void = () => {};

  constructor(options: HttpServerOptions) {
    this.#handler = options.handler;
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.#limits = { ...defaultHttpLimits, ...options.limits };
    this.#server = http.createServer(
      {
        maxHeaderSize: this.#limits.headerBytesMax,
        headersTimeout: this.#limits.headersTimeoutMs,
        // A large body may take hours: what is bounded is its pauses (`bodyTimeoutMs`), not its length in time.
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
    this.#door =
      tls === undefined
        ? undefined
        : new TlsListener({
            tls,
            admits,
            threads: options.tlsThreads,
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

  /** Port 0: any free one. `reusePort`: several threads or processes share it, and the kernel deals connections out. */
  async listen(address: Address, { reusePort = false }: { readonly reusePort?: boolean } = {}): Promise<Address> {
    const door = this.#door;
    if (door !== undefined) this.#front = net.createServer({ noDelay: true }, (socket) => door.receive(socket));
    const listener = this.#front ?? this.#server;
    await listenOn(listener, { ...address, reusePort });
    return boundAddress(listener);
  }

  /** Serves HTTP on a connection that somebody else accepted; bytes already read must have been unshifted. */
  handleConnection(socket: net.Socket): void {
    if (this.#closing) {
      socket.destroy();
      return;
    }
    // node:http begins to watch its timeouts when it listens, which a server behind a shared port never does itself.
    if (!this.#server.listening && this.#sockets.size === 0) this.#server.emit("listening");
    this.#server.emit("connection", socket);
  }

  get connectionCount(): number {
    return this.#sockets.size;
  }

  /** Accepts nothing new, lets running requests finish for at most `graceMs`, then cuts what is left. */
  async close(graceMs = 5000): Promise<void> {
    this.#closing = true;
    this.#front?.close();
    this.#door?.close();
    // A server that never listened says so as an error here, and has stopped its timers all the same.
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
    const before = this.#last.get(incoming.socket);
    this.#last.set(incoming.socket, outgoing);
    this.#activeCount++;
    if (this.#closing) outgoing.shouldKeepAlive = false;
    // A client may ask again before it has been answered to the end. Each answer has the connection to itself, and is not kept in memory meanwhile.
    if (outgoing.socket === null && before !== undefined && !before.closed) {
      await new Promise<void>((resolve) => before.once("close", () => resolve()));
      if (incoming.socket.destroyed) {
        // There is nobody left to answer; such a response never gets a connection, and never closes.
        this.#requestDone();
        return;
      }
    }
    try {
      this.#door?.check(incoming.socket, request.method, request.path);
      await this.#handler(request, response);
      if (!response.ended) throw new Error("the handler returned without ending the response");
    } catch (error) {
      this.#answerError(request, response, error);
    } finally {
      // Not before the last byte is with the kernel: `close` would cut it off.
      if (outgoing.closed) this.#requestDone();
      else outgoing.once("close", () => this.#requestDone());
    }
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
    // Once the status is out, the only honest answer left is a broken connection: the client sees a short body.
    if (response.headSent) response.destroy();
    else response.error(error, errorTable[error.code].httpStatus);
  }
}
