/**
 * Writes objects through to the under store, with S3's conditions `If-None-Match: *` and `If-Match`. Of concurrent
 * conditional writes exactly one wins; of unconditional ones the last wins.
 */

import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { WrittenFile } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { objectEtag } from "./object-facts.ts";
import { keepNotes, type ObjectNotes } from "./object-notes.ts";
import { S3Error } from "./s3-error.ts";

export type ObjectToWrite = {
  readonly path: Path;
  /** Nothing is written if it fails, even at its very end. */
  readonly body: AsyncIterable<Uint8Array>;
  readonly sizeBytes?: number | undefined;
  /** Request headers; only `if-match` and `if-none-match` are used. */
  readonly headers: Readonly<Record<string, string | undefined>>;
  readonly notes: ObjectNotes;
  readonly signal?: AbortSignal;
};

/** Bodies up to this size are buffered, so that the write can be retried on another worker. */
const bufferedBytesMax = 1024 * 1024;
/** Attempts of a write that a later one superseded. Both must succeed, in either order. */
const attemptsMax = 5;
/** How long each attempt waits for the other write. */
const supersededWaitMs = 500;
const pollMs = 25;

export class ObjectWriter {
  readonly #client: GatewayClient;
  readonly #clock: Clock;

  constructor(parts: { readonly client: GatewayClient; readonly clock: Clock }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
  }

  /** Throws `PreconditionFailed`, `ConditionalRequestConflict`, `NoSuchKey`, or the errors of the body or `write`. */
  async write(object: ObjectToWrite): Promise<WrittenFile> {
    const { path, headers, notes } = object;
    const ifNoneMatch = headers["if-none-match"]?.trim();
    if (ifNoneMatch !== undefined && ifNoneMatch !== "*") {
      throw new S3Error(
        "NotImplemented",
        "Writes support only If-None-Match: *, which creates the object unless it exists.",
      );
    }
    const ifMatch = headers["if-match"]?.trim();
    const written = await (ifMatch === undefined
      ? this.#put(object, { exclusive: ifNoneMatch !== undefined })
      : this.#replace(object, ifMatch));
    const isNoted = Object.values(notes).some((note) => Object.keys(note).length > 0);
    if (isNoted) await keepNotes(this.#client, path, written, notes);
    return written;
  }

  async #put(
    { path, body, sizeBytes, signal }: ObjectToWrite,
    condition: { readonly exclusive?: boolean; readonly ifEtag?: string },
  ): Promise<WrittenFile> {
    const size = sizeBytes === undefined ? {} : { sizeBytes };
    const bytes =
      sizeBytes !== undefined && sizeBytes <= bufferedBytesMax ? await collect(body) : withholdLastChunk(body);
    const options = { ...condition, ...size, ...(signal === undefined ? {} : { signal }) };
    const isUnconditional = condition.exclusive !== true && condition.ifEtag === undefined;
    try {
      for (let attempt = 1; ; attempt++) {
        try {
          return await this.#client.write(path, bytes, options);
        } catch (error) {
          if (!isUnconditional || !isHeadpondError(error, "version-mismatch")) throw error;
          const replaced = await this.#replaced(path, error);
          if (replaced !== undefined) return replaced;
          if (!(bytes instanceof Uint8Array) || attempt === attemptsMax) throw error;
        }
      }
    } catch (error) {
      if (isHeadpondError(error, "is-a-directory", "not-a-directory")) throw nameConflict(error);
      if (condition.exclusive === true && isHeadpondError(error, "already-exists")) throw preconditionFailed(error);
      if (!isHeadpondError(error, "version-mismatch")) throw error;
      if (condition.ifEtag !== undefined) {
        throw toHeadpondError(error).details?.["isBeingReplaced"] === true
          ? conflict(error)
          : preconditionFailed(error);
      }
      // The other write is ahead. A retry is ordered after it.
      throw new S3Error("SlowDown", "A concurrent write of this key superseded this one: try again.", {
        cause: error,
      });
    }
  }

  /**
   * Reports a superseded write as stored and then overwritten. Returns undefined while the other write may still fail
   * and leave no object.
   */
  async #replaced(path: Path, error: unknown): Promise<WrittenFile | undefined> {
    const etag = toHeadpondError(error).details?.["writtenEtag"];
    if (typeof etag !== "string") return undefined;
    for (let waitedMs = 0; waitedMs < supersededWaitMs; waitedMs += pollMs) {
      const now = await this.#client.stat(path).catch(() => undefined);
      // Version 0 matches no content of the file, so no metadata is stored for it.
      if (now?.kind === "file" && now.complete) {
        return { inodeId: now.inodeId, version: 0, contentVersion: 0, sizeBytes: 0, etag };
      }
      await this.#clock.sleep(pollMs);
    }
    return undefined;
  }

  async #replace(object: ObjectToWrite, ifMatch: string): Promise<WrittenFile> {
    const { etag, kind } = await this.#client.stat(object.path);
    if (kind === "directory" || etag === undefined) throw new S3Error("NoSuchKey", "The specified key does not exist.");
    const quoted = objectEtag(etag);
    if (ifMatch !== "*" && ifMatch !== quoted && `"${ifMatch}"` !== quoted) throw preconditionFailed();
    return this.#put(object, { ifEtag: etag });
  }
}

/**
 * Withholds the last chunk until the body has ended cleanly. Checksums and signatures are verified at the end, and a
 * receiver that has the announced number of bytes would commit them.
 */
async function* withholdLastChunk(body: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array, void, undefined> {
  let last: Uint8Array | undefined;
  for await (const piece of body) {
    if (piece.length === 0) continue;
    if (last !== undefined) yield last;
    last = piece;
  }
  if (last !== undefined) yield last;
}

async function collect(body: AsyncIterable<Uint8Array>): Promise<Uint8Array> {
  const pieces: Uint8Array[] = [];
  for await (const piece of body) pieces.push(piece);
  return Buffer.concat(pieces);
}

function preconditionFailed(cause?: unknown): S3Error {
  return new S3Error("PreconditionFailed", "At least one of the pre-conditions you specified did not hold.", { cause });
}

function conflict(cause: unknown): S3Error {
  const message = "The conditional request cannot succeed due to a conflicting operation against this resource.";
  return new S3Error("ConditionalRequestConflict", message, { cause });
}

function nameConflict(cause: unknown): S3Error {
  const message = "A file and a directory cannot have the same name here: x and x/y exclude each other.";
  return new S3Error("InvalidRequest", message, { cause });
}
