/**
 * A minimal HTTP/1.1 client for bulk reads: a pool of kept connections per origin, and responses that are read in place.
 * It follows no redirects, decodes no content, keeps no cookies, and repeats nothing, except a GET, HEAD or OPTIONS
 * that met a kept connection which the server had closed meanwhile.
 */

import type tls from "node:tls";
import { formatAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import type { AddressGuard } from "../address-guard.ts";
import type { Clock, Timer } from "../clock.ts";
import { LowWater } from "../low-water.ts";
import { type SystemCalls, systemCalls } from "../system/system-calls.ts";
import type { MutualTls } from "../tls/mutual-tls.ts";
import type { TlsOptions } from "../tls/options.ts";
import { HttpClientConnection, type Origin } from "./client-connection.ts";
import type { HttpClientResponse } from "./client-response.ts";
import { type ExchangeRequest, HttpExchange } from "./exchange.ts";

export type HttpClientLimits = {
  readonly connectionsPerOriginMax: number;
  /** Requests that wait for a connection to one origin; the next is refused with `overloaded`. */
  readonly waitersPerOriginMax: number;
  /** How long an unused connection is kept. Shorter than servers usually keep theirs. */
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
  /** Certificates and the like for https. */
  readonly tls?: tls.ConnectionOptions;
  /** Whom it asks by http are parts of the cluster: how they speak TLS, if they do. */
  readonly parts?: MutualTls | undefined;
  /** Where it must not go; absent: it may go anywhere. */
  readonly guard?: AddressGuard | undefined;
  /** Go with every request. */
  readonly headers?: Readonly<Record<string, string>>;
  /** Threads for requests that are `isBulk`; they stay their maker's. */
  readonly lanes?: Lanes | undefined;
};

/** What can be told to another thread, to make the same client there. */
export type PostableClientOptions = {
  readonly limits: Partial<HttpClientLimits>;
  readonly tls: tls.ConnectionOptions;
  readonly parts: TlsOptions | undefined;
  /** With the usual `AddressGuard`. */
  readonly isGuarded: boolean;
};

/** Threads that make requests for clients (`lanes.ts`). */
export type Lanes = {
  /** False: there are no threads to be had, and clients make all requests themselves. */
  readonly isUsable: boolean;
  addClient(options: PostableClientOptions): number;
  removeClient(client: number): void;
  request(client: number, request: HttpClientRequest): Promise<HttpClientResponse>;
  /** xxh64 of bytes that stay as they are meanwhile. */
  sum(bytes: Uint8Array): Promise<Uint8Array>;
};

export type HttpClientRequest = {
  readonly method: string;
  readonly url: string | URL;
  /** The request target (path and query) as it goes out, where the URL's normal form is not what the peer means. */
  readonly target?: string;
  readonly headers?: Readonly<Record<string, string>>;
  /** A stream needs the header `content-length`, or goes in chunks. */
  readonly body?: Uint8Array | AsyncIterable<Uint8Array>;
  readonly signal?: AbortSignal | undefined;
  readonly connectTimeoutMs?: number;
  /** How long the peer may be silent while we wait for it. */
  readonly idleTimeoutMs?: number;
  /** Asked when it was silent for so long: whether it is waited for as long again. */
  readonly goesOn?: (() => Promise<boolean>) | undefined;
  /** A large body is expected: it comes by a lane, if there are any. Absent: if a large range is asked for. */
  readonly isBulk?: boolean;
};

type Waiter = { readonly resolve: () => void; readonly reject: (error: Error) => void };

/** Connections of one origin; `count` includes those that are being opened. */
type Pool = {
  readonly origin: Origin;
  readonly idle: { readonly connection: HttpClientConnection; readonly timer: Timer }[];
  readonly waiters: Set<Waiter>;
  count: number;
};

/** A smaller range is not worth the way to another thread. */
const bulkBytesMin = 256 * KiB;
const repeatableMethods: readonly string[] = ["GET", "HEAD", "OPTIONS"];

export class HttpClient {
  readonly #clock: Clock;
  readonly #limits: HttpClientLimits;
  readonly #tls: tls.ConnectionOptions;
  readonly #parts: MutualTls | undefined;
  readonly #guard: AddressGuard | undefined;
  readonly #headers: Readonly<Record<string, string>> | undefined;
  readonly #pools = new Map<string, Pool>();
  readonly #exchanges = new Set<HttpExchange>();
  /** Connections that are being opened. */
  readonly #opening = new Set<AbortController>();
  readonly #system: Promise<{ readonly calls: SystemCalls; readonly lowWater: LowWater } | undefined>;
  readonly #lanes: Lanes | undefined;
  /** This client, as the lanes know it. */
  readonly #inLanes: number | undefined;
  #closed = false;

  constructor(options: HttpClientOptions) {
    this.#clock = options.clock;
    this.#limits = { ...defaultLimits, ...options.limits };
    this.#tls = options.tls ?? {};
    this.#parts = options.parts;
    this.#guard = options.guard;
    this.#headers = options.headers;
    this.#system = systemCalls().then((calls) =>
      calls === undefined ? undefined : { calls, lowWater: new LowWater(calls) },
    );
    this.#lanes = options.lanes;
    this.#inLanes = this.#lanes?.addClient({
      limits: this.#limits,
      tls: this.#tls,
      parts: this.#parts?.options,
      isGuarded: this.#guard !== undefined,
    });
  }

  /**
   * Resolves with the head of the response, whatever its status. Rejects with `unavailable` (no connection, or it
   * broke), `timeout`, `corrupt` (not HTTP), `overloaded`, `invalid`, or the signal's reason.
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
      goesOn: request.goesOn,
    };
    checkHead(exchangeRequest);
    const lanes = this.#lanes?.isUsable === true ? this.#lanes : undefined;
    if (lanes !== undefined && this.#inLanes !== undefined && isBulk(request, exchangeRequest.headers)) {
      return lanes.request(this.#inLanes, { ...request, url });
    }
    const pool = this.#pool(url);
    const connectTimeoutMs = request.connectTimeoutMs ?? 10_000;
    for (;;) {
      const connection = await this.#take(pool, exchangeRequest.signal, connectTimeoutMs);
      const kept = connection.used;
      const exchange = new HttpExchange(connection, exchangeRequest, {
        clock: this.#clock,
        headerBytesMax: this.#limits.headerBytesMax,
        onDone: (reusable) => {
          this.#exchanges.delete(exchange);
          this.#release(pool, connection, reusable);
        },
      });
      this.#exchanges.add(exchange);
      try {
        return await exchange.run();
      } catch (error) {
        const stale = kept && !exchange.answered && error instanceof HeadpondError && error.code === "unavailable";
        if (!stale || request.body !== undefined || !repeatableMethods.includes(request.method)) throw error;
      }
    }
  }

  /** Connections to all origins, idle ones included. */
  get connectionCount(): number {
    let count = 0;
    for (const pool of this.#pools.values()) count += pool.count;
    return count;
  }

  /** Closes idle connections at once; what is under way is aborted. */
  async close(): Promise<void> {
    this.#closed = true;
    if (this.#inLanes !== undefined) this.#lanes?.removeClient(this.#inLanes);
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

  #pool(url: URL): Pool {
    if (url.protocol !== "http:" && url.protocol !== "https:") {
      throw new HeadpondError("invalid", `${url.href}: the protocol must be http or https`);
    }
    const key = `${url.protocol}//${url.host}`;
    let pool = this.#pools.get(key);
    if (pool === undefined) {
      const secure = url.protocol === "https:";
      const host = url.hostname.replace(/^\[|\]$/g, "");
      const origin = { secure, host, port: Number(url.port) || (secure ? 443 : 80) };
      pool = { origin, idle: [], waiters: new Set(), count: 0 };
      this.#pools.set(key, pool);
    }
    return pool;
  }

  async #take(pool: Pool, signal: AbortSignal | undefined, connectTimeoutMs: number): Promise<HttpClientConnection> {
    for (;;) {
      if (this.#closed) throw closedError();
      signal?.throwIfAborted();
      for (let kept = pool.idle.pop(); kept !== undefined; kept = pool.idle.pop()) {
        kept.timer.clear();
        if (!kept.connection.closed && !kept.connection.hasUnread) {
          kept.connection.keepAlive(true);
          return kept.connection;
        }
        kept.connection.destroy();
        pool.count--;
      }
      if (pool.count < this.#limits.connectionsPerOriginMax) return this.#open(pool, signal, connectTimeoutMs);
      await this.#wait(pool, signal);
      // Aborted between its turn and now: the turn is the next one's.
      if (signal?.aborted) this.#wake(pool);
    }
  }

  async #open(pool: Pool, signal: AbortSignal | undefined, connectTimeoutMs: number): Promise<HttpClientConnection> {
    const stop = new AbortController();
    const onAbort = (): void => stop.abort(signal?.reason);
    const timer = this.#clock.timer(connectTimeoutMs, () => {
      stop.abort(
        new HeadpondError("timeout", `${formatAddress(pool.origin)} did not answer within ${connectTimeoutMs} ms`),
      );
    });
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
        parts: this.#parts,
        guard: this.#guard,
        signal: stopped,
        ...system,
      });
    } catch (error) {
      this.#giveUp(pool);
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
      this.#giveUp(pool);
      return;
    }
    connection.used = true;
    connection.keepAlive(false);
    const entry = {
      connection,
      timer: this.#clock.timer(this.#limits.keptMs, () => {
        pool.idle.splice(pool.idle.indexOf(entry), 1);
        connection.destroy();
        this.#giveUp(pool);
      }),
    };
    pool.idle.push(entry);
    this.#wake(pool);
  }

  #giveUp(pool: Pool): void {
    pool.count--;
    this.#wake(pool);
  }

  #wake(pool: Pool): void {
    const [first] = pool.waiters;
    first?.resolve();
  }
}

