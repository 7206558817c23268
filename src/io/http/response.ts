/**
 * An HTTP response as a handler builds it: in one call (`json`, `text`, `empty`, `error`), or with `head`, then `write`
 * or `pump`, then `end`. Bodies are sent from reused buffers, with backpressure.
 */

import type { ServerResponse } from "node:http";
import type tls from "node:tls";
import { assert } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import { runInline } from "../io-threads.ts";
import { descriptorOf } from "../low-water.ts";
import type { FileSender } from "../sendfile/file-sender.ts";
import { type Body, postable, sendBody } from "../sendfile/send.ts";
import type { BufferPool } from "../system/aligned-buffer.ts";
import { refOf } from "../system/shared-buffers.ts";
import { ThreadSocket } from "../tls/thread-socket.ts";
import type { Span } from "../tracing/span.ts";
import type { HttpLimits } from "./limits.ts";
import { clientGone, type HttpRequest } from "./request.ts";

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
  /** Default: the request's signal. */
  readonly signal?: AbortSignal;
  /** Counts sent bytes. With `stepBytes` it is called after that many, and a returned promise pauses the send. */
  readonly onSent?: (bytes: number) => Promise<void> | void;
  readonly stepBytes?: number | undefined;
};

/** How long an I/O thread may delay its report of sent bytes. */
const progressMs = 500;
/** Buffers in flight per response: one being read, one queued and one being written. More gain nothing. */
const buffersPerPump = 3;
const nothing = Buffer.alloc(0);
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
  readonly #outgoing: ServerResponse;
  readonly #limits: HttpLimits;
  readonly #clock: Clock;
  #headMs: number | undefined;
  /** Writes that have not reached the kernel yet. */
  readonly #unflushed = new Set<(error: Error) => void>();
  /** Writes held back by `encryptedWritesMax`, in order. */
  readonly #held: (() => void)[] = [];
  #handedOn = 0;

  constructor(request: HttpRequest, outgoing: ServerResponse, limits: HttpLimits, clock: Clock) {
    this.#request = request;
    this.#outgoing = outgoing;
    this.#limits = limits;
    this.#clock = clock;
    outgoing.once("close", () => {
      this.#held.length = 0;
      for (const reject of this.#unflushed) reject(clientGone(request.remote));
    });
    // Socket errors surface in reads and writes; an unhandled event would end the process.
    outgoing.on("error", () => {});
  }

  /** 200 before `head`. */
  get status(): number {
    return this.#outgoing.statusCode;
  }

  /** Monotonic time at which `head` was called. */
  get headMs(): number | undefined {
    return this.#headMs;
  }

  get headSent(): boolean {
    return this.#outgoing.headersSent;
  }

  get ended(): boolean {
    return this.#outgoing.writableEnded || this.#outgoing.destroyed;
  }

  /** Sets headers for any response, including an error. */
  set(headers: HttpHeaders): void {
    for (const [name, value] of Object.entries(headers)) this.#outgoing.setHeader(name, value as string);
  }

  /** Status and headers. Without `content-length` the body goes in chunks, and may have trailers. */
  head(status: number, headers: HttpHeaders = {}): void {
    this.set(headers);
    const { span } = this;
    if (span !== undefined && (status >= 400 || span.hasId))
      this.#outgoing.setHeader(traceIdHeader, span.context.traceId);
    this.#outgoing.writeHead(status);
    this.#headMs = this.#clock.monotonicMs();
  }

  /** Sends the head immediately, for a body whose first bytes will be slow. */
  flushHead(): void {
    this.#outgoing.flushHeaders();
  }

  /**
   * Resolves when the kernel has the bytes and the buffer can be reused. Keep two or three writes outstanding to
   * saturate the link. Throws `cancelled` if the client disconnects, and `timeout` if it stops reading.
   */
  write(bytes: Uint8Array): Promise<void> {
    return new Promise((resolve, reject) => {
      if (this.#outgoing.destroyed) {
        reject(clientGone(this.#request.remote));
        return;
      }
      const settle = (error: Error | null | undefined): void => {
        if (!this.#unflushed.delete(settle)) return;
        timer.clear();
        this.#handedOn--;
        this.#held.shift()?.();
        if (error === null || error === undefined) resolve();
        else reject(error instanceof HeadpondError ? error : clientGone(this.#request.remote, error));
      };
      const timer = this.#clock.timer(this.#limits.stallTimeoutMs, () => {
        const message = `the client ${this.#request.remote} took no bytes for ${this.#limits.stallTimeoutMs} ms`;
        settle(new HeadpondError("timeout", message));
        this.destroy();
      });
      this.#unflushed.add(settle);
      const handOn = (): void => {
        this.#handedOn++;
        this.#outgoing.write(bytes, settle);
      };
      const isEncrypted = (this.#outgoing.socket as Partial<tls.TLSSocket> | null)?.encrypted === true;
      if (isEncrypted && this.#handedOn >= encryptedWritesMax) this.#held.push(handOn);
      else handOn();
    });
  }

  /** Whether an I/O thread can send the body: it has a fixed length, and its socket is accessible. Valid after `head`. */
  get canSendFile(): boolean {
    return this.#sendableSocket() !== undefined && !this.#outgoing.chunkedEncoding;
  }

  /**
   * Sends part of the body, on an I/O thread if possible (`sendfile/send.ts`). All earlier writes must have resolved.
   * Returns the number of bytes sent. Rejects like `write`; nothing can be sent after that.
   */
  async send(sender: FileSender | undefined, body: Body, options: SendOptions = {}): Promise<number> {
    const { signal = this.#request.signal, stepBytes, onSent = () => {} } = options;
    const order = { body, stepBytes, progressMs, stallTimeoutMs: this.#limits.stallTimeoutMs };
    const call = { signal, onUpdate: onSent };
    const write = (bytes: Uint8Array): Promise<void> => this.write(bytes);
    const posted = this.canSendFile ? postable(body) : undefined;
    if (sender === undefined || posted === undefined) return runInline(sendBody, { ...order, to: { write } }, call);
    return sender.send(await this.#bareSocket(), { ...order, body: posted }, call, write);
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

  /** Ends the body. Trailers require a chunked body and the `trailer` header. */
  end(trailers?: Readonly<Record<string, string>>): void {
    for (const handOn of this.#held.splice(0)) handOn();
    if (trailers !== undefined) this.#outgoing.addTrailers(trailers);
    this.#outgoing.end();
  }

  /** Closes the connection without completing the response. */
  destroy(): void {
    this.#outgoing.destroy();
  }

  empty(status: number, headers: HttpHeaders = {}): void {
    this.#whole(status, headers, Buffer.alloc(0));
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
    assert(this.headSent && this.#unflushed.size === 0, "the body follows the head, and nothing is on its way");
    this.#outgoing.flushHeaders();
    const socket = this.#outgoing.socket;
    // The head may still be queued in the stream, and would then be sent after the body.
    if (socket !== null && socket.writableLength > 0) {
      await new Promise<void>((resolve) => void socket.write(nothing, () => resolve()));
    }
    const bare = this.#sendableSocket();
    if (this.#outgoing.destroyed || bare === undefined) throw clientGone(this.#request.remote);
    return bare;
  }

  /** Undefined if an earlier pipelined response has the socket, or if it is closed or encrypted on this thread. */
  #sendableSocket(): number | ThreadSocket | undefined {
    const { socket } = this.#outgoing;
    if (socket === null || socket.destroyed) return undefined;
    return socket instanceof ThreadSocket ? socket : descriptorOf(socket);
  }

  #whole(status: number, headers: HttpHeaders, body: Uint8Array): void {
    assert(!this.headSent, "a response has one head");
    const hasLength = status !== 204 && status !== 304 && status >= 200 && !Object.hasOwn(headers, "content-length");
    this.head(status, hasLength ? { ...headers, "content-length": body.length } : headers);
    this.#outgoing.end(body);
  }
}
