/** Types and steps that staged writes (writer.ts) and direct writes (direct-write.ts) share. */

import type { WorkerAddress } from "../base/cluster.ts";
import { type ContentMetadata, entityTagRecord } from "../base/content-metadata.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { FileVersionId, WorkerId } from "../base/ids.ts";
import type { Clock } from "../io/clock.ts";
import type { BodyFile } from "../io/disk/body-file.ts";
import type { Logger } from "../io/logger.ts";
import type { InodeRef } from "../rpc/master/namespace-changes.ts";
import type { DataPort, LocalUpload } from "./data-port.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";
import type { Session } from "./session.ts";
import type { WorkerHealth } from "./worker-health.ts";

/**
 * The whole content, or a stream of chunks such as a Node.js `Readable`. A function opens the stream from its start,
 * which lets the write go to another worker if one fails.
 */
export type WriteBody = Uint8Array | AsyncIterable<Uint8Array> | (() => AsyncIterable<Uint8Array>);

/** Options of `write`. */
export type WriteOptions = CallOptions & {
  /** Cluster-wide idempotency key. A repeated write of the same content with it is applied once. */
  readonly requestId?: string;
  /** Expected size of a streamed body. The write fails if the body has a different size. */
  readonly sizeBytes?: number;
  /** Fail with `already-exists` if the file exists when the write commits. */
  readonly exclusive?: boolean;
  /**
   * Fail with `version-mismatch` unless, when the write commits, the file has this `etag` (see `stat`) or was written
   * with this `entityTag`. `*` matches any file.
   */
  readonly ifEtag?: string;
  /** Keep the content in the cache of the worker that uploads it to an under store. Default true. */
  readonly cache?: boolean;
  /** Create missing parent directories. Default true. */
  readonly recursive?: boolean;
  /** An ancestor directory that the write never creates. Fail with `not-found` if it is missing when the write commits. */
  readonly within?: string;
  /**
   * Records that are committed together with the content, and apply until it is replaced (`metadataOf`). A function is
   * called after the body has ended.
   */
  readonly metadata?: ContentMetadata | (() => ContentMetadata);
  /**
   * For a gateway: the team of its caller.
   * @internal
   */
  readonly team?: string | undefined;
  /** A second etag for `ifEtag` to match, such as the content's MD5 (`entityTagOf`). Committed like `metadata`. */
  readonly entityTag?: string | (() => string);
  /**
   * The file that has the body. Without `sizeBytes` it is still growing, and the write fails with `unsupported` where it
   * cannot be staged.
   * @internal
   */
  readonly bodyFile?: BodyFile;
  /** @internal */
  readonly localFile?: LocalUpload | undefined;
  /**
   * Awaited before anything becomes visible: after the body has been staged, or before it is sent where it cannot be. If
   * it rejects, nothing is written.
   * @internal
   */
  readonly beforeCommit?: () => Promise<void>;
};

/** The file as the write committed it. `etag` is the under store's. */
export type WrittenFile = InodeRef & { readonly sizeBytes: number; readonly etag: string };

export type WriterParts = {
  readonly masters: MasterCalls;
  readonly session: Session;
  readonly dataPort: DataPort;
  readonly health: Pick<WorkerHealth, "failed">;
  /** Live workers in the order in which to try them. `preferred` come before other remote ones. */
  readonly workers: (
    id: FileVersionId,
    preferred: readonly WorkerId[],
    signal: AbortSignal | undefined,
  ) => Promise<readonly WorkerAddress[]>;
  readonly clock: Clock;
  readonly logger: Logger;
};

/** For cleanup after a failure. If it does not succeed, the leader cleans up later. */
export const cleanupCall = { timeoutMs: 3000, retryUnknown: true } as const;

const withheldBytesMax = 64 * 1024;

/** A body that checks its announced size and knows whether it can be sent again. */
export class WriteSource {
  readonly sizeBytes: number | undefined;
  readonly #path: string;
  #body: WriteBody;
  #readCount = 0;

  constructor(path: string, body: WriteBody, sizeBytes: number | undefined) {
    this.#path = path;
    this.#body = body;
    this.sizeBytes = body instanceof Uint8Array ? body.length : sizeBytes;
  }

  get isRepeatable(): boolean {
    return this.#readCount === 0 || this.#body instanceof Uint8Array || typeof this.#body === "function";
  }

