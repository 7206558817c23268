/** Writes an object. Its bytes, ETag, checksum and metadata are one commit, which also evaluates the conditions. */

import { entityTagOf } from "../../base/content-metadata.ts";
import { defined } from "../../base/defined.ts";
import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import { BodyDigests } from "../../io/hash/body-digests.ts";
import { Digest } from "../../io/hash/hash.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { GatewayClient } from "../gateway-client.ts";
import type { Checksum } from "./checksums.ts";
import {
  type Conditions,
  conditionalConflict,
  isConditional,
  preconditionFailed,
  requireConditions,
} from "./conditions.ts";
import { checksumRecord } from "./object-facts.ts";
import { statOrNothing } from "./object-lookup.ts";
import { nameConflict } from "./object-names.ts";
import { notesAsMetadata, type ObjectNotes } from "./object-notes.ts";
import { encodeParts, partsRecord } from "./object-parts.ts";
import { S3Error } from "./s3-error.ts";
import type { UploadPart } from "./uploads/store.ts";

export type ObjectToWrite = {
  readonly path: Path;
  /** The write fails with `not-found` if the bucket is deleted before the commit. */
  readonly bucketPath: Path;
  /** Nothing is written if it fails, even at its very end. */
  readonly body: AsyncIterable<Uint8Array>;
  readonly sizeBytes?: number | undefined;
  readonly conditions: Conditions;
  readonly notes: ObjectNotes;
  /** Called after the body has ended. */
  readonly checksum: () => Checksum | undefined;
  /** For a multipart upload. */
  readonly parts?: readonly UploadPart[];
  readonly threads?: IoThreads | undefined;
  readonly signal?: AbortSignal;
};

/** Bodies up to this size are buffered, so that the write can be retried on another worker. */
const bufferedBytesMax = 1024 * 1024;

export class ObjectWriter {
  readonly #client: GatewayClient;

  constructor(parts: { readonly client: GatewayClient }) {
    this.#client = parts.client;
  }

  /**
   * Returns the quoted ETag. Throws `PreconditionFailed`, `ConditionalRequestConflict`, `NoSuchKey`, or the errors of
   * the body or `write`.
   */
  async write(object: ObjectToWrite): Promise<string> {
    const { path, bucketPath, sizeBytes, conditions, notes, parts, signal } = object;
    const condition = await this.#commitCondition(path, conditions);
    let etag = parts === undefined ? "" : multipartEtag(parts);
    let bodyError: unknown;
    const hashed = async function* (): AsyncGenerator<Uint8Array, void, undefined> {
      const md5 = parts === undefined ? new BodyDigests(["md5"], object.threads) : undefined;
      try {
        yield* md5?.through(object.body) ?? object.body;
      } catch (error) {
        bodyError = error;
        throw error;
      }
      etag = md5?.hex("md5") ?? etag;
    };
    const body = sizeBytes !== undefined && sizeBytes <= bufferedBytesMax ? await collect(hashed()) : hashed();
    try {
      await this.#client.write(path, body, {
        ...condition,
        within: bucketPath,
        entityTag: () => etag,
        metadata: () => ({
          ...notesAsMetadata(notes),
          [checksumRecord]: object.checksum() ?? {},
          [partsRecord]: parts === undefined ? {} : encodeParts(parts),
        }),
        ...defined({ sizeBytes, signal }),
      });
      return `"${etag}"`;
    } catch (error) {
      // The client wraps errors of the body.
      throw bodyError ?? writeError(error, conditions);
    }
  }

  /** Evaluates the conditions for the current content, and returns the condition that it is still current. */
  async #commitCondition(path: Path, conditions: Conditions): Promise<{ exclusive?: true; ifEtag?: string }> {
    if (!isConditional(conditions)) return {};
    const { ifMatch, ifNoneMatch } = conditions;
    if (ifNoneMatch === "*" && ifMatch === undefined) return { exclusive: true };
    const status = await statOrNothing(this.#client, path);
    if (status?.kind !== "file" || status.etag === undefined) {
      if (ifMatch !== undefined) throw noSuchKey();
      return { exclusive: true };
    }
    requireConditions(conditions, status);
    const isAnyContent = ifMatch === "*" && !isConditional({ ...conditions, ifMatch: undefined });
    return { ifEtag: isAnyContent ? "*" : (entityTagOf(status) ?? status.etag) };
  }
}

/** As in Amazon S3: the MD5 of the parts' MD5s, and their number. */
function multipartEtag(parts: readonly UploadPart[]): string {
  const digest = new Digest("md5");
  for (const { md5 } of parts) digest.update(Buffer.from(md5, "hex"));
  return `${digest.hex()}-${parts.length}`;
}

function writeError(error: unknown, conditions: Conditions): unknown {
  if (isHeadpondError(error, "is-a-directory", "not-a-directory")) return nameConflict(error);
  if (!isHeadpondError(error, "version-mismatch", "already-exists")) return error;
  // Only without staged writes, as on `headpond://` mounts.
  if (!isConditional(conditions)) {
    return new S3Error("SlowDown", "A concurrent write of this key superseded this one: try again.", { cause: error });
  }
  const { ifMatch, ifNoneMatch } = conditions;
  const { details = {} } = toHeadpondError(error);
  if (ifMatch !== undefined && details["isAbsent"] === true) return noSuchKey();
  if ((ifMatch !== undefined || ifNoneMatch === "*") && details["isBeingReplaced"] !== true) {
    return preconditionFailed(error);
  }
  return conditionalConflict(error);
}

async function collect(body: AsyncIterable<Uint8Array>): Promise<Uint8Array> {
  const pieces: Uint8Array[] = [];
  for await (const piece of body) pieces.push(piece);
  return Buffer.concat(pieces);
}

function noSuchKey(): S3Error {
  return new S3Error("NoSuchKey", "The specified key does not exist.");
}
