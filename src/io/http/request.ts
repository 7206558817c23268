/** An HTTP request as a handler sees it. The body is read at most once, and always with a size limit. */

import type net from "node:net";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import type { IoThreads } from "../io-threads.ts";
import type { PeerCertificate } from "../network.ts";
import type { PendingRead } from "../read-waits.ts";
import { outsiderAt } from "../tcp-connection.ts";
import { handshakeOf } from "../tls/handshake.ts";
import { batchLimits, batchPool, inBatches, LentBody } from "./body-batches.ts";
import { foreignName, foreignPage } from "./foreign-pages.ts";
import type { HttpLimits } from "./limits.ts";
import type { RequestBody } from "./request-body.ts";
import type { RequestHead } from "./request-parser.ts";

/** What a request and its response need from their connection. */
export type ExchangeConnection = {
  readonly socket: net.Socket;
  readonly remote: string;
  readonly limits: HttpLimits;
  readonly clock: Clock;
  /** Fires if the client disconnects during any of the connection's responses. */
  readonly signal: AbortSignal;
  /** Whether the server is shutting down. */
  readonly isClosing: boolean;
  readonly threads: IoThreads | undefined;
  /** An I/O thread has read these bytes of the body. */
  skipBody(bytes: number): void;
  /** Sends `100 Continue`, unless the response has begun. */
  sendContinue(): void;
  /** The response has ended, but its last bytes still wait for the client. */
  awaitFlush(): void;
  /** The kernel has the last byte of the response. */
  finish(keepsAlive: boolean): void;
  /** Ends HTTP on this connection, and leaves its socket to another protocol. */
  detach(): void;
};

export class HttpRequest {
  readonly method: string;
  /** The raw path and query. */
  readonly target: string;
  /** The part of `target` before the question mark, undecoded. */
  readonly path: string;
  /** Names in lower case. */
  headers: Readonly<Record<string, string | undefined>>;
  /** `host:port` of the client. */
  readonly remote: string;
  /** The caller's name for the audit log, set by the handler. */
  caller: string | undefined;
  /** Set for a read at a gateway. The handler adds what is being read. */
  read: PendingRead | undefined;
  readonly #head: RequestHead;
  readonly #body: RequestBody | undefined;
  readonly #connection: ExchangeConnection;
  /** Created on demand, because a signal costs more than parsing the request. */
  #gone: AbortController | undefined;
  #isContinueOwed: boolean;
  #query: URLSearchParams | undefined;

  constructor(head: RequestHead, body: RequestBody | undefined, connection: ExchangeConnection) {
    this.#head = head;
    this.#body = body;
    this.#connection = connection;
    this.method = head.method;
    this.target = originForm(head.target);
    const mark = this.target.indexOf("?");
    this.path = mark === -1 ? this.target : this.target.slice(0, mark);
    this.headers = head.headers;
    this.remote = connection.remote;
    this.#isContinueOwed = head.expectsContinue;
  }

