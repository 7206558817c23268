/**
 * An HTTP response as a handler builds it: in one call (`json`, `text`, `empty`, `error`), or with `head`, then `write`
 * or `pump`, then `end`. Bodies are sent from reused buffers, with backpressure.
 */

import { writeSync } from "node:fs";
import net from "node:net";
import type tls from "node:tls";
import { assert } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import { runInline } from "../io-threads.ts";
import type { ValveRef } from "../ring/valve.ts";
import type { FileSender } from "../sendfile/file-sender.ts";
import { type Body, postable, sendBody } from "../sendfile/send.ts";
import type { BufferPool } from "../system/aligned-buffer.ts";
import { plainDescriptor } from "../system/node-internals.ts";
import { refOf } from "../system/shared-buffers.ts";
import { type BbrOutcome, requestBbr } from "../tls/congestion.ts";
import { ThreadSocket } from "../tls/thread-socket.ts";
import type { Span } from "../tracing/span.ts";
import { clientGone, type ExchangeConnection, type HttpRequest } from "./request.ts";
import type { RequestHead } from "./request-parser.ts";
import { dateLine, ResponseFields, statusLine } from "./response-head.ts";

export type HttpHeaders = Readonly<Record<string, string | number | readonly string[]>>;

/** A source of body bytes, such as a `DiskFile`. */
export type ByteSource = { read(buffer: Uint8Array, position: number): Promise<number> };

type FileRange = { readonly descriptor: number; readonly position: number; readonly lengthBytes: number };

/** `sendFile` and `sendShared` of one response. */
export type ThreadSenders = {
  readonly sendFile: (range: FileRange, onSent: (bytes: number) => void) => Promise<number>;
  readonly sendShared: (bytes: Uint8Array) => Promise<void>;
};

export type SendOptions = {
  /** Default: fires if the client disconnects. */
  readonly signal?: AbortSignal;
  /** Counts sent bytes. With `stepBytes` it is called after that many, and a returned promise pauses the send. */
  readonly onSent?: (bytes: number) => Promise<void> | void;
  readonly stepBytes?: number | undefined;
  readonly valve?: ValveRef | undefined;
};

/** How long an I/O thread may delay its report of sent bytes. */
const progressMs = 500;
/** Buffers in flight per response: one being read, one queued and one being written. More gain nothing. */
const buffersPerPump = 3;
const nothing = Buffer.alloc(0);
/** Small writes are assembled here and given to the kernel directly: the socket's stream costs more than the copy. */
const assembly = Buffer.allocUnsafeSlow(64 * 1024);
/**
 * Concurrent writes on a TLS connection. Node concatenates two or more queued writes before encrypting them, which
 * costs a quarter of a large body's CPU time.
 */
const encryptedWritesMax = 2;

export const traceIdHeader = "x-headpond-trace-id";

export class HttpResponse {
  /** The request's span, if its server traces requests. */
  span: Span | undefined;
  /** The error that the response reports or was cut short by, for the span. */
  failure: unknown;
  readonly #request: HttpRequest;
  readonly #requestHead: RequestHead;
  readonly #connection: ExchangeConnection;
  readonly #fields = new ResponseFields();
  #status = 200;
  #headMs: number | undefined;
  /** The head, or the framing of a chunk, until it goes out with the next bytes of the body. */
  #unsent = "";
  #framing: "none" | "plain" | "chunked" = "plain";
  /** What remains of the announced length. A body of another length would shift every response that follows. */
  #leftBytes: number | undefined;
  #keepsAlive = false;
  /** `ended`: the handler has ended it. `closed`: the kernel has all of it, or the client is gone. */
  #state: "open" | "ended" | "closed" = "open";
  /** Writes that have not reached the kernel yet. */
  readonly #unflushed: ((error: Error) => void)[] = [];
  /** Writes held back by `encryptedWritesMax`, in order. */
  readonly #held: (() => void)[] = [];

