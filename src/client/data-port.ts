/** The SDK's interface to a worker's data port (rpc/worker-service.ts), implemented by `worker-data-port.ts`. */

import { HeadpondError } from "../base/errors.ts";
import type { ContentDigest, FileDescriptor } from "../base/file.ts";
import type { FileVersionId, MountId } from "../base/ids.ts";
import type { BodyFile } from "../io/disk/body-file.ts";
import type { FileUpload } from "../io/http/file-upload.ts";
import type { Method } from "../rpc/method.ts";
import type { DigestCheck } from "../rpc/worker-service.ts";
import type { CallOptions } from "./master-calls.ts";

export type DataRange = {
  /** `host:port` of the data port. */
  readonly address: string;
  readonly file: FileDescriptor;
  readonly position: number;
  readonly length: number;
  /** Issued by the master that opened the file, if access control is on. */
  readonly ticket?: string | undefined;
  readonly signal?: AbortSignal | undefined;
  /** For `stream` and `send`, if the range is or continues a whole read of a file with a digest. */
  readonly check?: DigestCheck | undefined;
  /** For a file with a digest: see `base/reader-id.ts`. */
  readonly reader?: string | undefined;
};

/**
 * The local file that a body is read from. An I/O thread may send it, and the body then stays unread.
 * @internal
 */
export type LocalUpload = Omit<FileUpload, "thread">;

export type ObjectPut = {
  readonly address: string;
  readonly mountId: MountId;
  readonly key: string;
  /** The file version that the object will become. The worker caches the bytes under it. */
  readonly file: FileVersionId;
  readonly ifAbsent: boolean;
  /** False: the worker does not cache an object of an under store. */
  readonly cache?: boolean | undefined;
  /** Stages the object under this handle, instead of writing it to its key. */
  readonly handle?: string | undefined;
  readonly ticket?: string | undefined;
  readonly body: AsyncIterable<Uint8Array>;
  readonly sizeBytes?: number | undefined;
  /** @internal */
  readonly bodyFile?: BodyFile | undefined;
  /** @internal */
  readonly localFile?: LocalUpload | undefined;
  readonly signal?: AbortSignal | undefined;
};

/** The object's metadata in the under store after the write. */
export type WrittenObject = {
  readonly sizeBytes: number;
  readonly etag: string;
  readonly modifiedMs: number;
  readonly digest?: ContentDigest;
  /** The receipt of a staged object, for the commit. Its `etag` is not known before that. */
  readonly receipt?: string;
  /** The CRC-32 of the bytes that the worker received and took `digest` of. */
  readonly crc32?: number;
};

export type FileRange = { readonly descriptor: number; readonly position: number; readonly lengthBytes: number };

/** An ordered destination for bytes that applies backpressure, such as an HTTP response. */
export type ByteSink = {
  /** Resolves when the buffer may be reused. May be called before earlier writes have resolved. */
  write(bytes: Uint8Array): Promise<void>;
  /**
   * Sends a range of a local file by descriptor and resolves with the number of bytes sent. Called only after all
   * writes have resolved. If absent, all data goes through `write`.
   */
  readonly sendFile?: (range: FileRange, onSent: (bytes: number) => void) => Promise<number>;
  /** Like `write`, but sends a shared buffer from another thread. No other write is in flight meanwhile. */
  readonly sendShared?: (bytes: Uint8Array) => Promise<void>;
};

export interface DataPort {
  /**
   * Yields verified bytes in order, and never ends early without an error. A chunk is valid only until the next one is
   * requested. For a whole file with a store digest, the last block follows only after the digest matched.
   *
   * Throws `unavailable` (worker unreachable or connection lost), `not-found` (unknown version), `compacted` (content
   * no longer available) or `overloaded` with `retryAfterMs`.
   */
  stream(range: DataRange): AsyncIterable<Uint8Array>;
  /** Like `stream`, but writes to `sink` and rethrows its errors. An in-process worker may use `sendFile`. */
  send(range: DataRange, sink: ByteSink): Promise<void>;
  /** Reads at most `smallReadBytesMax` bytes over framed RPC. The caller owns the buffer. */
  read(range: DataRange): Promise<Uint8Array>;
  /** Writes one object through to its under store. Does not consume `body` until the worker is connected. */
  put(object: ObjectPut): Promise<WrittenObject>;
  /** Calls a method of the worker service once. */
  call<Request, Reply>(
    address: string,
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options: CallOptions,
  ): Promise<Reply>;
  close(): Promise<void>;
}

/** Converts a worker's `version-mismatch` with `details.gone` (content no longer available) to `compacted`. */
export function asGone(error: HeadpondError): HeadpondError {
  if (error.code !== "version-mismatch" || error.details?.["gone"] !== true) return error;
  return new HeadpondError("compacted", error.message, { cause: error });
}
