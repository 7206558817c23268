/**
 * An HTTP response whose head has arrived. The body is read once, by `consume`, `readInto` or `bytes`; until then
 * backpressure holds the peer. Call `destroy` on an unwanted body, or its connection stays occupied.
 */

import { assert } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { ResponseHead } from "./response-parser.ts";

/** The response's view of its exchange. */
export type BodySource = {
  /** The reader wants bytes now. */
  readonly resume: () => void;
  readonly destroy: (error: Error) => void;
  readonly queuedBytes?: () => number;
};

export type ConsumeOptions = {
  /**
   * Destination for the start of the body, filled directly from the socket where possible. Chunks are slices of it
   * until it is full. Never written after `consume` has settled or was aborted.
   */
  readonly into?: Uint8Array;
  /** Stop after this many bytes, and leave the rest for the next reader. */
  readonly lengthMax?: number;
};

type Reader = {
  /** Returns the number of bytes taken. A reader that wants no more for now has cleared `#reader`. */
  readonly take: (bytes: Uint8Array) => number;
  readonly end: () => void;
  readonly fail: (error: Error) => void;
  /** The destination for the next bytes. */
  readonly destination?: () => Uint8Array | undefined;
};

/** Read size into a destination: small enough to still be in the CPU cache when the reader hashes it. */
const readAtOnceBytes = 1024 * 1024;
const emptyBuffer = new Uint8Array(0);

export class HttpClientResponse {
  readonly status: number;
  readonly headers: Readonly<Record<string, string>>;
  readonly #source: BodySource;
  #reader: Reader | undefined;
  /** Undefined until the body has ended. */
  #outcome: { readonly error: Error | undefined } | undefined;
  /** A consumer is still using the last chunk, whose memory belongs to the connection. */
  #busy = false;
  /** Set by the exchange. Called when the consumer has finished with a chunk. */
  onIdle: () => void = () => {};
  /** Reports bytes that were received or in flight but not delivered, because the body was aborted. */
  onLost: ((bytes: number) => void) | undefined;
  /** Bytes of the head, the chunk sizes and the trailers. Final once the body has ended. */
  framingBytes = 0;

  constructor(head: Pick<ResponseHead, "status" | "headers">, source: BodySource) {
    this.status = head.status;
    this.headers = head.headers;
    this.#source = source;
  }

  /** Bytes that have arrived and wait to be read; 0 if unknown. It costs a system call. */
  get queuedBytes(): number {
    return this.#source.queuedBytes?.() ?? 0;
  }

  /** `Content-Length`, if it was given. */
  get lengthBytes(): number | undefined {
    const text = this.headers["content-length"];
    return text === undefined ? undefined : Number(text);
  }

  /**
   * Delivers the body in chunks. A chunk is valid until `onChunk` returns or its promise resolves; the next one waits
   * for that. Resolves at the end of the body or at `lengthMax`. Rejects if the body is truncated (`unavailable`),
   * stalls (`timeout`) or is malformed (`corrupt`), or if `onChunk` throws.
   */
  consume(
    onChunk: (bytes: Uint8Array) => void | Promise<void>,
    { into = emptyBuffer, lengthMax = Number.POSITIVE_INFINITY }: ConsumeOptions = {},
  ): Promise<void> {
    return new Promise((resolve, reject) => {
      let placedBytes = 0;
      let leftBytes = lengthMax;
      const place = (bytes: Uint8Array): Uint8Array => {
        if (placedBytes === into.length) return bytes;
        const count = Math.min(bytes.length, into.length - placedBytes);
        const placed = into.subarray(placedBytes, placedBytes + count);
        const isThere = placed.buffer === bytes.buffer && placed.byteOffset === bytes.byteOffset;
        if (!isThere) placed.set(count === bytes.length ? bytes : bytes.subarray(0, count));
        placedBytes += count;
        return placed;
      };
      const stop = (thrown: unknown): void => {
        const error = thrown instanceof Error ? thrown : new Error(String(thrown));
        this.#reader = undefined;
        this.#source.destroy(error);
        reject(error);
      };
      const reader: Reader = {
        take: (given) => {
          const bytes = place(given.length > leftBytes ? given.subarray(0, leftBytes) : given);
          leftBytes -= bytes.length;
          const goOn = leftBytes > 0 ? (): void => this.#read(reader) : resolve;
          if (leftBytes === 0) this.#reader = undefined;
          try {
            const pending = onChunk(bytes);
            if (pending !== undefined) {
              this.#reader = undefined;
              this.#busy = true;
              pending.then(() => {
                this.#busy = false;
                this.onIdle();
                goOn();
              }, stop);
            } else if (leftBytes === 0) resolve();
          } catch (error) {
            stop(error);
          }
          return bytes.length;
        },
        end: resolve,
        fail: reject,
        destination: () => (placedBytes === into.length ? undefined : into.subarray(placedBytes)),
      };
      this.#read(reader);
    });
  }

