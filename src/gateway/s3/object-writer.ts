/** Writes objects with S3's conditions `If-None-Match: *` and `If-Match`, which the commit of the write evaluates. */

import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { WrittenFile } from "../../client/connect.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { objectEtag } from "./object-facts.ts";
import { notesAsMetadata, type ObjectNotes } from "./object-notes.ts";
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

export class ObjectWriter {
  readonly #client: GatewayClient;

  constructor(parts: { readonly client: GatewayClient }) {
    this.#client = parts.client;
  }

  /** Throws `PreconditionFailed`, `ConditionalRequestConflict`, `NoSuchKey`, or the errors of the body or `write`. */
  async write(object: ObjectToWrite): Promise<WrittenFile> {
    const { path, body, sizeBytes, headers, notes, signal } = object;
    const ifNoneMatch = headers["if-none-match"]?.trim();
    if (ifNoneMatch !== undefined && ifNoneMatch !== "*") {
      throw new S3Error(
        "NotImplemented",
        "Writes support only If-None-Match: *, which creates the object unless it exists.",
      );
    }
    const ifMatch = headers["if-match"]?.trim();
    const condition =
      ifMatch === undefined
        ? { exclusive: ifNoneMatch !== undefined }
        : { ifEtag: await this.#etagToMatch(path, ifMatch) };
    const bytes = sizeBytes !== undefined && sizeBytes <= bufferedBytesMax ? await collect(body) : body;
    try {
      return await this.#client.write(path, bytes, {
        ...condition,
        metadata: notesAsMetadata(notes),
        ...(sizeBytes === undefined ? {} : { sizeBytes }),
        ...(signal === undefined ? {} : { signal }),
      });
    } catch (error) {
      if (isHeadpondError(error, "is-a-directory", "not-a-directory")) throw nameConflict(error);
      if (ifNoneMatch !== undefined && isHeadpondError(error, "already-exists")) throw preconditionFailed(error);
      if (!isHeadpondError(error, "version-mismatch")) throw error;
      const { details = {} } = toHeadpondError(error);
      if (details["isAbsent"] === true) throw noSuchKey();
      if (ifMatch !== undefined)
        throw details["isBeingReplaced"] === true ? conflict(error) : preconditionFailed(error);
      // Only below the feature level of staged writes.
      throw new S3Error("SlowDown", "A concurrent write of this key superseded this one: try again.", { cause: error });
    }
  }

  /** Translates the ETag that S3 clients see into the file's etag. */
  async #etagToMatch(path: Path, ifMatch: string): Promise<string> {
    const { etag, kind } = await this.#client.stat(path);
    if (kind === "directory" || etag === undefined) throw noSuchKey();
    if (ifMatch === "*") return ifMatch;
    const quoted = objectEtag(etag);
    if (ifMatch !== quoted && `"${ifMatch}"` !== quoted) throw preconditionFailed();
    return etag;
  }
}

async function collect(body: AsyncIterable<Uint8Array>): Promise<Uint8Array> {
  const pieces: Uint8Array[] = [];
  for await (const piece of body) pieces.push(piece);
  return Buffer.concat(pieces);
}

function noSuchKey(): S3Error {
  return new S3Error("NoSuchKey", "The specified key does not exist.");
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
