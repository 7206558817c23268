/**
 * A minimal HTTP/1.1 client for bulk reads, with a keep-alive pool per origin and zero-copy response bodies. It has no
 * redirects, content decoding or cookies. It retries only a GET, HEAD or OPTIONS that failed on a pooled connection
 * which the server had closed.
 */

import type tls from "node:tls";
import { formatAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import { AddressGuard } from "../address-guard.ts";
import type { Clock, Timer } from "../clock.ts";
import type { SourceState } from "../disk/source-file.ts";
import type { IoThread, IoThreads, Operation } from "../io-threads.ts";
import { LowWater } from "../low-water.ts";
import { NodeClock } from "../node-clock.ts";
import { connectionTimeout, proxyRefusal } from "../outbound/failures.ts";
import { type Origin, originOf, type ProxyServer, type ProxySettings, proxyFor } from "../outbound/proxy-rules.ts";
import type { OutboundSettings } from "../outbound/settings.ts";
import { type BytesRef, bytesAt, isShared, refOf } from "../system/shared-buffers.ts";
import { type SystemCalls, systemCalls } from "../system/system-calls.ts";
import { MutualTls } from "../tls/mutual-tls.ts";
import type { TlsOptions } from "../tls/options.ts";
import { type Dial, HttpClientConnection } from "./client-connection.ts";
import type { HttpClientResponse } from "./client-response.ts";
import { ConnectionQueue } from "./connection-queue.ts";
import { type ExchangeRequest, HttpExchange } from "./exchange.ts";
import type { FileUpload } from "./file-upload.ts";
import { type ExchangeResult, type ExchangeUpdate, serveExchange, ThreadExchange } from "./thread-exchange.ts";

export type HttpClientLimits = {
  readonly connectionsPerOriginMax: number;
  /** Requests waiting for a connection to one origin; more are refused with `overloaded`. */
  readonly waitersPerOriginMax: number;
  /** Idle timeout of pooled connections. Shorter than that of most servers. */
  readonly keptMs: number;
  readonly headerBytesMax: number;
  /** Per connection. */
  readonly readBufferBytes: number;
};

const defaultLimits: HttpClientLimits = {
  connectionsPerOriginMax: 64,
  waitersPerOriginMax: 10_000,
  keptMs: 15_000,
  headerBytesMax: 64 * 1024,
  readBufferBytes: 256 * 1024,
};

export type HttpClientOptions = {
  readonly clock: Clock;
  readonly limits?: Partial<HttpClientLimits>;
  /** TLS options for https. */
  readonly tls?: tls.ConnectionOptions;
  /** The cluster's TLS settings, for a client whose http URLs are cluster nodes. */
  readonly clusterTls?: MutualTls | undefined;
  /** Proxies and CAs, for a client of servers outside the cluster. Without them it never uses a proxy. */
  readonly outbound?: OutboundSettings | undefined;
  /** With `clusterTls` of another cluster: the proxies for addresses that cannot be reached directly. */
  readonly fallbackProxies?: ProxySettings | undefined;
  /** Restricts the addresses that may be dialled. */
  readonly guard?: AddressGuard | undefined;
  /** Opens the connections instead, e.g. through a tunnel. Not for a client with `threads`. */
  readonly dial?: Dial | undefined;
  /** Sent with every request. */
  readonly headers?: Readonly<Record<string, string>>;
  /** Run the bulk requests. The client does not close them. */
  readonly threads?: IoThreads | undefined;
};

/** The options that can be posted to another thread to create the same client there. */
type PostableClientOptions = {
  readonly limits: Partial<HttpClientLimits>;
  readonly tls: tls.ConnectionOptions;
  readonly clusterTls: TlsOptions | undefined;
  readonly outbound: OutboundSettings | undefined;
  readonly fallbackProxies: ProxySettings | undefined;
  /** Use the default `AddressGuard`. */
  readonly isGuarded: boolean;
};

export type HttpClientRequest = {
  readonly method: string;
  readonly url: string | URL;
  /** The exact request target (path and query), if the URL's normalized form would be wrong. */
  readonly target?: string;
  readonly headers?: Readonly<Record<string, string>>;
  /** A stream is sent chunked unless `content-length` is set. Bytes in shared memory are sent by an I/O thread. */
  readonly body?: Uint8Array | AsyncIterable<Uint8Array>;
  /** Instead of `body`, with `content-length`. Not for a client with `dial`. */
  readonly upload?: FileUpload | undefined;
  readonly signal?: AbortSignal | undefined;
  /** Excludes the TLS handshake with a node of the cluster: it needs the node's process, like a response. */
  readonly connectTimeoutMs?: number;
  /** How long to wait for the peer's next bytes. */
  readonly idleTimeoutMs?: number;
  /** Called when the idle timeout expires. Return true to wait another period. */
  readonly keepWaiting?: (() => Promise<boolean>) | undefined;
  /** Expect a large body and use an I/O thread, if available. Default: true for large ranges. */
  readonly isBulk?: boolean;
  /** Each pool has its own connections to the origin, so its requests never wait for those of another. */
  readonly pool?: string;
  /** If set, a request on an I/O thread that gets no connection waits for an open one, and calls this every few seconds. */
  readonly onQueued?: (() => void) | undefined;
};

type OpenTimeouts = { readonly connectMs: number; readonly handshakeMs: number };
type Waiter = { readonly resolve: () => void; readonly reject: (error: Error) => void };

/** The connections to one origin; `count` includes those being opened. */
type Pool = {
  readonly origin: Origin;
  readonly proxy: ProxyServer | undefined;
  readonly idle: { readonly connection: HttpClientConnection; readonly timer: Timer }[];
  readonly waiters: Set<Waiter>;
  count: number;
};

/** Smaller ranges are not worth the round trip to another thread. */
const bulkBytesMin = 256 * KiB;
const repeatableMethods: readonly string[] = ["GET", "HEAD", "OPTIONS"];

let lastClientId = 0;

export class HttpClient {
  readonly #clock: Clock;
  readonly #limits: HttpClientLimits;
  readonly #tls: tls.ConnectionOptions;
  readonly #clusterTls: MutualTls | undefined;
  readonly #outbound: OutboundSettings | undefined;
  readonly #fallbackProxies: ProxySettings | undefined;
  readonly #guard: AddressGuard | undefined;
  readonly #dial: Dial | undefined;
  readonly #headers: Readonly<Record<string, string>> | undefined;
  readonly #pools = new Map<string, Pool>();
  readonly #queues = new Map<string, ConnectionQueue>();
  readonly #exchanges = new Set<HttpExchange | ThreadExchange>();
  /** Connections that are being opened. */
  readonly #opening = new Set<AbortController>();
  readonly #system: Promise<{ readonly calls: SystemCalls; readonly lowWater: LowWater } | undefined>;
  readonly #threads: IoThreads | undefined;
  /** Identifies this client's counterparts, one in each thread of `#usedThreads`. */
  readonly #id = ++lastClientId;
  readonly #usedThreads = new Set<IoThread>();
  #closed = false;

  constructor(options: HttpClientOptions) {
    this.#clock = options.clock;
    this.#limits = { ...defaultLimits, ...options.limits };
    this.#tls = options.tls ?? {};
    this.#clusterTls = options.clusterTls;
    this.#outbound = options.outbound;
    this.#fallbackProxies = options.fallbackProxies;
    this.#guard = options.guard;
    this.#dial = options.dial;
    this.#headers = options.headers;
    this.#system = systemCalls().then((calls) =>
      calls === undefined ? undefined : { calls, lowWater: new LowWater(calls) },
    );
    this.#threads = options.threads;
  }

  /**
   * Resolves when the response head arrives, with any status. Rejects with `unavailable` (connection failed or broke),
   * `timeout`, `corrupt` (not HTTP), `overloaded`, `invalid`, or the signal's reason.
   */
  async request(given: HttpClientRequest): Promise<HttpClientResponse> {
    const headers = this.#headers;
    const request = headers === undefined ? given : { ...given, headers: { ...headers, ...given.headers } };
    const url = typeof request.url === "string" ? parseUrl(request.url) : request.url;
    const exchangeRequest: ExchangeRequest = {
      method: request.method,
      target: request.target ?? `${url.pathname}${url.search}`,
      headers: requestHeaders(request, url),
      body: request.body,
      signal: request.signal,
      idleTimeoutMs: request.idleTimeoutMs ?? 30_000,
      keepWaiting: request.keepWaiting,
    };
    checkHead(exchangeRequest);
    if (request.upload !== undefined) return this.#requestOn(request.upload.thread, request, url);
    const threads = isBulk(request, exchangeRequest.headers) ? this.#threads : undefined;
    const send = (thread?: IoThread): Promise<HttpClientResponse> =>
      thread === undefined ? this.#requestHere(request, exchangeRequest, url) : this.#requestOn(thread, request, url);
    return threads === undefined ? send() : threads.assign("activeCalls", send);
  }

  async #requestHere(
    request: HttpClientRequest,
    exchangeRequest: ExchangeRequest,
    url: URL,
  ): Promise<HttpClientResponse> {
    const pool = this.#pool(url, request.pool);
    // A proxy forwards plain HTTP request by request; https passes through a tunnel unchanged.
    const forwarder = pool.origin.secure ? undefined : pool.proxy;
    const sent = forwarder === undefined ? exchangeRequest : addressedToProxy(exchangeRequest, url, forwarder);
    const timeouts = { connectMs: request.connectTimeoutMs ?? 10_000, handshakeMs: exchangeRequest.idleTimeoutMs };
    for (;;) {
      const connection = await this.#take(pool, exchangeRequest.signal, timeouts);
      const isReused = connection.used;
      const exchange = new HttpExchange(connection, sent, {
        clock: this.#clock,
        headerBytesMax: this.#limits.headerBytesMax,
        onDone: (reusable) => {
          this.#exchanges.delete(exchange);
          this.#release(pool, connection, reusable);
        },
      });
      this.#exchanges.add(exchange);
      let response: HttpClientResponse;
      try {
        response = await exchange.run();
      } catch (error) {
        const stale = isReused && !exchange.answered && error instanceof HeadpondError && error.code === "unavailable";
        if (!stale || request.body !== undefined || !repeatableMethods.includes(request.method)) throw error;
        continue;
      }
      if (forwarder === undefined || response.status !== 407) return response;
      response.destroy();
      throw proxyRefusal(response.status, pool.origin, forwarder);
    }
  }

  /** Connections to all origins, idle ones included. */
  get connectionCount(): number {
    let count = 0;
    for (const pool of this.#pools.values()) count += pool.count;
    return count;
  }

  /** Closes idle connections and aborts running requests. */
  async close(): Promise<void> {
    this.#closed = true;
    for (const thread of this.#usedThreads) thread.run(closeHttpClient, this.#id).catch(() => {});
    const reason = closedError();
    for (const exchange of this.#exchanges) exchange.abort(reason);
    for (const opening of this.#opening) opening.abort(reason);
    for (const pool of this.#pools.values()) {
      for (const waiter of pool.waiters) waiter.reject(reason);
      for (const { connection, timer } of pool.idle.splice(0)) {
        timer.clear();
        connection.destroy();
        pool.count--;
      }
    }
  }

  #requestOn(thread: IoThread, { onQueued, ...request }: HttpClientRequest, url: URL): Promise<HttpClientResponse> {
    const start = (on: IoThread): ThreadExchange => this.#startOn(on, request, url);
    if (onQueued === undefined) return start(thread).head;
    const queue = this.#queues.getOrInsertComputed(
      url.origin,
      () => new ConnectionQueue(this.#clock, this.#limits.keptMs),
    );
    return queue.request(thread, { start, onQueued, signal: request.signal });
  }

  #startOn(thread: IoThread, request: HttpClientRequest, url: URL): ThreadExchange {
    if (this.#closed) throw closedError();
    const { signal: _, keepWaiting, body, upload, ...rest } = request;
    request.signal?.throwIfAborted();
    const isKnown = this.#usedThreads.has(thread);
    const order: ThreadRequest = {
      client: this.#id,
      options: isKnown ? undefined : this.#postableOptions(),
      request: Object.assign(rest, { url: url.href }),
      body: body instanceof Uint8Array ? refOf(body) : undefined,
      file: upload?.source.state,
      asks: keepWaiting !== undefined,
    };
    if (!isKnown) {
      for (const used of this.#usedThreads) if (!used.isReady) this.#usedThreads.delete(used);
      this.#usedThreads.add(thread);
    }
    const exchange = new ThreadExchange((options) => thread.run(httpRequest, order, options), request);
    const forget = (): boolean => this.#exchanges.delete(exchange);
    this.#exchanges.add(exchange);
    exchange.result.then(forget, forget);
    return exchange;
  }

  #postableOptions(): PostableClientOptions {
    const isGuarded = this.#guard !== undefined;
    return {
      limits: this.#limits,
      tls: this.#tls,
      clusterTls: this.#clusterTls?.options,
      outbound: this.#outbound,
      fallbackProxies: this.#fallbackProxies,
      isGuarded,
    };
  }

  #pool(url: URL, name = ""): Pool {
    if (url.protocol !== "http:" && url.protocol !== "https:") {
      throw new HeadpondError("invalid", `${url.href}: the protocol must be http or https`);
    }
    const key = `${url.protocol}//${url.host} ${name}`;
    let pool = this.#pools.get(key);
    if (pool === undefined) {
      const origin = originOf(url);
      const proxy = this.#outbound === undefined ? undefined : proxyFor(this.#outbound.proxies, origin);
      pool = { origin, proxy, idle: [], waiters: new Set(), count: 0 };
      this.#pools.set(key, pool);
    }
    return pool;
  }

  async #take(pool: Pool, signal: AbortSignal | undefined, timeouts: OpenTimeouts): Promise<HttpClientConnection> {
    for (;;) {
      if (this.#closed) throw closedError();
      signal?.throwIfAborted();
      for (let idle = pool.idle.pop(); idle !== undefined; idle = pool.idle.pop()) {
        idle.timer.clear();
        if (!idle.connection.closed && !idle.connection.hasUnread) {
          idle.connection.keepAlive(true);
          return idle.connection;
        }
        idle.connection.destroy();
        pool.count--;
      }
      if (pool.count < this.#limits.connectionsPerOriginMax) return this.#open(pool, signal, timeouts);
      await this.#wait(pool, signal);
      // Aborted after being woken: pass the wake-up on to the next waiter.
      if (signal?.aborted) this.#wake(pool);
    }
  }

  async #open(pool: Pool, signal: AbortSignal | undefined, timeouts: OpenTimeouts): Promise<HttpClientConnection> {
    const stop = new AbortController();
    const onAbort = (): void => stop.abort(signal?.reason);
    const attempt = { origin: pool.origin, proxy: pool.proxy, isOutbound: this.#outbound !== undefined };
    const stopAfter = (ms: number) => this.#clock.timer(ms, () => stop.abort(connectionTimeout(attempt, ms)));
    let timer = stopAfter(timeouts.connectMs);
    const onHandshake = (): void => {
      timer.clear();
      timer = stopAfter(timeouts.handshakeMs);
    };
    signal?.addEventListener("abort", onAbort, { once: true });
    this.#opening.add(stop);
    pool.count++;
    try {
      const { readBufferBytes } = this.#limits;
      const system = await this.#system;
      const { signal: stopped } = stop;
      return await HttpClientConnection.open(pool.origin, {
        readBufferBytes,
        tls: this.#tls,
        clusterTls: this.#clusterTls,
        outbound: this.#outbound,
        fallbackProxies: this.#fallbackProxies,
        guard: this.#guard,
        dial: this.#dial,
        signal: stopped,
        onHandshake,
        ...system,
      });
    } catch (error) {
      this.#freeSlot(pool);
      throw error;
    } finally {
      timer.clear();
      this.#opening.delete(stop);
      signal?.removeEventListener("abort", onAbort);
    }
  }

  #wait(pool: Pool, signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve, reject) => {
      if (pool.waiters.size >= this.#limits.waitersPerOriginMax) {
        const what = `${pool.waiters.size} requests wait for a connection to ${formatAddress(pool.origin)}`;
        reject(new HeadpondError("overloaded", what));
        return;
      }
      const leave = (): void => {
        pool.waiters.delete(waiter);
        signal?.removeEventListener("abort", onAbort);
      };
      const onAbort = (): void => waiter.reject(signal?.reason as Error);
      const waiter: Waiter = {
        resolve: () => {
          leave();
          resolve();
        },
        reject: (error) => {
          leave();
          reject(error);
        },
      };
      pool.waiters.add(waiter);
      signal?.addEventListener("abort", onAbort, { once: true });
    });
  }

  #release(pool: Pool, connection: HttpClientConnection, reusable: boolean): void {
    if (!reusable || connection.closed || connection.hasUnread || this.#closed) {
      connection.destroy();
      this.#freeSlot(pool);
      return;
    }
    connection.used = true;
    connection.keepAlive(false);
    const entry = {
      connection,
      timer: this.#clock.timer(this.#limits.keptMs, () => {
        pool.idle.splice(pool.idle.indexOf(entry), 1);
        connection.destroy();
        this.#freeSlot(pool);
      }),
    };
    pool.idle.push(entry);
    this.#wake(pool);
  }

  #freeSlot(pool: Pool): void {
    pool.count--;
    this.#wake(pool);
  }

  #wake(pool: Pool): void {
    const [first] = pool.waiters;
    first?.resolve();
  }
}

