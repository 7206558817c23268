/**
 * One connection of the HTTP server. It serves one request at a time: a pipelined request is parsed only when the
 * kernel has the whole previous response. It keeps reading meanwhile, up to a limit, to notice a client that leaves.
 */

import type net from "node:net";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../clock.ts";
import type { IoThreads } from "../io-threads.ts";
import { socketAddress } from "../tcp-connection.ts";
import type { HttpLimits } from "./limits.ts";
import { Refusal } from "./refusal.ts";
import { clientGone, type ExchangeConnection, HttpRequest } from "./request.ts";
import { RequestBody, waitingPiecesMax } from "./request-body.ts";
import { HttpRequestParser, type RequestHandlers, type RequestHead } from "./request-parser.ts";
import { HttpResponse } from "./response.ts";

/** As nginx's `lingering_time`. */
const lingerMs = 30_000;
/** Shorter after a malformed request, whose sender may never close. */
const refusalLingerMs = 1000;

/** The server, as its connections see it. */
export type ConnectionHost = {
  readonly limits: HttpLimits;
  readonly clock: Clock;
  readonly threads: IoThreads | undefined;
  isClosing(): boolean;
  /** Must start the handler in a `setImmediate`, when the rest of the input has been parsed. */
  onRequest(socket: net.Socket, request: HttpRequest, response: HttpResponse): void;
  /** Once per request: the kernel has the whole response, or the client is gone. */
  onResponseClosed(): void;
  onClosed(connection: ServerConnection): void;
};

/** `head`: a request's head is due. `idle`: between requests. `closing`: no further input is parsed. */
type Phase = "head" | "serving" | "idle" | "closing";

export class ServerConnection implements ExchangeConnection, RequestHandlers {
  readonly socket: net.Socket;
  readonly remote: string;
  readonly limits: HttpLimits;
  readonly clock: Clock;
  readonly #host: ConnectionHost;
  #gone: AbortController | undefined;
  #phase: Phase = "head";
  /** Until the phase times out. */
  #leftMs: number;
  /** Received, but not parsed yet. */
  readonly #input: Uint8Array[] = [];
  /** Parser of the request that is arriving. */
  #parser: HttpRequestParser | undefined;
  #body: RequestBody | undefined;
  /** Both are present while `serving`. */
  #request: HttpRequest | undefined;
  #response: HttpResponse | undefined;
  #isPaused = false;
  /** Whether the client has announced that no request follows the current one. */
  #isLastRequest = false;