function parseUrl(text: string): URL {
  try {
    return new URL(text);
  } catch (error) {
    throw new HeadpondError("invalid", `${JSON.stringify(text)} is not a URL`, { cause: error });
  }
}

/** With the headers that a request must have, unless the caller gave them: names in lower case. */
function requestHeaders(request: HttpClientRequest, url: URL): Record<string, string> {
  const headers: Record<string, string> = { host: url.host };
  for (const [name, value] of Object.entries(request.headers ?? {})) headers[name.toLowerCase()] = value;
  const { body } = request;
  if (body instanceof Uint8Array) headers["content-length"] = String(body.length);
  else if (body !== undefined && headers["content-length"] === undefined) headers["transfer-encoding"] = "chunked";
  else if (body === undefined && ["POST", "PUT", "PATCH"].includes(request.method)) headers["content-length"] = "0";
  return headers;
}

function isBulk(request: HttpClientRequest, headers: Readonly<Record<string, string>>): boolean {
  if (request.method !== "GET" || request.body !== undefined) return false;
  const [, first, last] = /^bytes=(\d+)-(\d+)$/.exec(headers["range"] ?? "") ?? [];
  return request.isBulk ?? Number(last) - Number(first) >= bulkBytesMin;
}

/** A line break in a header would begin another one, or another request. */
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
