/**
 * Uploads to S3: a small body in one request, a large one as a multipart upload with concurrent parts. The object
 * appears atomically, and the parts of a failed upload are deleted. Parts bypass the SDK, so that I/O
 * threads can send them.
 */

import {
  AbortMultipartUploadCommand,
  CompleteMultipartUploadCommand,
  CopyObjectCommand,
  CreateMultipartUploadCommand,
  HeadObjectCommand,
  PutObjectCommand,
  UploadPartCopyCommand,
} from "@aws-sdk/client-s3";
import { defined } from "../../base/defined.ts";
import { HeadpondError, ignoring, isHeadpondError } from "../../base/errors.ts";
import { stallTimeoutMsDefault } from "../../base/progress-deadline.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { Logger } from "../../io/logger.ts";
import { requireEtag } from "../conditions.ts";
import { sendPieces, smallOrParts } from "../object/body-parts.ts";
import {
  type PartedBody,
  type PartUploads,
  partLimits,
  partSizeFor,
  type SendPart,
  sendTimeoutMs,
} from "../object/part-uploads.ts";
import type { RequestGate } from "../requests/gate.ts";
import { maybePublished, type PublishOptions, type StagedObject, type StageOptions } from "../staging.ts";
import type { WriteOptions } from "../under-store.ts";
import { encodeKey, type S3Connection } from "./connection.ts";
import { errorOfWrite, failureOfBody, failureOfSdk } from "./errors.ts";
import type { S3Features } from "./features.ts";

const copySizeBytesMaxDefault = 5 * 1024 * MiB;
const partsMax = 10_000;
const responseBytesMax = MiB;

