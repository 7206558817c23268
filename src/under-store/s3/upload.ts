/**
 * Uploads to S3: a small body in one request, a large one as a multipart upload with a few concurrent parts. The object
 * appears atomically, and the parts of a failed upload are deleted. Memory: `partsActiveMax + 1` parts.
 */

import {
  AbortMultipartUploadCommand,
  CompleteMultipartUploadCommand,
  CopyObjectCommand,
  CreateMultipartUploadCommand,
  HeadObjectCommand,
  PutObjectCommand,
  UploadPartCommand,
  UploadPartCopyCommand,
} from "@aws-sdk/client-s3";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { bulkCrc32 } from "../../io/hash/native-crc.ts";
import type { Logger } from "../../io/logger.ts";
import { inParts, sendPieces, smallOrParts } from "../object/body-parts.ts";
import type { RequestGate } from "../requests/gate.ts";
import { maybePublished, type PublishOptions, type StagedObject, type StageOptions } from "../staging.ts";
import { bodyChunks, type WriteOptions } from "../under-store.ts";
import { encodeKey, type S3Connection } from "./connection.ts";
import { errorOfWrite, failureOfSdk } from "./errors.ts";

const copySizeBytesMaxDefault = 5 * 1024 * MiB;
const partsMax = 10_000;
/** As many as s5cmd sends. S3 limits the bandwidth of each connection. */
const partsActiveMax = 5;

export type S3UploadDependencies = {
  readonly connection: S3Connection;
  readonly gate: RequestGate;
  readonly logger: Logger;
  readonly partSizeBytes: number;
  /** Larger objects are copied in parts. */
  readonly copySizeBytesMax?: number | undefined;
};

/** Unique id of a write, stored in the object's metadata. */
type WriteMark = string;
/** Metadata key; sent with the prefix `x-amz-meta-`. */
export const markName = "headpond-write";

export type Written = { readonly etag: string | undefined; readonly sizeBytes: number };
type Committed = { readonly ETag?: string | undefined };
type Commit = {
  readonly operation: "put" | "complete-upload";
  readonly signal: AbortSignal | undefined;
  readonly send: () => Promise<Committed>;
};

type SourceObject = { readonly objectKey: string; readonly sizeBytes: number; readonly etag: string | undefined };
type ObjectTarget = { readonly Bucket: string; readonly Key: string };
/** The handle of a staged object is the JSON of its `Upload`, and the receipt that of its size and its parts' ETags. */
type Upload = { readonly UploadId: string | undefined; readonly mark: WriteMark };
type Receipt = { readonly sizeBytes: number; readonly etags: readonly string[] };
type SendPart<Piece> = (piece: Piece, part: UploadPart, partSignal: AbortSignal) => Promise<string | undefined>;
type PartedBody = { readonly parts: AsyncGenerator<Uint8Array>; readonly send: SendPart<Uint8Array> };
type UploadPart = { readonly UploadId: string | undefined; readonly PartNumber: number };

export class S3Upload {
  readonly #connection: S3Connection;
  readonly #gate: RequestGate;
  readonly #logger: Logger;
  readonly #partSizeBytes: number;
  readonly #copySizeBytesMax: number;

  constructor({ connection, gate, logger, partSizeBytes, copySizeBytesMax }: S3UploadDependencies) {
    this.#connection = connection;
    this.#gate = gate;
    this.#logger = logger;
    this.#partSizeBytes = partSizeBytes;
    this.#copySizeBytesMax = copySizeBytesMax ?? copySizeBytesMaxDefault;
  }

  /** Returns the object's size, and its etag if the store reported one. */
  async write(key: string, options: WriteOptions): Promise<Written> {
    let sizeBytes = 0;
    const count = (bytes: number): void => {
      sizeBytes += bytes;
    };
    const etag = await this.#writeParts(key, this.#bodyOf(key, options, count), options);
    return { etag, sizeBytes };
  }