  /**
   * Fills `target`, directly from the socket where possible, and leaves the rest for the next reader. Returns the byte
   * count, which is short only at the end of the body. `onBytes` sees each chunk in `target`; if it throws, the
   * response is aborted.
   */
  readInto(target: Uint8Array, onBytes: (bytes: Uint8Array) => void = () => {}): Promise<number> {
    return new Promise((resolve, reject) => {
      let filled = 0;
      if (target.length === 0) {
        resolve(0);
        return;
      }
      this.#read({
        take: (bytes) => {
          const count = Math.min(bytes.length, target.length - filled);
          const placed = target.subarray(filled, filled + count);
          const isThere = placed.buffer === bytes.buffer && placed.byteOffset === bytes.byteOffset;
          if (!isThere) placed.set(count === bytes.length ? bytes : bytes.subarray(0, count));
          filled += count;
          if (filled === target.length) this.#reader = undefined;
          try {
            onBytes(placed);
          } catch (error) {
            this.#reader = undefined;
            this.#source.destroy(error as Error);
            reject(error as Error);
            return count;
          }
          if (filled === target.length) resolve(filled);
          return count;
        },
        end: () => resolve(filled),
        fail: reject,
        destination: () => target.subarray(filled),
      });
    });
  }

  /** Reads the next available bytes into `target`. Returns their count, or 0 at the end of the body. */
  readSome(target: Uint8Array): Promise<number> {
    return new Promise((resolve, reject) => {
      this.#read({
        take: (bytes) => {
          const count = Math.min(bytes.length, target.length);
          target.set(count === bytes.length ? bytes : bytes.subarray(0, count));
          this.#reader = undefined;
          resolve(count);
          return count;
        },
        end: () => resolve(0),
        fail: reject,
      });
    });
  }

  /** The whole body. Throws `invalid` beyond `bytesMax`. `onBytes` counts received bytes even if the read fails. */
  async bytes(bytesMax: number, onBytes?: (bytes: number) => void): Promise<Buffer> {
    const chunks: Buffer[] = [];
    let count = 0;
    await this.consume((bytes) => {
      count += bytes.length;
      onBytes?.(bytes.length);
      if (count > bytesMax)
        throw new HeadpondError("invalid", `the body of the response is larger than ${bytesMax} bytes`);
      chunks.push(Buffer.from(bytes));
    });
    return Buffer.concat(chunks, count);
  }

  async text(bytesMax: number): Promise<string> {
    return (await this.bytes(bytesMax)).toString("utf8");
  }

  /** Aborts the body and closes its connection. A no-op after the end. */
  destroy(): void {
    if (this.#outcome !== undefined) return;
    this.#source.destroy(new HeadpondError("cancelled", "the response was aborted"));
  }

  /** For the exchange: delivers a chunk of the body. */
  deliver(bytes: Uint8Array): number {
    let at = 0;
    while (at < bytes.length && this.#reader !== undefined) {
      at += this.#reader.take(at === 0 ? bytes : bytes.subarray(at));
    }
    return at;
  }

  /** For the exchange: the buffer for the next socket read, limited to `bodyLeftBytes`. */
  destination(bodyLeftBytes: number): Uint8Array | undefined {
    const destination = bodyLeftBytes === 0 ? undefined : this.#reader?.destination?.();
    return destination?.subarray(0, Math.min(bodyLeftBytes, readAtOnceBytes));
  }

  /** Whether the whole body has been consumed. */
  get ended(): boolean {
    return this.#outcome !== undefined && this.#outcome.error === undefined;
  }

  get busy(): boolean {
    return this.#busy;
  }

  /** Whether a reader is waiting for more of the body. */
  get wanted(): boolean {
    return this.#reader !== undefined;
  }

  /** For the exchange: ends the body, with or without an error. */
  finish(error: Error | undefined): void {
    if (this.#outcome !== undefined) return;
    this.#outcome = { error };
    const reader = this.#reader;
    this.#reader = undefined;
    if (error === undefined) reader?.end();
    else reader?.fail(error);
  }

  #read(reader: Reader): void {
    assert(this.#reader === undefined, "a body has one reader at a time");
    if (this.#outcome !== undefined) {
      if (this.#outcome.error === undefined) reader.end();
      else reader.fail(this.#outcome.error);
      return;
    }
    this.#reader = reader;
    this.#source.resume();
  }
}