type ThreadRequest = {
  readonly client: number;
  /** Sent with a client's first request to a thread. */
  readonly options: PostableClientOptions | undefined;
  readonly request: HttpClientRequest;
  readonly body: BytesRef | undefined;
  readonly file: SourceState | undefined;
  /** On an idle timeout, ask the main thread whether to keep waiting. */
  readonly asks: boolean;
};

/** In an I/O thread: its counterparts of the main thread's clients. */
const counterparts = new Map<number, { readonly options: PostableClientOptions; client?: HttpClient }>();

export const httpRequest: Operation<ThreadRequest, ExchangeResult, ExchangeUpdate, unknown> = {
  name: "http-request",
  run: async ({ client, options, request, body, file, asks }, call) => {
    if (options !== undefined) counterparts.set(client, { options });
    const known = counterparts.get(client);
    if (known === undefined) throw closedError();
    known.client ??= counterpartOf(known.options);
    const keepWaiting = asks ? async () => (await call.ask({ kind: "silent" })) === true : undefined;
    // The SDK includes this file and must load with `require`, but the hash modules use top-level await.
    const { receiveRun } = await import("../ring/receive-run.ts");
    const sent = file === undefined ? body && bytesAt(body) : (await import("./file-upload.ts")).fileChunks(file, call);
    const response = await known.client.request(
      Object.assign(request, { signal: call.signal, keepWaiting }, sent && { body: sent }),
    );
    return serveExchange(response, call, receiveRun);
  },
};