  /** The identity in the client's certificate; undefined without a trusted one. */
  get certificate(): PeerCertificate | undefined {
    return handshakeOf(this.#connection.socket)?.certificate;
  }

  /** Why the caller does not count as local (local-rule.ts). */
  get outsider(): string | undefined {
    return this.outsiderOfAnyOrigin ?? foreignPage(this);
  }

  /** Like `outsider`, for what every page in a local browser may read. */
  get outsiderOfAnyOrigin(): string | undefined {
    const { headers } = this;
    // A proxy on this machine often runs as root.
    const proxied = headers["forwarded"] ?? headers["x-forwarded-for"] ?? headers["x-forwarded-host"];
    if ((proxied ?? headers["x-real-ip"] ?? headers["via"]) !== undefined) return "the request has passed a proxy";
    return outsiderAt(this.#connection.socket) ?? foreignName(this);
  }

  /** Whether it arrived over TLS, directly or according to a proxy. */
  get isEncrypted(): boolean {
    return (
      handshakeOf(this.#connection.socket) !== undefined || /^https\b/i.test(this.headers["x-forwarded-proto"] ?? "")
    );
  }

  /** Fires if the client disconnects before the response is sent. */
  get signal(): AbortSignal {
    this.#gone ??= new AbortController();
    return this.#gone.signal;
  }

  /**
   * Like `signal`, but shared by all requests of the connection, which makes it free. Only for work that ends before
   * the response does, and that removes its listeners.
   */
  get connectionSignal(): AbortSignal {
    return this.#connection.signal;
  }

  /** Whether the client waits for `100 Continue`. It is sent on reading the body, so a rejected request uploads none. */
  get isContinueOwed(): boolean {
    return this.#isContinueOwed;
  }

  get hasQuery(): boolean {
    return this.target.length > this.path.length;
  }

  get query(): URLSearchParams {
    this.#query ??= new URLSearchParams(this.target.slice(this.path.length + 1));
    return this.#query;
  }

  /** The separate values of the headers that occur more than once, which `headers` joins. */
  get repeated(): RequestHead["repeated"] {
    return this.#head.repeated;
  }

  /** `Content-Length`, if the client gave one. */
  get lengthBytes(): number | undefined {
    const text = this.headers["content-length"];
    return text === undefined ? undefined : Number(text);
  }

  /** Whether the whole body has arrived. */
  get complete(): boolean {
    return this.#body?.isComplete ?? true;
  }

  /**
   * Yields the body in chunks, with backpressure. Throws `invalid` beyond `bytesMax`, `timeout` if the client stalls,
   * and `cancelled` if it disconnects.
   */
  async *stream(bytesMax: number): AsyncGenerator<Uint8Array, void, undefined> {
    if ((this.lengthBytes ?? 0) > bytesMax) throw this.#tooLarge(bytesMax);
    const { clock, limits } = this.#connection;
    this.#continue();
    const body = this.#body;
    if (body === undefined) return;
    let count = 0;
    const onStall = (): void => this.#stall(count);
    for (;;) {
      const chunk = body.take();
      if (chunk !== undefined) {
        count += chunk.length;
        if (count > bytesMax) throw this.#tooLarge(bytesMax);
        yield chunk;
      } else if (body.isComplete) return;
      else {
        const timer = clock.timer(limits.bodyTimeoutMs, onStall);
        await body.changed();
        timer.clear();
      }
    }
  }

  /**
   * Like `stream`, but a chunk is valid only until the next is requested. I/O threads receive a large body with a length
   * into shared memory, where `threads` can hash, write and send it.
   */
  async *borrowedStream(bytesMax: number): AsyncGenerator<Uint8Array, void, undefined> {
    const { lengthBytes = 0, threads } = this;
    const body = this.#body;
    const isLarge = lengthBytes >= batchLimits.bodyBytesMin && lengthBytes <= bytesMax;
    if (!isLarge || body === undefined || threads === undefined || threads.count === 0)
      return yield* this.stream(bytesMax);
    const pool = batchPool(threads, this.#connection.clock);
    const memory = pool.tryTake();
    if (memory === undefined) return yield* this.stream(bytesMax);
    try {
      using lent = await LentBody.of(body, this.#connection, threads, {
        onStall: (count) => this.#stall(count),
        onBroken: (cause) => this.#cut(clientGone(this.remote, cause)),
      });
      this.#continue();
      yield* lent === undefined ? this.stream(bytesMax) : inBatches(lengthBytes, memory, (into) => lent.read(into));
    } finally {
      pool.give(memory);
    }
  }

  get threads(): IoThreads | undefined {
    return this.#connection.threads;
  }

  /** Called by the connection when the client has disconnected. */
  abort(error: HeadpondError): void {
    this.#body?.fail(error);
    this.#gone ??= new AbortController();
    this.#gone.abort(error);
  }

  async bytes(bytesMax: number = this.#connection.limits.bodyBytesMax): Promise<Buffer> {
    const chunks: Uint8Array[] = [];
    for await (const chunk of this.stream(bytesMax)) chunks.push(chunk);
    return Buffer.concat(chunks);
  }

  async text(bytesMax?: number): Promise<string> {
    return (await this.bytes(bytesMax)).toString("utf8");
  }

  /** Throws `invalid` if the body is not JSON. */
  async json(bytesMax?: number): Promise<unknown> {
    const text = await this.text(bytesMax);
    try {
      return JSON.parse(text) as unknown;
    } catch (error) {
      throw new HeadpondError("invalid", `${this.method} ${this.path}: the body is not JSON`, { cause: error });
    }
  }

  #continue(): void {
    if (this.#isContinueOwed) this.#connection.sendContinue();
    this.#isContinueOwed = false;
  }

  #stall(count: number): void {
    const message = `the body paused for ${this.#connection.limits.bodyTimeoutMs} ms after ${count} bytes`;
    this.#cut(new HeadpondError("timeout", `${this.method} ${this.path}: ${message}`));
  }

  #cut(error: HeadpondError): void {
    this.#body?.fail(error);
    this.#connection.socket.destroy();
  }

  #tooLarge(bytesMax: number): HeadpondError {
    return new HeadpondError("invalid", `${this.method} ${this.path}: the body is larger than ${bytesMax} bytes`);
  }
}

export function clientGone(remote: string, cause?: unknown): HeadpondError {
  return new HeadpondError("cancelled", `the client ${remote} disconnected before the request was complete`, { cause });
}

/** `http://host/path`, as proxies send it, → `/path`. */
function originForm(target: string): string {
  if (target.startsWith("/") || target === "*") return target;
  const match = /^https?:\/\/[^/?#]*/i.exec(target);
  const rest = match === null ? target : target.slice(match[0].length);
  return rest.startsWith("/") ? rest : `/${rest}`;
}