  async begin(key: string, signal: AbortSignal | undefined): Promise<string> {
    return JSON.stringify(await this.#create(key, signal));
  }

  async stage(key: string, handle: string, options: StageOptions): Promise<StagedObject> {
    const upload = parse<Upload>(handle);
    let sizeBytes = 0;
    const { parts, send } = this.#bodyOf(key, options, (bytes) => {
      sizeBytes += bytes;
    });
    // An upload needs at least one part.
    const pieces = async function* (): AsyncGenerator<Uint8Array> {
      yield* parts;
      if (sizeBytes === 0) yield new Uint8Array();
    };
    const etags = await this.#sendParts(key, upload, pieces(), options.signal, send);
    return { sizeBytes, receipt: JSON.stringify({ sizeBytes, etags } satisfies Receipt) };
  }

  async publish(key: string, handle: string, options: PublishOptions): Promise<Written> {
    const { sizeBytes, etags } = parse<Receipt>(options.receipt);
    try {
      return { sizeBytes, etag: await this.#complete(key, parse<Upload>(handle), etags, options) };
    } catch (error) {
      if (!isHeadpondError(error, "unsupported") || options.ifEtag === undefined) throw error;
      // This store has no If-Match for writes. The leader has compared the etag a moment ago.
      return this.publish(key, handle, { ...options, ifEtag: undefined });
    }
  }

  async discard(key: string, handle: string, signal: AbortSignal | undefined): Promise<void> {
    await this.#abort(key, parse<Upload>(handle), signal);
  }

  #bodyOf(key: string, options: WriteOptions, count: (bytes: number) => void): PartedBody {
    const partSizeBytes = Math.max(this.#partSizeBytes, Math.ceil((options.sizeBytes ?? 0) / partsMax));
    const spare: Uint8Array[] = [];
    const send: SendPart<Uint8Array> = async (piece, part, signal) => {
      const { client, sendsChecksums } = this.#connection;
      const command = new UploadPartCommand({
        ...this.#target(key),
        ...part,
        Body: piece,
        ContentLength: piece.length,
        ...(sendsChecksums ? { ChecksumCRC32: crc32Header(piece) } : {}),
      });
      const { ETag } = await this.#call("put-part", key, signal, () => client.send(command, sending(signal)));
      // Only the last part is shorter, and nothing is filled after it.
      spare.push(piece);
      return ETag;
    };
    return { parts: inParts(bodyChunks(key, options), partSizeBytes, count, spare), send };
  }

  async #writeParts(key: string, { parts, send }: PartedBody, options: WriteOptions): Promise<string | undefined> {
    try {
      const body = await smallOrParts(parts);
      if ("whole" in body) return await this.#put(key, body.whole, options);
      return await this.#multipart(key, body.parts, options, send);
    } finally {
      await parts.return(undefined);
    }
  }

  async #put(key: string, body: Uint8Array, { ifAbsent = false, signal }: WriteOptions): Promise<string | undefined> {
    const mark = newMark();
    const command = new PutObjectCommand({
      ...this.#target(key),
      Body: body,
      ContentLength: body.length,
      Metadata: { [markName]: mark },
      ...(ifAbsent ? { IfNoneMatch: "*" } : {}),
    });
    const send = (): Promise<Committed> => this.#connection.client.send(command, sending(signal));
    return this.#commit(key, mark, ifAbsent, { operation: "put", signal, send });
  }

  /**
   * Server-side copy within the bucket, conditional on `source.etag`. An object that Headpond has written in parts is
   * copied in the same parts. Most stores then give it the same ETag, so a renamed file stays cached.
   */
  async copy(key: string, source: SourceObject, targetKey: string, signal: AbortSignal | undefined): Promise<void> {
    const { count, ranges, send } = this.#copyParts(key, source, targetKey);
    const hasSameParts = source.sizeBytes > 0 && source.etag?.endsWith(`-${count}"`) === true;
    if (source.sizeBytes <= this.#copySizeBytesMax && !(hasSameParts && (await this.#isOwn(key, source, signal)))) {
      const command = new CopyObjectCommand(this.#copyRequest(source, targetKey));
      await this.#call("copy", key, signal, () => this.#connection.client.send(command, sending(signal)));
      return;
    }
    await this.#multipart(targetKey, ranges, { signal }, send);
  }

  /** Stages a server-side copy of an object that is not empty. */
  async stageCopy(
    key: string,
    handle: string,
    source: SourceObject,
    signal: AbortSignal | undefined,
  ): Promise<StagedObject> {
    const { sizeBytes } = source;
    const { ranges, send } = this.#copyParts(key, source, this.#target(key).Key);
    const etags = await this.#sendParts(key, parse<Upload>(handle), ranges, signal, send);
    return { sizeBytes, receipt: JSON.stringify({ sizeBytes, etags } satisfies Receipt) };
  }

  #copyParts(key: string, source: SourceObject, targetKey: string) {
    const pieceBytes = Math.max(this.#partSizeBytes, Math.ceil(source.sizeBytes / partsMax));
    const count = Math.max(1, Math.ceil(source.sizeBytes / pieceBytes));
    const ranges = async function* (): AsyncGenerator<string> {
      for (let first = 0; first < source.sizeBytes; first += pieceBytes) {
        yield `bytes=${first}-${Math.min(first + pieceBytes, source.sizeBytes) - 1}`;
      }
    };
    const send: SendPart<string> = async (piece, part, signal) => {
      // S3 refuses a range of a small object.
      const range = count > 1 ? { CopySourceRange: piece } : {};
      const command = new UploadPartCopyCommand({ ...this.#copyRequest(source, targetKey), ...part, ...range });
      const { client } = this.#connection;
      const answer = await this.#call("copy-part", key, signal, () => client.send(command, sending(signal)));
      return answer.CopyPartResult?.ETag;
    };
    return { count, ranges: ranges(), send };
  }

  #copyRequest({ objectKey, etag }: SourceObject, targetKey: string) {
    const { bucket } = this.#connection.place;
    const condition = etag === undefined ? {} : { CopySourceIfMatch: etag };
    return { Bucket: bucket, Key: targetKey, CopySource: encodeKey(`${bucket}/${objectKey}`), ...condition };
  }

  /** Objects of other programs may have metadata, which a copy in parts would lose. */
  async #isOwn(
    key: string,
    { objectKey }: { readonly objectKey: string },
    signal: AbortSignal | undefined,
  ): Promise<boolean> {
    const { client, place } = this.#connection;
    const command = new HeadObjectCommand({ Bucket: place.bucket, Key: objectKey });
    const { Metadata = {} } = await this.#call("head", key, signal, () => client.send(command, sending(signal)));
    return Object.keys(Metadata).join() === markName;
  }

  /** A multipart upload whose parts `send` uploads concurrently. Returns the object's etag. */
  async #multipart<Piece>(
    key: string,
    pieces: AsyncGenerator<Piece>,
    options: Pick<WriteOptions, "ifAbsent" | "signal">,
    send: SendPart<Piece>,
  ): Promise<string | undefined> {
    const upload = await this.#create(key, options.signal);
    try {
      return await this.#complete(
        key,
        upload,
        await this.#sendParts(key, upload, pieces, options.signal, send),
        options,
      );
    } catch (error) {
      // After an unknown outcome this either cleans up or finds the upload completed; it cannot harm the object.
      await this.#abort(key, upload, undefined).catch((thrown: unknown) => {
        const fields = { key, uploadId: upload.UploadId, error: thrown };
        this.#logger.warn("under store: parts of a failed upload could not be deleted", fields);
      });
      throw error;
    }
  }

  async #create(key: string, signal: AbortSignal | undefined): Promise<Upload> {
    const { client } = this.#connection;
    const mark = newMark();
    const command = new CreateMultipartUploadCommand({ ...this.#target(key), Metadata: { [markName]: mark } });
    const { UploadId } = await this.#call("create-upload", key, signal, () => client.send(command, sending(signal)));
    return { UploadId, mark };
  }

  /** Returns the ETags of the parts. */
  #sendParts<Piece>(
    key: string,
    { UploadId }: Upload,
    pieces: AsyncGenerator<Piece>,
    signal: AbortSignal | undefined,
    send: SendPart<Piece>,
  ): Promise<readonly string[]> {
    return sendPieces(pieces, partsActiveMax, signal, async (piece, PartNumber, partSignal) => {
      if (PartNumber > partsMax) {
        throw new HeadpondError(
          "invalid",
          `${key} is longer than ${partsMax} parts: announce its size or raise partSize`,
        );
      }
      const etag = await send(piece, { UploadId, PartNumber }, partSignal);
      if (etag) return etag;
      throw new HeadpondError("unsupported", `the store gave no ETag for a part of ${key}: it cannot be completed`);
    });
  }

  #complete(
    key: string,
    { UploadId, mark }: Upload,
    etags: readonly string[],
    { ifAbsent = false, ifEtag, signal }: Omit<PublishOptions, "receipt">,
  ): Promise<string | undefined> {
    const command = new CompleteMultipartUploadCommand({
      ...this.#target(key),
      UploadId,
      MultipartUpload: { Parts: etags.map((ETag, i) => ({ PartNumber: i + 1, ETag })) },
      ...(ifAbsent ? { IfNoneMatch: "*" } : {}),
      ...defined({ IfMatch: ifEtag }),
    });
    const send = (): Promise<Committed> => this.#connection.client.send(command, sending(signal));
    return this.#commit(key, mark, ifAbsent, { operation: "complete-upload", signal, send });
  }

  async #abort(key: string, { UploadId }: Upload, signal: AbortSignal | undefined): Promise<void> {
    const command = new AbortMultipartUploadCommand({ ...this.#target(key), UploadId });
    try {
      await this.#call("abort-upload", key, signal, () => this.#connection.client.send(command, sending(signal)));
    } catch (error) {
      if (!isHeadpondError(error, "not-found")) throw error;
    }
  }

  /**
   * Sends the request that creates the object, and returns its etag. If the response is lost, the write marker shows
   * whether it took effect. So retries are safe, and an exclusive write never conflicts with its own earlier attempt.
   */
  async #commit(key: string, mark: WriteMark, ifAbsent: boolean, options: Commit): Promise<string | undefined> {
    const { operation, signal, send } = options;
    let wasSent = false;
    let mayHaveHappened = false;
    let wasConflict = false;
    try {
      return await this.#gate.run(operation, signal, async () => {
        try {
          wasSent = true;
          return s3Etag((await send()).ETag);
        } catch (error) {
          const ours = errorOfWrite(this.#connection.error(error, key), failureOfSdk(error));
          if (signal?.aborted) throw ours;
          const isRefused = ours.code === "version-mismatch" && ifAbsent;
          const isGone = ours.code === "not-found" && operation === "complete-upload";
          if (isConflict(error)) wasConflict = true;
          else if (isAmbiguous(ours, error)) mayHaveHappened = true;
          const isUnclear = mayHaveHappened || (wasConflict && isGone);
          if (isRefused && !isUnclear) throw this.#alreadyExists(key);
          if (!isUnclear || !(isRefused || isGone || isAmbiguous(ours, error))) throw ours;
          const found = await this.#findWrite(key, mark, signal);
          if (found === "of another" && ifAbsent) throw this.#alreadyExists(key);
          if (found === undefined || found === "of another") throw ours;
          return found.etag;
        }
      });
    } catch (error) {
      if (signal?.aborted && wasSent) {
        throw new HeadpondError("cancelled", `writing ${key} was cancelled after the request was sent`, {
          cause: error,
          outcome: "unknown",
        });
      }
      if (!isHeadpondError(error) || error.code === "already-exists") throw error;
      if (mayHaveHappened) throw maybePublished(key, error);
      // The store has discarded the parts. The CompleteMultipartUpload reference says to start the upload again.
      if (wasConflict && error.code === "not-found") {
        const message = `another write of ${key} was under way, and won or was removed: write it again`;
        throw new HeadpondError("under-store", message, { cause: error });
      }
      throw error;
    }
  }

  /** Checks whether the write with this marker created the current object. */
  async #findWrite(
    key: string,
    mark: WriteMark,
    signal: AbortSignal | undefined,
  ): Promise<{ readonly etag: string | undefined } | "of another" | undefined> {
    try {
      const { ETag, Metadata } = await this.#connection.client.send(
        new HeadObjectCommand(this.#target(key)),
        sending(signal),
      );
      return Metadata?.[markName] === mark ? { etag: s3Etag(ETag) } : "of another";
    } catch {
      // Absent or unreadable: the write is retried, or its outcome remains unknown.
      return undefined;
    }
  }

  #alreadyExists(key: string): HeadpondError {
    return new HeadpondError("already-exists", `${key} already exists in bucket ${this.#connection.place.bucket}`);
  }

  async #call<T>(operation: string, key: string, signal: AbortSignal | undefined, send: () => Promise<T>): Promise<T> {
    return this.#gate.run(operation, signal, async () => {
      try {
        return await send();
      } catch (error) {
        throw this.#connection.error(error, key);
      }
    });
  }

  #target(key: string): ObjectTarget {
    return { Bucket: this.#connection.place.bucket, Key: this.#connection.objectKey(key) };
  }
}