export type S3UploadDependencies = {
  readonly connection: S3Connection;
  readonly gate: RequestGate;
  readonly logger: Logger;
  readonly http: HttpClient;
  readonly uploads: PartUploads;
  /** Absent: a request that the store refuses fails, as a journal needs. */
  readonly features?: S3Features;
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
type Condition = Pick<PublishOptions, "ifAbsent" | "ifEtag" | "signal">;
/** Sends the parts of an upload, and returns their ETags. */
type SendParts = (upload: Upload) => Promise<readonly string[]>;

export class S3Upload {
  readonly #connection: S3Connection;
  readonly #gate: RequestGate;
  readonly #logger: Logger;
  readonly #http: HttpClient;
  readonly #uploads: PartUploads;
  readonly #features: Pick<S3Features, "use">;
  readonly #partSizeBytes: number;
  readonly #copySizeBytesMax: number;

  constructor({
    connection,
    gate,
    logger,
    http,
    uploads,
    features,
    partSizeBytes,
    copySizeBytesMax,
  }: S3UploadDependencies) {
    this.#connection = connection;
    this.#gate = gate;
    this.#logger = logger;
    this.#http = http;
    this.#uploads = uploads;
    this.#features = features ?? { use: (_feature, request) => request() };
    this.#partSizeBytes = partSizeBytes;
    this.#copySizeBytesMax = copySizeBytesMax ?? copySizeBytesMaxDefault;
  }

  /** Returns the object's size, and its etag if the store reported one. */
  async write(key: string, options: WriteOptions): Promise<Written> {
    await using parted = this.#split(key, options);
    const body = await smallOrParts(parted.parts);
    const etag =
      "whole" in body
        ? await this.#put(key, body.whole, options)
        : await this.#multipart(key, options, (upload) => parted.send(body.parts, this.#partSender(key, upload)));
    return { etag, sizeBytes: parted.sizeBytes() };
  }

  async begin(key: string, signal: AbortSignal | undefined): Promise<string> {
    return JSON.stringify(await this.#create(key, signal));
  }

  async stage(key: string, handle: string, options: StageOptions): Promise<StagedObject> {
    const upload = parseUpload(handle);
    await using parted = this.#split(key, options);
    // An upload needs at least one part.
    const parts = async function* (): AsyncGenerator<Uint8Array> {
      yield* parted.parts;
      if (parted.sizeBytes() === 0) yield new Uint8Array();
    };
    const etags = await parted.send(parts(), this.#partSender(key, upload)).catch((error: unknown) => {
      if (!isHeadpondError(error) || error.details?.["problem"] !== "lost-upload") throw error;
      // Sending the part again cannot succeed, but a new write can.
      throw new HeadpondError("under-store", `${error.message}: write it again`, { cause: error });
    });
    const sizeBytes = parted.sizeBytes();
    return { sizeBytes, receipt: JSON.stringify({ sizeBytes, etags } satisfies Receipt) };
  }

  async publish(key: string, handle: string, options: PublishOptions): Promise<Written> {
    const { sizeBytes, etags } = parseReceipt(options.receipt);
    return { sizeBytes, etag: await this.#complete(key, parseUpload(handle), etags, options) };
  }

  async discard(key: string, handle: string, signal: AbortSignal | undefined): Promise<void> {
    await this.#abort(key, parseUpload(handle), signal);
  }

  #split(key: string, options: WriteOptions): PartedBody {
    return this.#uploads.split(key, options, partSizeFor(options.sizeBytes, this.#partSizeBytes, partsMax));
  }

  #partSender(key: string, { UploadId = "" }: Upload): SendPart<string> {
    const connection = this.#connection;
    const translate = (error: unknown): Promise<never> => Promise.reject(connection.error(error, key));
    return async (body, number, signal) => {
      if (number > partsMax) {
        throw new HeadpondError(
          "invalid",
          `${key} is longer than ${partsMax} parts: announce its size or raise partSize`,
        );
      }
      const crc32 = connection.sendsChecksums ? await this.#uploads.checksum("crc32", body) : undefined;
      const sha256 = (await connection.signsParts().catch(translate))
        ? await this.#uploads.checksum("sha256", body)
        : undefined;
      const headers = {
        "content-type": "application/octet-stream",
        ...defined({ "x-amz-checksum-crc32": crc32?.toString("base64") }),
      };
      const query = { partNumber: String(number), uploadId: UploadId };
      const idleTimeoutMs = sendTimeoutMs(connection.requestTimeoutMs, body.length);
      return this.#gate.run("put-part", signal, async () => {
        const signing = connection.signed("PUT", key, headers, sha256?.toString("hex"), query).catch(translate);
        const request = await untilAborted(signing, signal);
        const response = await this.#http
          .request({ ...request, method: "PUT", body, idleTimeoutMs, signal })
          .catch(translate);
        const text = await response.text(responseBytesMax).catch(translate);
        if (response.status < 300) return partEtag(key, response.headers["etag"]);
        throw connection.failure(failureOfBody(response.status, response.headers, text), key);
      });
    };
  }

  #put(key: string, body: Uint8Array, options: WriteOptions): Promise<string | undefined> {
    const { client, requestTimeoutMs } = this.#connection;
    const mark = newMark();
    return this.#conditionalWrite(key, options, ({ ifAbsent = false, signal }) => {
      const command = new PutObjectCommand({
        ...this.#target(key),
        Body: body,
        ContentLength: body.length,
        Metadata: { [markName]: mark },
        ...(ifAbsent ? { IfNoneMatch: "*" } : {}),
      });
      const send = () => client.send(command, sending(signal, sendTimeoutMs(requestTimeoutMs, body.length)));
      return this.#commit(key, mark, ifAbsent, { operation: "put", signal, send });
    });
  }

  #conditionalWrite<T>(key: string, condition: Condition, write: (condition: Condition) => Promise<T>): Promise<T> {
    const { ifAbsent = false, ifEtag, signal } = condition;
    if (!ifAbsent && ifEtag === undefined) return write(condition);
    return this.#features.use(
      ifAbsent ? "exclusive-write" : "conditional-write",
      () => write(condition),
      async () => {
        const found = await this.#head(this.#target(key).Key, signal).catch(ignoring("not-found"));
        if (ifAbsent && found !== undefined) throw this.#alreadyExists(key);
        requireEtag(key, s3Etag(found?.ETag) ?? "absent", { ifEtag });
        return write({ signal });
      },
    );
  }

  #conditionalCopy<T>(
    source: SourceObject,
    signal: AbortSignal | undefined,
    copy: (source: SourceObject) => Promise<T>,
  ): Promise<T> {
    const { objectKey, etag } = source;
    if (etag === undefined) return copy(source);
    return this.#features.use(
      "conditional-copy",
      () => copy(source),
      async () => {
        await this.#requireVersion(objectKey, etag, signal);
        return copy({ ...source, etag: undefined });
      },
    );
  }

  async #requireVersion(objectKey: string, ifEtag: string, signal: AbortSignal | undefined): Promise<void> {
    requireEtag(objectKey, s3Etag((await this.#head(objectKey, signal)).ETag), { ifEtag });
  }

  /**
   * Server-side copy within the bucket, conditional on `source.etag`. An object that Headpond has written in parts is
   * copied in the same parts. Most stores then give it the same ETag, so a renamed file stays cached.
   */
  async copy(key: string, source: SourceObject, targetKey: string, signal: AbortSignal | undefined): Promise<void> {
    const whole = () =>
      this.#conditionalCopy(source, signal, async (from) => {
        const command = new CopyObjectCommand(this.#copyRequest(from, targetKey));
        const options = sending(signal, this.#assemblyTimeoutMs(Math.ceil(source.sizeBytes / this.#partSizeBytes)));
        await this.#call("copy", key, signal, () => this.#connection.client.send(command, options));
      });
    const inParts = async (): Promise<void> => {
      await this.#multipart(targetKey, { signal }, (upload) => this.#copyParts(source, targetKey, upload, signal));
    };
    const needsParts =
      source.sizeBytes > this.#copySizeBytesMax ||
      (this.#writtenPartSize(source) !== undefined && (await this.#isOwn(source, signal)));
    return needsParts ? this.#features.use("part-copy", inParts, whole) : whole();
  }

  /** Stages a server-side copy of an object that is not empty. */
  async stageCopy(
    key: string,
    handle: string,
    source: SourceObject,
    signal: AbortSignal | undefined,
  ): Promise<StagedObject> {
    const { sizeBytes } = source;
    const etags = await this.#copyParts(source, this.#target(key).Key, parseUpload(handle), signal);
    return { sizeBytes, partCount: etags.length, receipt: JSON.stringify({ sizeBytes, etags } satisfies Receipt) };
  }

  /** The part size of a write with or without a known length, if it gives the number of parts that the ETag shows. */
  #writtenPartSize({ sizeBytes, etag }: SourceObject): number | undefined {
    const sizes = [partSizeFor(sizeBytes, this.#partSizeBytes, partsMax), this.#partSizeBytes];
    return sizes.find((bytes) => etag?.endsWith(`-${Math.ceil(sizeBytes / bytes)}"`));
  }

  #copyParts(
    source: SourceObject,
    targetKey: string,
    { UploadId }: Upload,
    signal: AbortSignal | undefined,
  ): Promise<readonly string[]> {
    const { objectKey, sizeBytes, etag } = source;
    const partBytes = this.#writtenPartSize(source) ?? partSizeFor(sizeBytes, this.#partSizeBytes, partsMax);
    const starts = Array.from({ length: Math.ceil(sizeBytes / partBytes) }, (_, i) => i * partBytes);
    return this.#conditionalCopy(source, signal, async (from) => {
      const etags = await sendPieces(
        starts,
        () => partLimits.perFileMax,
        signal,
        async (first, PartNumber, stop) => {
          // S3 refuses a range of a small object.
          const range =
            starts.length > 1
              ? { CopySourceRange: `bytes=${first}-${Math.min(first + partBytes, sizeBytes) - 1}` }
              : {};
          const command = new UploadPartCopyCommand({
            ...this.#copyRequest(from, targetKey),
            UploadId,
            PartNumber,
            ...range,
          });
          const response = await this.#call("copy-part", objectKey, stop, () =>
            this.#connection.client.send(command, sending(stop)),
          );
          return partEtag(targetKey, response.CopyPartResult?.ETag);
        },
      );
      // Without the condition, the parts could be of two versions.
      if (etag !== undefined && from.etag === undefined) await this.#requireVersion(objectKey, etag, signal);
      return etags;
    });
  }

  /** Unlike Amazon, some stores send nothing while they join or copy the parts of an object, so no progress shows. */
  #assemblyTimeoutMs(partCount: number): number {
    const { requestTimeoutMs } = this.#connection;
    return partCount > 1 ? Math.max(requestTimeoutMs, stallTimeoutMsDefault, partCount * 1000) : requestTimeoutMs;
  }

  #copyRequest({ objectKey, etag }: SourceObject, targetKey: string) {
    const { bucket } = this.#connection.place;
    const condition = etag === undefined ? {} : { CopySourceIfMatch: etag };
    return { Bucket: bucket, Key: targetKey, CopySource: encodeKey(`${bucket}/${objectKey}`), ...condition };
  }

  /** Objects of other programs may have metadata, which a copy in parts would lose. */
  async #isOwn({ objectKey }: SourceObject, signal: AbortSignal | undefined): Promise<boolean> {
    const { Metadata = {} } = await this.#head(objectKey, signal);
    return Object.keys(Metadata).join() === markName;
  }

  #head(objectKey: string, signal: AbortSignal | undefined) {
    const { client, place } = this.#connection;
    const command = new HeadObjectCommand({ Bucket: place.bucket, Key: objectKey });
    return this.#call("head", objectKey, signal, () => client.send(command, sending(signal)));
  }

  /** Returns the object's etag. */
  async #multipart(key: string, options: Condition, sendParts: SendParts): Promise<string | undefined> {
    const upload = await this.#create(key, options.signal);
    try {
      return await this.#complete(key, upload, await sendParts(upload), options);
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

  #complete(
    key: string,
    { UploadId, mark }: Upload,
    etags: readonly string[],
    condition: Condition,
  ): Promise<string | undefined> {
    return this.#conditionalWrite(key, condition, ({ ifAbsent = false, ifEtag, signal }) => {
      const command = new CompleteMultipartUploadCommand({
        ...this.#target(key),
        UploadId,
        MultipartUpload: { Parts: etags.map((ETag, i) => ({ PartNumber: i + 1, ETag })) },
        ...(ifAbsent ? { IfNoneMatch: "*" } : {}),
        ...defined({ IfMatch: ifEtag }),
      });
      const send = (): Promise<Committed> =>
        this.#connection.client.send(command, sending(signal, this.#assemblyTimeoutMs(etags.length)));
      return this.#commit(key, mark, ifAbsent, { operation: "complete-upload", signal, send });
    });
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
        return await untilAborted(send(), signal);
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
  return parseUpload(handle).mark;
}