  /**
   * For one upload that may read `file` instead of `chunks`.
   * @internal
   */
  counting(file: LocalUpload): LocalUpload {
    const onProgress = (position: number): void => {
      if (position === 0) this.#readCount++;
      file.onProgress(position);
    };
    return { ...file, onProgress };
  }

  /** Call before the first upload. An upload of zero bytes is complete without its body, which may still fail. */
  async prepare(): Promise<void> {
    if (this.sizeBytes !== 0) return;
    for await (const _ of this.chunks());
    this.#body = new Uint8Array();
  }

  /**
   * A worker takes the last announced byte for the end, so the last bytes are withheld until the body has ended without an
   * error and `beforeEnd` has resolved.
   */
  async *chunks(beforeEnd?: () => Promise<void>): AsyncGenerator<Uint8Array, void, undefined> {
    const { sizeBytes } = this;
    this.#readCount++;
    let count = 0;
    let last: Uint8Array | undefined;
    const body = typeof this.#body === "function" ? this.#body() : this.#body;
    for await (const chunk of body instanceof Uint8Array ? [body] : body) {
      count += chunk.length;
      if (sizeBytes !== undefined && count > sizeBytes) throw this.#wrongSize(`at least ${count}`);
      if (chunk.length === 0) continue;
      if (count !== sizeBytes) yield chunk;
      else if (chunk === this.#body) last = chunk;
      else {
        // A stream may reuse its buffer when it is asked for the next chunk.
        last = new Uint8Array(chunk.subarray(-withheldBytesMax));
        if (chunk.length > last.length) yield chunk.subarray(0, -last.length);
      }
    }
    if (sizeBytes !== undefined && count < sizeBytes) throw this.#wrongSize(String(count));
    await beforeEnd?.();
    if (last !== undefined) yield last;
  }

  #wrongSize(found: string): HeadpondError {
    return new HeadpondError("invalid", `${this.#path}: the body has ${found} bytes, not ${this.sizeBytes}`);
  }
}

/** The errors of the workers that one write has tried. */
export class WorkerFailures {
  readonly #path: string;
  readonly #health: WriterParts["health"];
  readonly #errors: HeadpondError[] = [];

  constructor(path: string, health: WriterParts["health"]) {
    this.#path = path;
    this.#health = health;
  }

  /** Throws unless another worker may be tried. */
  note(worker: WorkerId, error: HeadpondError, source: WriteSource): void {
    const isOfWorker = ["unavailable", "overloaded", "no-space"].includes(error.code);
    if (!isOfWorker || error.details?.["isEverywhere"] === true || error.outcome === "unknown") throw error;
    this.#errors.push(error);
    if (!source.isRepeatable) throw this.final();
    // A full worker still serves reads, and takes smaller files.
    if (error.code !== "no-space") this.#health.failed(worker);
  }

  /** The error to report when no worker is left. */
  final(): HeadpondError {
    const error = this.#errors.find((each) => isHeadpondError(each, "no-space")) ?? this.#errors.at(-1);
    if (error === undefined)
      return new HeadpondError("unavailable", `no live worker can write ${this.#path}: start one`);
    if (error.code !== "no-space") return error;
    const remedy = "delete or unpin files, or add capacity";
    return new HeadpondError("no-space", `${error.message}; ${remedy}`, { cause: error });
  }
}

/** For an upload that only this client could have made visible, so that no error leaves the outcome open. */
export function asUnwritten(path: string, error: HeadpondError): HeadpondError {
  if (error.outcome !== "unknown") return error;
  const code = error.code === "cancelled" ? "cancelled" : "unavailable";
  return new HeadpondError(code, `${path} was not written: ${error.message}`, { cause: error });
}

/** The records to store with the content. Call after the body has ended. */
export function metadataToCommit({ metadata = {}, entityTag }: WriteOptions): ContentMetadata {
  const records = Object.entries(typeof metadata === "function" ? metadata() : metadata);
  const value = typeof entityTag === "function" ? entityTag() : entityTag;
  if (value !== undefined) records.push([entityTagRecord, { value }]);
  return Object.fromEntries(records.filter(([, record]) => Object.keys(record).length > 0));
}

export function callOptions({ signal, timeoutMs }: CallOptions): CallOptions {
  return { ...(signal === undefined ? {} : { signal }), ...(timeoutMs === undefined ? {} : { timeoutMs }) };
}
