/** What the SDK needs of a worker's data port (rpc/worker-service.ts): `worker-data-port.ts` is the real one. */

import { HeadpondError } from "../base/errors.ts";
import type { ContentDigest, FileDescriptor } from "../base/file.ts";
import type { FileVersionId, MountId } from "../base/ids.ts";

export type DataRange = {
  /** `host:port` of the data port. */
  readonly address: string;
  readonly file: FileDescriptor;
  readonly position: number;
  readonly length: number;
  /** Of the master that opened the file, where access is on. */
  readonly ticket?: string | undefined;
  readonly signal?: AbortSignal | undefined;
};

export type ObjectPut = {
  readonly address: string;
  readonly mountId: MountId;
  readonly key: string;
  /** What the object will be: the worker keeps its bytes. */
  readonly file: FileVersionId;
  readonly ifAbsent: boolean;
  readonly ticket?: string | undefined;
  readonly body: AsyncIterable<Uint8Array>;
  readonly sizeBytes?: number | undefined;
  readonly signal?: AbortSignal | undefined;
};

/** The object as its under store has it now. */
export type WrittenObject = {
  readonly sizeBytes: number;
  readonly etag: string;
  readonly modifiedMs: number;
  readonly digest?: ContentDigest;
};

export type FileRange = { readonly descriptor: number; readonly position: number; readonly lengthBytes: number };

/** Where bytes go, in order, at the pace of whoever takes them: a response. */
export type ByteSink = {
  /** Resolves when the bytes are gone and their memory may be used again; called before earlier promises resolved. */
  write(bytes: Uint8Array): Promise<void>;
  /**
   * Takes a range of a file of this machine by its descriptor, after all writes have resolved; resolves with how many bytes are gone.
   * Absent: bytes only.
   */
  readonly sendFile?: (range: FileRange, onSent: (bytes: number) => void) => Promise<number>;
  /** As `write`, by a thread, for bytes in a shared buffer (`io/system/shared-buffers.ts`); nothing else is on its way meanwhile. */
  readonly sendShared?: (bytes: Uint8Array) => Promise<void>;
};

export interface DataPort {
  /**
   * Verified bytes in order; of a whole file whose store gave a digest, the last block only after the digest matched. A chunk is only valid until the next one is asked for. Ends early without an error never;
   * rejects with `unavailable` when the worker cannot be reached or cuts, `not-found` when it does not know the version,
   * `compacted` when the content is no longer to be had, `overloaded` with `retryAfterMs` when it is busy.
   */
  stream(range: DataRange): AsyncIterable<Uint8Array>;
  /** As `stream`, into `sink`; rejects also with what the sink does. A worker of this process may give it whole files. */
  send(range: DataRange, sink: ByteSink): Promise<void>;
  /** At most `smallReadBytesMax` bytes, over framed RPC. The bytes belong to the caller. */
  read(range: DataRange): Promise<Uint8Array>;
  /** Writes one object through to its under store. Takes nothing of `body` before the worker has been reached. */
  put(object: ObjectPut): Promise<WrittenObject>;
  close(): Promise<void>;
}

/** A worker says of content that it can have no more that its version does not match, and that it is gone. */
export function asGone(error: HeadpondError): HeadpondError {
  if (error.code !== "version-mismatch" || error.details?.["gone"] !== true) return error;
  return new HeadpondError("compacted", error.message, { cause: error });
}