/** Handles come from clients. Without an upload id, a request would write or delete the object itself. */
function parseUpload(handle: string): Upload {
  return parse<Upload>(
    handle,
    (value) => "mark" in value && typeof value.UploadId === "string" && value.UploadId !== "",
  );
}

function parseReceipt(receipt: string): Receipt {
  return parse<Receipt>(receipt, (value) => Array.isArray(value.etags));
}

function parse<T extends Upload | Receipt>(text: string, isValid: (value: T) => boolean): T {
  try {
    const value = JSON.parse(text) as T;
    if (isValid(value)) return value;
  } catch {
    // Refused below.
  }
  throw new HeadpondError("invalid", "this is not the handle or the receipt of a staged S3 object");
}

function partEtag(key: string, etag: string | undefined): string {
  if (etag) return etag;
  throw new HeadpondError("unsupported", `the store gave no ETag for a part of ${key}: it cannot be completed`);
}

function newMark(): WriteMark {
  return crypto.randomUUID();
}

function sending(abortSignal: AbortSignal | undefined, requestTimeout?: number) {
  return defined({ abortSignal, requestTimeout });
}

/** Normalizes an ETag to S3's quoted form. Some stores omit the quotes, and proxies may mark it as weak. */
export function s3Etag(etag: string | undefined): string | undefined {
  const plain = etag?.replace(/^W\//, "").replaceAll('"', "");
  return plain ? `"${plain}"` : undefined;
}
