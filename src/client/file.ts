/** An open file: one immutable version, unaffected if its path is later replaced, renamed or removed. */

import { HeadpondError } from "../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../base/file.ts";
import type { ByteSink } from "./data-port.ts";
import type { ByteRange, FileSource } from "./file-source.ts";
import { ReadAhead } from "./read-ahead.ts";

/** A byte range. */
export type ReadRequest = {
  readonly position: number;
  /** Number of bytes. The result is shorter only at the end of the file. */
  readonly length: number;
  readonly signal?: AbortSignal;
};

/** A byte range; by default the whole file. */
export type StreamRequest = {
  /** Offset in bytes. Default 0. */
  readonly position?: number;
  /** Number of bytes. Default: to the end of the file. */
  readonly length?: number;
  readonly signal?: AbortSignal;
  /** How long to retry without receiving a byte while workers fail or are busy, in milliseconds. Default 20,000. */
  readonly patienceMs?: number;
  /**
   * For long downloads: once this client has received any data, errors that may pass, also those of the under store,
   * end the read only after this many milliseconds without progress. Default: `patienceMs` alone decides.
   */
  readonly stallTimeoutMs?: number;
  /**
   * Applies `stallTimeoutMs` only once this read has itself delivered data.
   * @internal
   */
  readonly failsEarly?: boolean;
  /**
   * On whose behalf the bytes are read (`base/reader-id.ts`). Default: this handle.
   * @internal
   */
  readonly reader?: string;
  /**
   * Called when a worker reports that the version is gone, some time before the read may fail with `compacted`.
   * @internal
   */
  readonly onGone?: () => void;
};

/**
 * One version of a file, open for reading. Reads throw `compacted` if that version is no longer available (open the
 * path again), and `invalid` for a negative or fractional range or after `close`.
 *
 * @example
 * await using file = await client.open("/models/acme/tiny/model.safetensors");
 * const header = await file.read({ position: 0, length: 8 });
 */
export class HeadpondFile implements AsyncDisposable {
  readonly descriptor: FileDescriptor;
  /**
   * The file's attributes when it was opened, for `metadataOf` and `entityTagOf`. Undefined after `openVersion`.
   */
  readonly metadata: Pick<FileStatus, "attributes" | "contentVersion"> | undefined;
  readonly #source: FileSource;
  #readAhead: ReadAhead | undefined;
  #closed = false;

  /** @internal */
  constructor(source: FileSource, metadata?: HeadpondFile["metadata"]) {
    this.metadata = metadata;
    this.descriptor = source.file;
    this.#source = source;
  }

  get sizeBytes(): number {
    return this.descriptor.sizeBytes;
  }

  /** Reads a range, truncated at the end of the file. The caller owns the returned buffer. */
  async read(request: ReadRequest): Promise<Uint8Array> {
    const { position, length } = this.#clip(request.position, request.length);
    if (length === 0) return new Uint8Array(0);
    this.#readAhead ??= new ReadAhead(this.#source);
    return this.#readAhead.read(position, length, request.signal);
  }

  /** Yields a range in order. The caller owns the chunks. */
  async *stream(request: StreamRequest = {}): AsyncGenerator<Uint8Array, void, undefined> {
    for await (const chunk of this.borrowedStream(request)) yield new Uint8Array(chunk);
  }

  /** Like `stream`, but without copying: a chunk is valid only until the next one is requested. */
  borrowedStream(request: StreamRequest = {}): AsyncGenerator<Uint8Array, void, undefined> {
    return this.#source.stream(this.#range(request));
  }

  /** Writes a range to `sink` in order, with backpressure. Rethrows the sink's errors. */
  async sendTo(sink: ByteSink, request: StreamRequest = {}): Promise<void> {
    await this.#source.send(this.#range(request), sink);
  }

  /** Stops prefetching. Running streams continue until their loops exit. */
  async close(): Promise<void> {
    this.#closed = true;
    this.#readAhead?.close();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  #range(request: StreamRequest): ByteRange {
    const { position, length } = this.#clip(request.position ?? 0, request.length ?? Number.MAX_SAFE_INTEGER);
    return {
      position,
      length,
      signal: request.signal,
      patienceMs: request.patienceMs,
      stallTimeoutMs: request.stallTimeoutMs,
      failsEarly: request.failsEarly,
      reader: request.reader,
      onGone: request.onGone,
    };
  }

  #clip(position: number, length: number): { position: number; length: number } {
    const { path, sizeBytes } = this.descriptor;
    if (this.#closed) throw new HeadpondError("invalid", `${path} is closed: open it again`);
    for (const value of [position, length]) {
      if (Number.isSafeInteger(value) && value >= 0) continue;
      throw new HeadpondError(
        "invalid",
        `${path}: cannot read ${length} bytes at ${position}: position and length must be non-negative integers`,
      );
    }
    const start = Math.min(position, sizeBytes);
    return { position: start, length: Math.min(length, sizeBytes - start) };
  }
}
