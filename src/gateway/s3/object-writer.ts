/**
 * Objects written through to the under store, under the conditions of S3: `If-None-Match: *` (there is none) and `If-Match` (it is still that
 * one), each of which has one winner. Of writers without a condition the last one wins.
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
  /** If it fails at its very end, nothing is written. */
  readonly body: AsyncIterable<Uint8Array>;
  readonly sizeBytes?: number | undefined;
  /** Of the request: `if-match` and `if-none-match` count. */
  readonly headers: Readonly<Record<string, string | undefined>>;
  readonly notes: ObjectNotes;
  readonly signal?: AbortSignal;
};

/** A smaller body is taken whole before anything is written: another worker can be tried with it, too. */
const bytesAtOnce = 1024 * 1024;
/** Of a write in whose place another one came that began later: both are to be stored, in whatever order. */
const attemptsMax = 5;
/** How long the other one is waited for before each. */
const patienceMs = 500;
const lookEveryMs = 25;

export class ObjectWriter {
  readonly #client: GatewayClient;
  readonly #clock: Clock;

  constructor(parts: { readonly client: GatewayClient; readonly clock: Clock }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
  }

  /** Throws `PreconditionFailed`, `ConditionalRequestConflict`, `NoSuchKey`, what the body throws, or as the client's `write`. */
  async write(object: ObjectToWrite): Promise<WrittenFile> {
    const { path, headers, notes } = object;
    const ifNoneMatch = headers["if-none-match"]?.trim();
    if (ifNoneMatch !== undefined && ifNoneMatch !== "*") {
      throw new S3Error("NotImplemented", "Of If-None-Match, writes know only *: if there is no such object.");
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
    const bytes = sizeBytes !== undefined && sizeBytes <= bytesAtOnce ? await collect(body) : endingWell(body);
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
      if (isHeadpondError(error, "is-a-directory", "not-a-directory")) throw inTheWay(error);
      if (condition.exclusive === true && isHeadpondError(error, "already-exists")) throw preconditionFailed(error);
      if (!isHeadpondError(error, "version-mismatch")) throw error;
      if (condition.ifEtag !== undefined) {
        throw toHeadpondError(error).details?.["isBeingReplaced"] === true
          ? conflict(error)
          : preconditionFailed(error);
      }
      // The other one has won so far: who tries again writes after it, as if this had taken as long.
      throw new S3Error("SlowDown", "Another write of this key has taken the place of this one: try again.", {
        cause: error,
      });
    }
  }

  /** Of two writes at once both are stored, one after the other. Undefined: the other one may still fail, and then there would be none. */
  async #replaced(path: Path, error: unknown): Promise<WrittenFile | undefined> {
    const etag = toHeadpondError(error).details?.["writtenEtag"];
    if (typeof etag !== "string") return undefined;
    for (let waitedMs = 0; waitedMs < patienceMs; waitedMs += lookEveryMs) {
      const now = await this.#client.stat(path).catch(() => undefined);
      // Of no content that the file has: nothing is noted for it.
      if (now?.kind === "file" && now.complete) {
        return { inodeId: now.inodeId, version: 0, contentVersion: 0, sizeBytes: 0, etag };
      }
      await this.#clock.sleep(lookEveryMs);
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
 * The last piece only when the body has ended well: sums and signatures are compared at its end, and who has as many bytes as were announced
 * takes them for the whole.
 */
async function* endingWell(body: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array, void, undefined> {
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

function inTheWay(cause: unknown): S3Error {
  const message = "A file and a directory cannot have the same name here: x and x/y exclude each other.";
  return new S3Error("InvalidRequest", message, { cause });
}