export const closeHttpClient: Operation<number, void> = {
  name: "close-http-client",
  run: (id) => {
    const client = counterparts.get(id)?.client;
    counterparts.delete(id);
    return client?.close();
  },
};

function counterpartOf({ clusterTls, isGuarded, ...options }: PostableClientOptions): HttpClient {
  const clock = new NodeClock();
  const guard = isGuarded ? new AddressGuard() : undefined;
  return new HttpClient({
    clock,
    guard,
    clusterTls: clusterTls && new MutualTls({ ...clusterTls, clock }),
    ...options,
  });
}

function parseUrl(text: string): URL {
  try {
    return new URL(text);
  } catch (error) {
    throw new HeadpondError("invalid", `${JSON.stringify(text)} is not a URL`, { cause: error });
  }
}

/** Lower-cases the header names and adds the required ones. */
function requestHeaders(request: HttpClientRequest, url: URL): Record<string, string> {
  const headers: Record<string, string> = { host: url.host };
  for (const [name, value] of Object.entries(request.headers ?? {})) headers[name.toLowerCase()] = value;
  const { body } = request;
  if (body instanceof Uint8Array) headers["content-length"] = String(body.length);
  else if (body !== undefined && headers["content-length"] === undefined) headers["transfer-encoding"] = "chunked";
  else if (body === undefined && ["POST", "PUT", "PATCH"].includes(request.method)) headers["content-length"] = "0";
  return headers;
}

