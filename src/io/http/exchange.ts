/**
 * One HTTP request and response on one connection: writes the request, parses the response, enforces the idle timeout,
 * and reports whether the connection is reusable.
 */

import { formatAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../clock.ts";
import type { HttpClientConnection } from "./client-connection.ts";
import { HttpClientResponse } from "./client-response.ts";
import { HttpResponseParser, type ResponseHead } from "./response-parser.ts";

const writePieceBytes = 256 * 1024;

export type ExchangeRequest = {
  readonly method: string;
  readonly target: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array | AsyncIterable<Uint8Array> | undefined;
  readonly signal: AbortSignal | undefined;
  readonly idleTimeoutMs: number;
  readonly keepWaiting: (() => Promise<boolean>) | undefined;
};

export type ExchangeOptions = {
  readonly clock: Clock;
  readonly headerBytesMax: number;
  /** Called once, when the connection is released. */
  readonly onDone: (reusable: boolean) => void;
};

export class HttpExchange {
  readonly #connection: HttpClientConnection;
  readonly #request: ExchangeRequest;
  readonly #options: ExchangeOptions;
  readonly #parser: HttpResponseParser;
  readonly #head = Promise.withResolvers<HttpClientResponse>();
  #response: HttpClientResponse | undefined;
  /** Set while a streamed body waits for `100 Continue`. If the exchange ends first, the body is never read. */
  #onContinue: (() => void) | undefined;
  #keepAlive = false;
  #requestSent = false;
  #done = false;
  /** Body bytes currently being delivered, which the parser has not accounted for yet. */
  #givenBytes = 0;
  /** Parsed bytes that were not body bytes. */
  #framingBytes = 0;
  #timer: Timer | undefined;
  #lastProgressMs: number;
  /** Whether any bytes were received. If not, a failure may just be a stale pooled connection. */
  answered = false;

  constructor(connection: HttpClientConnection, request: ExchangeRequest, options: ExchangeOptions) {
    this.#connection = connection;
    this.#request = request;
    this.#options = options;
    this.#lastProgressMs = options.clock.monotonicMs();
    this.#parser = new HttpResponseParser(
      { method: request.method, headerBytesMax: options.headerBytesMax },
      {
        onHead: (head) => this.#onHead(head),
        onContinue: () => this.#onContinue?.(),
        onBody: (bytes) => this.#deliver(bytes),
        onEnd: () => this.#onEnd(),
      },
    );
  }

  /** Resolves when the response head arrives. */
  run(): Promise<HttpClientResponse> {
    const { signal } = this.#request;
    if (signal?.aborted) {
      this.#fail(signal.reason as Error);
      return this.#head.promise;
    }
    signal?.addEventListener("abort", this.#onAbort, { once: true });
    this.#connection.use({
      onBytes: (bytes) => this.#onBytes(bytes),
      paused: () => this.#response !== undefined && (this.#response.busy || !this.#mayFlow()),
      destination: () => (this.#done ? undefined : this.#response?.destination(this.#parser.bodyLeftBytes)),
      certainBytes: () => (this.#done ? 0 : this.#parser.bodyLeftBytes),
      onClose: (error) => this.#onClose(error),
    });
    this.#watch(this.#request.idleTimeoutMs);
    this.#send().catch((error: unknown) => this.#fail(error as Error));
    this.#connection.resume();
    return this.#head.promise;
  }

  abort(error: Error): void {
    this.#fail(error);
  }

  readonly #onAbort = (): void => this.#fail(this.#request.signal?.reason as Error);

  async #send(): Promise<void> {
    const { body } = this.#request;
    const lines = Object.entries(this.#request.headers).map(([name, value]) => `${name}: ${value}\r\n`);
    const head = `${this.#request.method} ${this.#request.target} HTTP/1.1\r\n${lines.join("")}\r\n`;
    const writeHead = this.#connection.write(Buffer.from(head, "latin1"));
    if (body instanceof Uint8Array) {
      const writes = [writeHead];
      // Write in pieces, so that a large body on a slow link counts as progress.
      for (let at = 0; at < body.length; at += writePieceBytes) {
        writes.push(this.#connection.write(body.subarray(at, at + writePieceBytes)));
        await Promise.all(writes.splice(0));
        if (this.#done) return;
        this.#progress();
      }
      await Promise.all(writes);
    } else {
      const expects = this.#request.headers["expect"] === "100-continue";
      await Promise.all([
        writeHead,
        expects ? new Promise<void>((resolve) => (this.#onContinue = resolve)) : undefined,
      ]);
      if (body !== undefined) await this.#sendStream(body);
    }
    this.#progress();
    this.#requestSent = true;
  }

  async #sendStream(body: AsyncIterable<Uint8Array>): Promise<void> {
    const lengthText = this.#request.headers["content-length"];
    let left = lengthText === undefined ? undefined : Number(lengthText);
    for await (const piece of body) {
      // The server may respond before it has read the whole request.
      if (this.#done) return;
      this.#progress();
      if (piece.length === 0) continue;
      if (left === undefined) {
        await Promise.all([
          this.#connection.write(`${piece.length.toString(16)}\r\n`),
          this.#connection.write(piece),
          this.#connection.write("\r\n"),
        ]);
        continue;
      }
      left -= piece.length;
      if (left < 0) throw new HeadpondError("invalid", `the body is longer than its length, ${lengthText} bytes`);
      await this.#connection.write(piece);
    }
    if (left === undefined) await this.#connection.write("0\r\n\r\n");
    else if (left > 0) throw new HeadpondError("invalid", `the body is shorter than its length, ${lengthText} bytes`);
  }

  #onBytes(bytes: Uint8Array): number {
    this.answered = true;
    this.#progress();
    try {
      const used = this.#parser.feed(bytes);
      this.#framingBytes += used;
      if (this.#response !== undefined) this.#response.framingBytes = this.#framingBytes;
      if (this.#parser.ended && used < bytes.length) this.#keepAlive = false;
      // The connection may have been released, and then handles any surplus bytes itself.
      return this.#done ? bytes.length : used;
    } catch (error) {
      this.#fail(error as Error);
      return bytes.length;
    }
  }

  #onHead(head: ResponseHead): void {
    this.#keepAlive = head.keepAlive;
    this.#response = new HttpClientResponse(head, {
      resume: () => {
        this.#progress();
        this.#connection.resume();
      },
      destroy: (error) => this.#fail(error),
      queuedBytes: () => this.#connection.queuedBytes,
    });
    this.#head.resolve(this.#response);
  }

  #onEnd(): void {
    const finish = (): void => this.#finish(this.#keepAlive && this.#requestSent);
    // Release only after the parser has returned, since surplus bytes may follow, and after the consumer has finished
    // with the last chunk, which the next response would overwrite.
    if (this.#response?.busy) this.#response.onIdle = finish;
    else queueMicrotask(finish);
    this.#response?.finish(undefined);
  }

  /** Whether arriving bytes have a reader, or come after the end of this response. */
  #mayFlow(): boolean {
    return this.#parser.ended || this.#response?.wanted === true;
  }

  #onClose(error: Error | undefined): void {
    try {
      if (error !== undefined) throw error;
      this.#parser.finish();
    } catch (cause) {
      this.#fail(new HeadpondError("unavailable", `${this.#what}: ${(cause as Error).message}`, { cause }));
    }
  }

  #fail(error: Error): void {
    if (this.#done) return;
    this.#finish(false);
    this.#head.reject(error);
    this.#response?.finish(error);
  }

  #finish(reusable: boolean): void {
    if (this.#done) return;
    this.#done = true;
    this.#timer?.clear();
    this.#request.signal?.removeEventListener("abort", this.#onAbort);
    if (!reusable) this.#reportLost();
    this.#connection.free();
    if (!reusable) this.#connection.destroy();
    this.#options.onDone(reusable);
  }

  #deliver(bytes: Uint8Array): number {
    this.#givenBytes = bytes.length;
    const taken = this.#response?.deliver(bytes) ?? 0;
    this.#givenBytes = 0;
    this.#framingBytes -= taken;
    // The reader aborted the body during this delivery.
    if (this.#done && taken < bytes.length) this.#response?.onLost?.(bytes.length - taken);
    return taken;
  }

  #reportLost(): void {
    const onLost = this.#response?.onLost;
    if (onLost === undefined) return;
    // The sizes of later chunks are unknown, so they count as far as they have arrived.
    const laterBytes = this.#parser.isInChunks ? this.#connection.arrivedBytes : 0;
    const leftBytes = this.#parser.bodyLeftBytes - this.#givenBytes + laterBytes;
    if (leftBytes <= 0) return;
    const bytes = this.#connection.lostBytes(leftBytes);
    if (bytes > 0) onLost(bytes);
  }

  #progress(): void {
    this.#lastProgressMs = this.#options.clock.monotonicMs();
  }

  get #what(): string {
    const { method, target } = this.#request;
    // Omit the query, which often contains a signature.
    return `${method} ${formatAddress(this.#connection.origin)}${target.replace(/\?.*$/s, "")}`;
  }

  /** The timer is re-armed only when it fires, because progress occurs thousands of times per second. */
  #watch(waitMs: number): void {
    this.#timer = this.#options.clock.timer(waitMs, () => {
      // While the reader is paused, the peer is not the one that stalls.
      if (this.#response !== undefined && !this.#response.wanted) this.#progress();
      const idleMs = this.#options.clock.monotonicMs() - this.#lastProgressMs;
      const leftMs = this.#request.idleTimeoutMs - idleMs;
      if (leftMs > 0) {
        this.#watch(leftMs);
        return;
      }
      void this.#onSilence(idleMs);
    });
  }

  async #onSilence(idleMs: number): Promise<void> {
    const keepWaiting = await this.#request.keepWaiting?.().catch(() => false);
    if (this.#done) return;
    if (keepWaiting === true) this.#watch(this.#request.idleTimeoutMs);
    else this.#fail(new HeadpondError("timeout", `${this.#what}: nothing came for ${Math.round(idleMs)} ms`));
  }
}
