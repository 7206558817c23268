/** The under store for S3 and compatible stores. Reads and parts use Headpond's HTTP client; the rest uses the SDK. */

import {
  DeleteObjectCommand,
  HeadObjectCommand,
  type HeadObjectCommandOutput,
  ListObjectsCommand,
  ListObjectsV2Command,
  PutObjectCommand,
} from "@aws-sdk/client-s3";
import { defined } from "../../base/defined.ts";
import { HeadpondError, ignoring, isHeadpondError, throwIfCancelled } from "../../base/errors.ts";
import type { ContentDigest } from "../../base/file.ts";
import type { StoreFeature } from "../../base/status/store-features.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { AddressGuard } from "../../io/address-guard.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { Logger } from "../../io/logger.ts";
import { requireEtag } from "../conditions.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import type { ListedKey } from "../object/key-listing.ts";
import {
  type ObjectListOptions,
  type ObjectPage,
  type ObjectProtocol,
  ObjectUnderStore,
  type ProtocolStaging,
  type RangeResponse,
  type StoredObject,
} from "../object/object-store.ts";
import { PartUploads } from "../object/part-uploads.ts";
import type { RequestGate } from "../requests/gate.ts";
import { contentCoding, httpDateMs } from "../requests/http-headers.ts";
import type { HttpHeaders } from "../requests/range-reader.ts";
import { partSizeBytesDefault } from "../scheme.ts";
import { maybePublished, type PublishOptions, replacedSince } from "../staging.ts";
import type { WriteOptions } from "../under-store.ts";
import { S3Connection } from "./connection.ts";
import { failureOfBody } from "./errors.ts";
import { S3Features } from "./features.ts";
import { contentIdentity, type ListPosition, s3Page } from "./listing.ts";
import { type S3Settings, s3Uri } from "./settings.ts";
import { markName, markOfHandle, S3Upload } from "./upload.ts";

export type S3UnderStoreDependencies = {
  readonly settings: S3Settings;
  readonly partSizeBytes?: number;
  /** Larger objects are copied in parts when they are renamed. */
  readonly copySizeBytesMax?: number;
  readonly gate: RequestGate;
  /** Closed with the store. */
  readonly http: HttpClient;
  /** Restricts the SDK's connections; `http` has its own guard. */
  readonly guard?: AddressGuard | undefined;
  readonly threads?: IoThreads | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: UnderStoreMetrics;
};

export class S3UnderStore extends ObjectUnderStore {
  readonly missingFeatures: () => StoreFeature[];

  constructor(dependencies: S3UnderStoreDependencies) {
    const { settings, gate, logger, metrics } = dependencies;
    const { prefix, requestTimeoutMs } = settings;
    const protocol = new S3Objects(dependencies);
    super({ uri: s3Uri(settings), prefix, protocol, gate, requestTimeoutMs, logger, metrics });
    this.missingFeatures = () => protocol.features.missing;
  }
}

class S3Objects implements ObjectProtocol {
  readonly #connection: S3Connection;
  readonly #gate: RequestGate;
  readonly #http: HttpClient;
  readonly #clock: Clock;
  readonly #upload: S3Upload;
  readonly #bucket: string;
  readonly #requestTimeoutMs: number;
  readonly features: S3Features;