  constructor(request: HttpRequest, requestHead: RequestHead, connection: ExchangeConnection) {
    this.#request = request;
    this.#requestHead = requestHead;
    this.#connection = connection;
  }

  /** 200 before `head`. */
  get status(): number {
    return this.#status;
  }

  /** Monotonic time at which `head` was called. */
  get headMs(): number | undefined {
    return this.#headMs;
  }

  get headSent(): boolean {
    return this.#headMs !== undefined;
  }

  get ended(): boolean {
    return this.#state !== "open";
  }

  /** Sets headers for any response, including an error. */
  set(headers: HttpHeaders): void {
    assert(!this.headSent, "headers are set before the head");
    for (const name in headers) this.#fields.set(name, headers[name] as HttpHeaders[string]);
  }

  /** Status and headers. Without `content-length` the body goes in chunks. */
  head(status: number, headers: HttpHeaders = {}): void {
    this.set(headers);
    const { span } = this;
    const fields = this.#fields;
    const { clock, limits, isClosing } = this.#connection;
    if (span !== undefined && (status >= 400 || span.hasId)) fields.set(traceIdHeader, span.context.traceId);
    const hasBody = this.#request.method !== "HEAD" && status !== 204 && status !== 304;
    const hasLength = !hasBody || fields.lengthBytes !== undefined;
    // HTTP/1.0 has no chunks, so the end of the connection ends the body.
    const isChunked = !hasLength && !this.#requestHead.isHttp10;
    // A client that was not asked for its body may or may not send it.
    const isBodyInDoubt = this.#request.isContinueOwed;
    this.#keepsAlive =
      this.#requestHead.keepAlive && !isClosing && !isBodyInDoubt && !fields.closes && (hasLength || isChunked);
    this.#framing = isChunked ? "chunked" : hasBody ? "plain" : "none";
    this.#leftBytes = hasBody ? fields.lengthBytes : undefined;
    const connection = this.#keepsAlive
      ? `Connection: keep-alive\r\nKeep-Alive: timeout=${Math.floor(limits.idleTimeoutMs / 1000)}\r\n`
      : "Connection: close\r\n";
    const date = fields.hasDate ? "" : dateLine();
    const encoding = isChunked ? "Transfer-Encoding: chunked\r\n" : "";
    this.#unsent = `${statusLine(status)}${fields.text()}${date}${connection}${encoding}\r\n`;
    this.#status = status;
    this.#headMs = clock.monotonicMs();
  }