function addressedToProxy(request: ExchangeRequest, url: URL, proxy: ProxyServer): ExchangeRequest {
  return { ...request, target: `${url.origin}${request.target}`, headers: { ...request.headers, ...proxy.headers } };
}

function isBulk(request: HttpClientRequest, headers: Readonly<Record<string, string>>): boolean {
  if (request.body instanceof Uint8Array) return isShared(request.body);
  if (request.method !== "GET" || request.body !== undefined) return false;
  const [, first, last] = /^bytes=(\d+)-(\d+)$/.exec(headers["range"] ?? "") ?? [];
  return request.isBulk ?? Number(last) - Number(first) >= bulkBytesMin;
}

/** Prevents header injection and request splitting by line breaks. */
function checkHead({ method, target, headers }: ExchangeRequest): void {
  if (!/^[A-Z]+$/.test(method)) throw new HeadpondError("invalid", `${JSON.stringify(method)} is not an HTTP method`);
  if (!/^[!-~]+$/.test(target)) {
    throw new HeadpondError("invalid", `${JSON.stringify(target)} must be percent-encoded to be requested`);
  }
  for (const [name, value] of Object.entries(headers)) {
    if (!/^[!#$%&'*+\-.^_`|~0-9a-z]+$/.test(name) || /[^\t -~\x80-\xff]/.test(value)) {
      throw new HeadpondError("invalid", `the header ${JSON.stringify(name)} has characters that HTTP does not allow`);
    }
  }
}

function closedError(): HeadpondError {
  return new HeadpondError("cancelled", "the HTTP client was closed");
}