  constructor({
    settings,
    partSizeBytes,
    copySizeBytesMax,
    gate,
    http,
    guard,
    threads,
    clock,
    logger,
  }: S3UnderStoreDependencies) {
    // `ObjectUnderStore` passes full object keys.
    const connection = new S3Connection({ ...settings, prefix: "" }, clock, guard);
    this.#connection = connection;
    this.#gate = gate;
    this.#http = http;
    this.#clock = clock;
    this.features = new S3Features({ logger, bucket: settings.bucket });
    this.#upload = new S3Upload({
      connection,
      gate,
      logger,
      http,
      uploads: new PartUploads({ clock, threads }),
      features: this.features,
      partSizeBytes: partSizeBytes ?? partSizeBytesDefault,
      copySizeBytesMax,
    });
    this.#bucket = settings.bucket;
    this.#requestTimeoutMs = settings.requestTimeoutMs;
  }

  async list(prefix: string, { limit, isDeep, from, signal }: ObjectListOptions): Promise<ObjectPage> {
    const position = from === undefined ? undefined : (JSON.parse(from) as ListPosition);
    const request = {
      Bucket: this.#bucket,
      Prefix: prefix,
      ...(isDeep ? {} : { Delimiter: "/" }),
      EncodingType: "url" as const,
      MaxKeys: limit,
    };
    const { client } = this.#connection;
    const output = await this.#call("list", prefix, signal, (sending) => {
      if (position !== undefined && "marker" in position) {
        return client.send(new ListObjectsCommand({ ...request, Marker: position.marker }), sending);
      }
      const token = position === undefined ? {} : { ContinuationToken: position.token };
      return client.send(new ListObjectsV2Command({ ...request, ...token }), sending);
    });
    return s3Page(output, position);
  }

  async head(objectKey: string, signal: AbortSignal | undefined): Promise<StoredObject | undefined> {
    const command = new HeadObjectCommand({ Bucket: this.#bucket, Key: objectKey, ChecksumMode: "ENABLED" });
    let output: HeadObjectCommandOutput;
    try {
      output = await this.#call("head", objectKey, signal, (sending) => this.#connection.client.send(command, sending));
    } catch (error) {
      // HEAD cannot distinguish a missing key from a missing bucket; the listing that follows can.
      if (isHeadpondError(error, "not-found", "not-a-directory")) return undefined;
      throw error;
    }
    const sizeBytes = output.ContentLength ?? (await this.#listedSize(objectKey, signal));
    const modifiedMs = output.LastModified?.getTime() ?? 0;
    const etag = contentIdentity(output.ETag, modifiedMs, sizeBytes);
    if (etag === undefined) throw noIdentity(objectKey);
    const digest = digestOf(output);
    const mark = output.Metadata?.[markName];
    return { objectKey, sizeBytes, etag, modifiedMs, mark, ...defined({ digest }) };
  }

  isEtag(): boolean {
    return true;
  }

  async get(objectKey: string, etag: string, range: string, signal: AbortSignal | undefined): Promise<RangeResponse> {
    const conditions = isOfS3(etag) ? { "if-match": etag } : {};
    const request = await untilAborted(this.#connection.signedGet(objectKey, { range, ...conditions }), signal);
    const idleTimeoutMs = this.#requestTimeoutMs;
    return {
      response: await this.#http.request({ ...request, method: "GET", idleTimeoutMs, signal }),
      refused: ({ status, headers, body }) => this.#connection.failure(failureOfBody(status, headers, body), objectKey),
    };
  }

  etagOf(headers: HttpHeaders, totalBytes: number | undefined): string | undefined {
    return contentIdentity(headers["etag"], httpDateMs(headers["last-modified"]), totalBytes ?? 0);
  }

  /** S3 only echoes the uploader's header and never compresses. A proxy that compresses marks the ETag as weak. */
  hasStoredEncoding(headers: HttpHeaders): boolean {
    return contentCoding(headers) === "" || !headers["etag"]?.startsWith("W/");
  }

  async write(objectKey: string, options: WriteOptions): Promise<StoredObject> {
    throwIfCancelled(options.signal);
    const written = await this.#upload.write(objectKey, options);
    // The object is written, so no error from here on may say that nothing happened.
    const found = await this.head(objectKey, options.signal).catch((error: unknown): undefined => {
      if (written.etag === undefined) throw maybePublished(objectKey, error);
    });
    const etag = written.etag ?? found?.etag;
    if (found !== undefined && found.etag === etag) return found;
    if (etag === undefined) throw replacedSince(objectKey);
    // The object is unreadable, or another writer has already replaced it. Report the version that this call wrote.
    return { objectKey, etag, sizeBytes: written.sizeBytes, modifiedMs: Math.floor(this.#clock.wallMs()) };
  }

  /** A staged object is a multipart upload that is not completed yet. */
  staging(): ProtocolStaging {
    const upload = this.#upload;
    return {
      begin: (objectKey, { signal }) => upload.begin(objectKey, signal),
      stage: (objectKey, handle, options) => upload.stage(objectKey, handle, options),
      stageCopy: (objectKey, handle, { etag, ...source }, signal) =>
        upload.stageCopy(objectKey, handle, { ...source, etag: isOfS3(etag) ? etag : undefined }, signal),
      publish: (objectKey, handle, options) => this.#publish(objectKey, handle, options),
      discard: (objectKey, handle, signal) => upload.discard(objectKey, handle, signal),
    };
  }

  /**
   * The object decides the result, not the response: a repeated completion can be refused although the first one
   * succeeded, and versitygw confirms the completion of an upload that no longer exists.
   */
  async #publish(objectKey: string, handle: string, { ifEtag, ...options }: PublishOptions): Promise<StoredObject> {
    const condition = ifEtag !== undefined && isOfS3(ifEtag) ? { ifEtag } : {};
    const result = await this.#upload
      .publish(objectKey, handle, { ...options, ...condition })
      .catch((error: unknown) => {
        if (isHeadpondError(error, "not-found", "already-exists", "version-mismatch")) return error;
        throw error;
      });
    const found = await this.head(objectKey, options.signal).catch((error: unknown) => {
      throw maybePublished(objectKey, error);
    });
    if (found?.mark === markOfHandle(handle)) return found;
    if (isHeadpondError(result)) throw result;
    // Some stores drop the metadata.
    const isSame = found?.sizeBytes === result.sizeBytes && found.etag === (result.etag ?? found.etag);
    if (isSame && found.mark === undefined) return found;
    throw replacedSince(objectKey);
  }

  async copy(
    { objectKey, sizeBytes, etag = "" }: ListedKey,
    targetKey: string,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    const source = { objectKey, sizeBytes, etag: isOfS3(etag) ? etag : undefined };
    await this.#upload.copy(objectKey, source, targetKey, signal);
  }

  async remove(objectKey: string, signal: AbortSignal | undefined, etag?: string): Promise<void> {
    if (etag === undefined || !isOfS3(etag)) return this.#delete(objectKey, signal);
    const plain = async (refusal?: HeadpondError): Promise<void> => {
      // The caller has compared the etag just before the first request.
      if (refusal !== undefined && refusal.code !== "denied") {
        requireEtag(objectKey, (await this.head(objectKey, signal))?.etag, { ifEtag: etag });
      }
      await this.#delete(objectKey, signal);
    };
    await this.features
      .use("conditional-delete", () => this.#delete(objectKey, signal, etag), plain)
      .catch(ignoring("version-mismatch"));
  }

  async #delete(objectKey: string, signal: AbortSignal | undefined, etag?: string): Promise<void> {
    const condition = etag === undefined ? {} : { IfMatch: etag };
    const command = new DeleteObjectCommand({ Bucket: this.#bucket, Key: objectKey, ...condition });
    try {
      await this.#call("delete", objectKey, signal, (sending) => this.#connection.client.send(command, sending));
    } catch (error) {
      const isGone =
        isHeadpondError(error, "not-found", "not-a-directory") && error.details?.["problem"] !== "no-bucket";
      if (!isGone) throw error;
    }
  }

  async makeDirectory(directory: string, signal: AbortSignal | undefined): Promise<void> {
    const command = new PutObjectCommand({ Bucket: this.#bucket, Key: directory, Body: new Uint8Array() });
    await this.#call("put", directory, signal, (sending) => this.#connection.client.send(command, sending));
  }

  async removeDirectory(directory: string, signal: AbortSignal | undefined): Promise<boolean> {
    await this.remove(directory, signal);
    return true;
  }

  async close(): Promise<void> {
    this.#connection.close();
    await this.#http.close();
  }

  /** Gets the size from a listing, for proxies that omit it from HEAD responses. */
  async #listedSize(objectKey: string, signal: AbortSignal | undefined): Promise<number> {
    const { files } = await this.list(objectKey, { limit: 1, isDeep: false, from: undefined, signal });
    const found = files.find((each) => each.objectKey === objectKey);
    if (found !== undefined) return found.sizeBytes;
    throw new HeadpondError(
      "under-store",
      `s3 bucket ${this.#bucket}: the store does not report the size of ${objectKey}`,
    );
  }

  async #call<T>(
    operation: string,
    key: string,
    signal: AbortSignal | undefined,
    send: (options: { readonly abortSignal?: AbortSignal }) => Promise<T>,
  ): Promise<T> {
    return this.#gate.run(operation, signal, async () => {
      try {
        // The SDK ignores the signal while it waits for credentials.
        return await untilAborted(send(signal === undefined ? {} : { abortSignal: signal }), signal);
      } catch (error) {
        throw this.#connection.error(error, key);
      }
    });
  }
}

/** False for a substitute etag made from time and size. */
function isOfS3(etag: string): boolean {
  return etag.startsWith('"');
}

function noIdentity(key: string): HeadpondError {
  const message = `the store gives neither ETag nor time of ${key}, so changes cannot be detected`;
  return new HeadpondError("under-store", message, { retryable: false });
}

/** The full-object checksum, if any. Composite checksums of multipart uploads are not content digests. */
function digestOf(output: HeadObjectCommandOutput): ContentDigest | undefined {
  const isOfParts =
    output.ChecksumType === "COMPOSITE" ||
    /-\d+"?$/.test(output.ChecksumSHA256 ?? output.ChecksumCRC32C ?? output.ChecksumCRC32 ?? "");
  if (isOfParts) return undefined;
  if (output.ChecksumSHA256) return { algorithm: "sha256", value: hexOf(output.ChecksumSHA256) };
  if (output.ChecksumCRC32C) return { algorithm: "crc32c", value: hexOf(output.ChecksumCRC32C) };
  if (output.ChecksumCRC32) return { algorithm: "crc32", value: hexOf(output.ChecksumCRC32) };
  return output.ChecksumCRC64NVME ? { algorithm: "crc64nvme", value: hexOf(output.ChecksumCRC64NVME) } : undefined;
}

function hexOf(base64: string): string {
  return Buffer.from(base64, "base64").toString("hex");
}