/** Whether a failed request may still have taken effect. Not so after a conflict or a refused connection. */
function isAmbiguous(ours: HeadpondError, sdkError: unknown): boolean {
  if (ours.code !== "under-store" || !ours.retryable || isConflict(sdkError)) return false;
  const { code, $metadata } = sdkError as SdkError;
  const status = $metadata?.httpStatusCode ?? 0;
  // A request that the store rejected had no effect.
  return (status === 0 || status >= 500 || status === 408) && code !== "ECONNREFUSED" && code !== "ENOTFOUND";
}

/** A concurrent write of the same key (409): "ConditionalRequestConflict" or "OperationAborted". */
function isConflict(sdkError: unknown): boolean {
  return (sdkError as SdkError).$metadata?.httpStatusCode === 409;
}

type SdkError = { readonly code?: string; readonly $metadata?: { readonly httpStatusCode?: number } };

export function markOfHandle(handle: string): WriteMark {
  return parse<Upload>(handle).mark;
}

function parse<T extends Upload | Receipt>(text: string): T {
  try {
    const value = JSON.parse(text) as T;
    if ("mark" in value || Array.isArray(value.etags)) return value;
  } catch {
    // Refused below.
  }
  throw new HeadpondError("invalid", "this is not the handle or the receipt of a staged S3 object");
}

/** The SDK would compute the same, several times slower. */
function crc32Header(bytes: Uint8Array): string {
  const value = Buffer.alloc(4);
  value.writeUInt32BE(bulkCrc32(bytes));
  return value.toString("base64");
}

function newMark(): WriteMark {
  return crypto.randomUUID();
}

function sending(signal: AbortSignal | undefined): { readonly abortSignal?: AbortSignal } {
  return signal === undefined ? {} : { abortSignal: signal };
}

/** Normalizes an ETag to S3's quoted form. Some stores omit the quotes, and proxies may mark it as weak. */
export function s3Etag(etag: string | undefined): string | undefined {
  const plain = etag?.replace(/^W\//, "").replaceAll('"', "");
  return plain ? `"${plain}"` : undefined;
}