  /** Sends the head immediately, for a body whose first bytes will be slow. */
  flushHead(): void {
    if (!this.headSent) this.head(200);
    if (this.#unsent !== "" && this.#isWritable()) this.#put(nothing, "");
  }

  /**
   * Resolves when the kernel has the bytes and the buffer can be reused. Keep two or three writes outstanding to
   * saturate the link. Throws `cancelled` if the client disconnects, and `timeout` if it stops reading.
   */
  write(bytes: Uint8Array): Promise<void> {
    const { socket, clock, limits, remote } = this.#connection;
    if (!this.#isWritable()) return Promise.reject(clientGone(remote));
    if (!this.headSent) this.head(200);
    if (this.#leftBytes !== undefined) {
      if (bytes.length > this.#leftBytes) {
        this.destroy();
        return Promise.reject(new HeadpondError("internal", "a response's body is longer than its content-length"));
      }
      this.#leftBytes -= bytes.length;
    }
    const isHeld =
      (socket as Partial<tls.TLSSocket>).encrypted === true && this.#unflushed.length >= encryptedWritesMax;
    const settle = (error?: Error | null): void => {
      const index = this.#unflushed.indexOf(settle);
      if (index === -1) return;
      this.#unflushed.splice(index, 1);
      timer.clear();
      this.#held.shift()?.();
      if (error === null || error === undefined) resolve();
      else reject(error instanceof HeadpondError ? error : clientGone(remote, error));
    };
    if (isHeld) this.#held.push(() => this.#put(bytes, "", settle));
    else if (this.#put(bytes, "", settle)) return Promise.resolve();
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    const timer = clock.timer(limits.stallTimeoutMs, () => {
      settle(new HeadpondError("timeout", `the client ${remote} took no bytes for ${limits.stallTimeoutMs} ms`));
      this.destroy();
    });
    this.#unflushed.push(settle);
    return promise;
  }

  /** Whether an I/O thread can send the body: it has a fixed length, and its socket is accessible. Valid after `head`. */
  get canSendFile(): boolean {
    return this.#sendableSocket() !== undefined && this.#framing === "plain";
  }

  /**
   * Sends part of the body, on an I/O thread if possible (`sendfile/send.ts`). All earlier writes must have resolved.
   * Returns the number of bytes sent. Rejects like `write`; nothing can be sent after that.
   */
  async send(sender: FileSender | undefined, body: Body, options: SendOptions = {}): Promise<number> {
    const { signal = this.#request.connectionSignal, stepBytes, valve, onSent = () => {} } = options;
    const order = { body, stepBytes, valve, progressMs, stallTimeoutMs: this.#connection.limits.stallTimeoutMs };
    const call = { signal, onUpdate: onSent };
    const write = (bytes: Uint8Array): Promise<void> => this.write(bytes);
    const posted = this.canSendFile ? postable(body) : undefined;
    if (sender === undefined || posted === undefined) return runInline(sendBody, { ...order, to: { write } }, call);
    const leftBytes = this.#leftBytes;
    // Written from here, a head would cost two more round trips to the connection's thread.
    const prefix = this.#connection.socket instanceof ThreadSocket ? this.#unsent : "";
    if (prefix !== "") this.#unsent = "";
    const sent = await sender.send(await this.#bareSocket(), { ...order, prefix, body: posted }, call, write);
    if (leftBytes !== undefined) this.#leftBytes = leftBytes - sent;
    return sent;
  }

  /** Like `send`, for one chunk of a chunked body. Nothing else may be written until it has settled. */
  async sendChunk(
    sender: FileSender | undefined,
    body: Body,
    lengthBytes: number,
    options: SendOptions,
  ): Promise<void> {
    const framing = this.#framing;
    if (framing === "chunked") {
      this.#unsent += `${lengthBytes.toString(16)}\r\n`;
      this.#framing = "plain";
    }
    try {
      const sent = await this.send(sender, body, options);
      if (sent !== lengthBytes) throw new HeadpondError("corrupt", `a chunk ended at ${sent} of ${lengthBytes} bytes`);
    } catch (error) {
      this.#framing = framing;
      this.destroy();
      throw error;
    }
    this.#framing = framing;
    if (framing === "chunked") this.#unsent = "\r\n";
  }

  /** For a client at the end of a long link. It lasts as long as the connection. */
  requestBbr(): Promise<BbrOutcome> {
    return requestBbr(this.#connection.socket);
  }

  /** The I/O thread paths for this response, if available. `begin` runs before each send and writes the head. */
  pastThisThread(sender: FileSender | undefined, begin: () => void): ThreadSenders | undefined {
    if (sender === undefined || !this.canSendFile) return undefined;
    return {
      sendFile: async ({ descriptor, position, lengthBytes }, onSent) => {
        begin();
        return this.send(sender, { kind: "file", file: descriptor, position, lengthBytes }, { onSent });
      },
      sendShared: async (bytes) => {
        begin();
        await this.send(sender, { kind: "bytes", bytes: refOf(bytes) });
      },
    };
  }

  end(): void {
    if (!this.headSent) this.head(200, { "content-length": 0 });
    this.#end(nothing, this.#framing === "chunked" ? "0\r\n\r\n" : "");
  }

  /** Closes the connection without completing the response. */
  destroy(): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    const { socket } = this.#connection;
    // An orderly close would complete a body that the end of the connection delimits (HTTP/1.0).
    const endsAtClose = this.headSent && this.#framing === "plain" && this.#leftBytes === undefined;
    if (endsAtClose && socket instanceof net.Socket && !("encrypted" in socket)) socket.resetAndDestroy();
    else socket.destroy();
  }

  /** Switches to another protocol, and returns the socket for it. Undefined if the client has disconnected. */
  upgrade(protocol: string, headers: Readonly<Record<string, string>>): net.Socket | undefined {
    if (this.#state === "closed") return undefined;
    this.#state = "closed";
    const fields = Object.entries({ connection: "upgrade", upgrade: protocol, ...headers });
    const { socket } = this.#connection;
    socket.write(
      `HTTP/1.1 101 Switching Protocols\r\n${fields.map((field) => `${field.join(": ")}\r\n`).join("")}\r\n`,
    );
    this.#connection.detach();
    return socket;
  }

  /** Called by the connection when the client has disconnected. */
  abort(error: HeadpondError): void {
    this.#state = "closed";
    this.#held.length = 0;
    for (const settle of [...this.#unflushed]) settle(error);
  }

  empty(status: number, headers: HttpHeaders = {}): void {
    this.#whole(status, headers, nothing);
  }

  text(status: number, body: string, headers: HttpHeaders = {}): void {
    this.bytes(status, Buffer.from(body), { "content-type": "text/plain; charset=utf-8", ...headers });
  }

  json(status: number, value: unknown, headers: HttpHeaders = {}): void {
    const body = Buffer.from(`${JSON.stringify(value)}\n`);
    this.bytes(status, body, { "content-type": "application/json", ...headers });
  }

  bytes(status: number, body: Uint8Array, headers: HttpHeaders = {}): void {
    this.#whole(status, headers, body);
  }

  /** Sends the error as JSON with its trace id, and with `Retry-After` if it has a retry delay. */
  error(error: HeadpondError, status: number, headers: HttpHeaders = {}): void {
    const retryAfterMs = error.details?.["retryAfterMs"];
    const retryAfter =
      typeof retryAfterMs === "number" ? { "retry-after": Math.max(1, Math.ceil(retryAfterMs / 1000)) } : {};
    // The unread rest of the request body would be parsed as the next request.
    const close = this.#request.complete ? {} : { connection: "close" };
    this.failure = error;
    this.json(
      status,
      { ...error.toJSON(), traceId: this.span?.context.traceId },
      { ...retryAfter, ...close, ...headers },
    );
  }

  /**
   * Sends bytes [position, position + lengthBytes) of `source` after `head`, without ending the response. Throws
   * `corrupt` if the source ends early, and any error of `write` or `source`.
   */
  async pump(source: ByteSource, position: number, lengthBytes: number, pool: BufferPool): Promise<void> {
    if (this.#request.method === "HEAD") return;
    const writes = new Set<Promise<void>>();
    let failure: unknown;
    let at = position;
    const end = position + lengthBytes;
    try {
      while (at < end && failure === undefined) {
        let buffer = writes.size < buffersPerPump ? pool.tryTake() : undefined;
        if (buffer === undefined) {
          // Wait for an own buffer if one is in flight; only a stream with none queues at the pool.
          if (writes.size > 0) {
            await Promise.race(writes);
            continue;
          }
          buffer = await pool.take(this.#request.signal);
        }
        const taken = buffer;
        let count: number;
        try {
          count = await source.read(taken.subarray(0, Math.min(taken.length, end - at)), at);
          if (count === 0) throw new HeadpondError("corrupt", `the source ended at ${at} of ${end} bytes`);
        } catch (error) {
          pool.give(taken);
          throw error;
        }
        at += count;
        const write = this.write(taken.subarray(0, count))
          .catch((error: unknown) => {
            failure ??= error;
          })
          .finally(() => {
            writes.delete(write);
            pool.give(taken);
          });
        writes.add(write);
      }
    } finally {
      await Promise.all(writes);
    }
    if (failure !== undefined) throw failure as Error;
  }

  /** Flushes Node's stream and returns the socket for direct writes. */
  async #bareSocket(): Promise<number | ThreadSocket> {
    assert(this.headSent && this.#unflushed.length === 0, "the body follows the head, and nothing is on its way");
    this.flushHead();
    const { socket } = this.#connection;
    // The head may still be queued in the stream, and would then be sent after the body.
    if (socket.writableLength > 0) await new Promise<void>((resolve) => void socket.write(nothing, () => resolve()));
    const bare = this.#sendableSocket();
    if (bare === undefined) throw clientGone(this.#request.remote);
    return bare;
  }

  /** Undefined if the socket is closed, or encrypted on this thread. */
  #sendableSocket(): number | ThreadSocket | undefined {
    const { socket } = this.#connection;
    if (!this.#isWritable()) return undefined;
    return socket instanceof ThreadSocket ? socket : plainDescriptor(socket);
  }

  #isWritable(): boolean {
    return this.#state === "open" && this.#connection.socket.writable;
  }

  /**
   * Hands the unsent head, a piece of the body and `after` to the socket in one system call. Returns true if the kernel
   * has taken them all; otherwise `done` is called later.
   */
  #put(piece: Uint8Array, after: string, done?: (error?: Error | null) => void): boolean {
    const { socket } = this.#connection;
    const bytes = this.#framing === "none" ? nothing : piece;
    const isChunk = this.#framing === "chunked" && bytes.length > 0;
    const prefix = isChunk ? `${this.#unsent}${bytes.length.toString(16)}\r\n` : this.#unsent;
    const suffix = isChunk ? `\r\n${after}` : after;
    this.#unsent = "";
    const length = prefix.length + bytes.length + suffix.length;
    const descriptor = length <= assembly.length && socket.writableLength === 0 ? plainDescriptor(socket) : undefined;
    if (descriptor !== undefined) {
      assembly.write(prefix, "latin1");
      assembly.set(bytes, prefix.length);
      if (suffix !== "") assembly.write(suffix, prefix.length + bytes.length, "latin1");
      const sent = tryWrite(descriptor, length);
      if (sent === length) return true;
      socket.write(Buffer.from(assembly.subarray(sent, length)), done);
    } else if (prefix === "" && suffix === "") socket.write(bytes, done);
    else if (bytes.length === 0) socket.write(prefix + suffix, "latin1", done);
    else {
      socket.cork();
      socket.write(prefix, "latin1");
      socket.write(bytes, suffix === "" ? done : undefined);
      if (suffix !== "") socket.write(suffix, "latin1", done);
      socket.uncork();
    }
    return false;
  }

  #end(last: Uint8Array, after: string): void {
    const { socket } = this.#connection;
    if (this.#state !== "open") return;
    if (this.#leftBytes !== undefined && this.#leftBytes !== last.length) return this.destroy();
    this.#state = "ended";
    // The connection is closing, and will call `abort`.
    if (!socket.writable) return;
    for (const handOn of this.#held.splice(0)) handOn();
    const finish = (error?: Error | null): void => {
      if (this.#state !== "ended" || (error !== null && error !== undefined)) return;
      this.#state = "closed";
      this.#connection.finish(this.#keepsAlive);
    };
    const isAllSent = socket.writableLength === 0 && this.#unsent === "" && last.length === 0 && after === "";
    if (isAllSent || this.#put(last, after, finish)) finish();
    else this.#connection.awaitFlush();
  }

  #whole(status: number, headers: HttpHeaders, body: Uint8Array): void {
    assert(!this.headSent, "a response has one head");
    const hasLength = status !== 204 && status !== 304 && status >= 200 && !Object.hasOwn(headers, "content-length");
    this.head(status, hasLength ? { ...headers, "content-length": body.length } : headers);
    this.#end(body, "");
  }
}

/** Writes the start of `assembly` to a non-blocking socket. A full buffer and any failure are left to the stream. */
function tryWrite(descriptor: number, length: number): number {
  try {
    return writeSync(descriptor, assembly, 0, length);
  } catch {
    return 0;
  }
}