  constructor(socket: net.Socket, host: ConnectionHost) {
    this.socket = socket;
    this.remote = socketAddress(socket);
    this.limits = host.limits;
    this.clock = host.clock;
    this.#host = host;
    this.#leftMs = host.limits.headersTimeoutMs;
    socket.allowHalfOpen = true;
    // After the handlers of the requests that came with it, which may respond at once.
    socket.on("end", () => setImmediate(() => this.#onInputEnded()));
    // An error destroys the socket.
    socket.on("error", () => {});
    socket.on("close", () => {
      this.#enter("closing", lingerMs);
      this.#abort();
      host.onClosed(this);
    });
    socket.on("data", (bytes: Uint8Array) => {
      if (this.#phase === "closing") return;
      this.#input.push(bytes);
      this.#parse();
    });
    socket.resume();
  }

  get signal(): AbortSignal {
    this.#gone ??= new AbortController();
    return this.#gone.signal;
  }

  get isClosing(): boolean {
    return this.#host.isClosing();
  }

  get threads(): IoThreads | undefined {
    return this.#host.threads;
  }

  get isIdle(): boolean {
    return this.#phase === "idle" && this.#parser === undefined;
  }

  sendContinue(): void {
    if (this.#response?.headSent === false && this.socket.writable) this.socket.write("HTTP/1.1 100 Continue\r\n\r\n");
  }

  skipBody(bytes: number): void {
    this.#parser?.skipBody(bytes);
  }

  awaitFlush(): void {
    const mebibytes = Math.max(1, this.socket.writableLength / MiB);
    if (this.#phase === "serving") this.#leftMs = mebibytes * this.limits.stallTimeoutMs;
  }

  finish(keepsAlive: boolean): void {
    const isCurrent = this.#phase === "serving";
    if (this.#request === undefined) return;
    this.#request = undefined;
    this.#response = undefined;
    const body = this.#body;
    // The rest of the body is read and dropped.
    body?.fail(clientGone(this.remote));
    if (isCurrent && keepsAlive && !this.isClosing) {
      this.#enter("idle", this.limits.idleTimeoutMs);
      this.#parse();
    } else if (!isCurrent || (body === undefined && this.#isLastRequest)) this.#close();
    else this.#linger(lingerMs);
    this.#host.onResponseClosed();
  }

  detach(): void {
    this.#request = undefined;
    this.#response = undefined;
    this.#enter("closing", Number.POSITIVE_INFINITY);
    this.#setPaused(false);
    this.#host.onResponseClosed();
  }

  /** Called at intervals. A phase lasts at least as long as its timeout. */
  sweep(elapsedMs: number): void {
    if (this.#leftMs > 0) this.#leftMs -= elapsedMs;
    else if (this.#phase === "head") this.#refuse(new Refusal(408, "the request was not received completely in time"));
    else this.cut();
  }

  /** Closes the connection at once, in a way that no client takes for the end of a response. */
  cut(): void {
    this.#response?.destroy();
    this.socket.destroy();
  }

  onHead(head: RequestHead): void {
    this.#body = head.hasBody ? new RequestBody(() => this.#throttle()) : undefined;
    this.#isLastRequest = !head.keepAlive;
    this.#request = new HttpRequest(head, this.#body, this);
    this.#response = new HttpResponse(this.#request, head, this);
    // A large body may take hours, so only its stalls are limited, by its reader.
    this.#enter("serving", Number.POSITIVE_INFINITY);
    this.#host.onRequest(this.socket, this.#request, this.#response);
  }

  onBody(bytes: Uint8Array): number {
    this.#body?.add(bytes);
    if (this.#phase === "idle") this.#leftMs = this.limits.idleTimeoutMs;
    return bytes.length;
  }

  onEnd(): void {
    this.#body?.end();
    this.#body = undefined;
    this.#parser = undefined;
  }

  #parse(): void {
    const input = this.#input;
    try {
      while (input.length > 0 && (this.#parser !== undefined || this.#phase === "idle" || this.#phase === "head")) {
        const bytes = input[0] as Uint8Array;
        const used = this.#parser?.feed(bytes) ?? this.#begin(bytes);
        if (used === bytes.length) input.shift();
        else input[0] = bytes.subarray(used);
      }
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      this.#refuse(error);
    }
    this.#throttle();
  }

  /** Starts the next request, or skips the empty lines that some clients send after a body. Returns the bytes used. */
  #begin(bytes: Uint8Array): number {
    let blank = 0;
    while (bytes[blank] === 0x0d || bytes[blank] === 0x0a) blank++;
    if (blank > 0) return blank;
    if (this.#phase === "idle") this.#enter("head", this.limits.headersTimeoutMs);
    this.#parser = new HttpRequestParser(this.limits.headerBytesMax, this);
    return this.#parser.feed(bytes);
  }

  #throttle(): void {
    const isBacklogged = this.#input.length >= waitingPiecesMax || this.#body?.isFull === true;
    this.#setPaused(isBacklogged && this.#phase !== "closing");
  }

  #setPaused(isPaused: boolean): void {
    if (isPaused === this.#isPaused) return;
    this.#isPaused = isPaused;
    if (isPaused) this.socket.pause();
    else this.socket.resume();
  }

  #enter(phase: Phase, timeoutMs: number): void {
    this.#phase = phase;
    this.#leftMs = timeoutMs;
    if (phase === "closing") this.#input.length = 0;
  }

  #refuse(refusal: Refusal): void {
    // An error cannot be sent in the middle of a response, or as a second response to a request.
    const isDue = this.#phase === "head" || this.#response?.headSent === false;
    if (isDue && this.socket.writable) this.socket.write(refusal.toResponse());
    // Aborting a response frees its buffers for other requests, so its queued writes must not be flushed.
    if (this.#response?.headSent === true) this.cut();
    this.#linger(refusalLingerMs);
    this.#abort();
  }

  /**
   * A client that has announced its last request may close its side and still wait for the response (RFC 9112, section
   * 9.6); if it has left instead, the first write shows that. Any other client has left, and its work is cancelled.
   */
  #onInputEnded(): void {
    if (this.#phase === "serving" && this.#isLastRequest && this.#body === undefined) return;
    this.#close();
  }

  /**
   * Lingering close (RFC 9112, section 9.6). Closing a socket with unread data resets the connection, and a client that
   * is still sending would lose the response.
   */
  #linger(timeoutMs: number): void {
    if (this.socket.readableEnded) return this.#close();
    this.#enter("closing", timeoutMs);
    this.#setPaused(false);
    if (!this.socket.destroyed) this.socket.end();
  }

  /** Closes both directions once the output is flushed, or a half-open client would keep the connection. */
  #close(): void {
    this.#enter("closing", lingerMs);
    if (!this.socket.destroyed) this.socket.destroySoon();
  }

  #abort(): void {
    const request = this.#request;
    const response = this.#response;
    if (request === undefined || response === undefined) return;
    this.#request = undefined;
    this.#response = undefined;
    const error = clientGone(this.remote);
    response.abort(error);
    request.abort(error);
    this.#gone ??= new AbortController();
    this.#gone.abort(error);
    this.#host.onResponseClosed();
  }
}
