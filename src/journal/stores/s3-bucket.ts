/**
 * An S3-compatible bucket as the shared store of a journal. An object is created by a PUT that the store refuses if the
 * name exists (`If-None-Match: *`); for a multipart upload, the store refuses the completion.
 *
 * Requests use Headpond's HTTP client, except that large files and listings use the AWS SDK.
 */

import { ListObjectsV2Command } from "@aws-sdk/client-s3";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { Logger } from "../../io/logger.ts";
import { PartUploads } from "../../under-store/object/part-uploads.ts";
import { S3Connection } from "../../under-store/s3/connection.ts";
import { errorOfWrite, failureOfBody } from "../../under-store/s3/errors.ts";
import { type S3Settings, s3Uri } from "../../under-store/s3/settings.ts";
import { S3Upload } from "../../under-store/s3/upload.ts";
import { Bucket, type BucketContent, type BucketObject, type BucketProtocol } from "./bucket.ts";
import { type BucketCall, type BucketDependencies, BucketRequests, type PreparedRequest } from "./bucket-requests.ts";
import type { SharedObject } from "./shared-store.ts";

const partSizeBytes = 8 * MiB;
const listPageMax = 1000;
const errorBodyBytesMax = 16 * 1024;

export class SharedS3Bucket extends Bucket {
  constructor(dependencies: BucketDependencies<S3Settings> & { readonly logger: Logger }) {
    const { settings, disk, clock, logger } = dependencies;
    const requests = new BucketRequests(s3Uri(settings), dependencies);
    super({ disk, requests, protocol: new S3Protocol({ settings, clock, logger, requests }) });
  }
}

class S3Protocol implements BucketProtocol {
  readonly condition = "If-None-Match";
  readonly #settings: S3Settings;
  readonly #requests: BucketRequests;
  readonly #connection: S3Connection;
  readonly #upload: S3Upload;

  constructor(options: {
    readonly settings: S3Settings;
    readonly clock: Clock;
    readonly logger: Logger;
    readonly requests: BucketRequests;
  }) {
    const { settings, clock, logger, requests } = options;
    this.#settings = settings;
    this.#requests = requests;
    this.#connection = new S3Connection(settings, clock);
    this.#upload = new S3Upload({
      connection: this.#connection,
      gate: requests.gate,
      http: requests.http,
      uploads: new PartUploads({ clock }),
      logger,
      partSizeBytes,
    });
  }

  async create(name: string, bytes: Uint8Array, call: BucketCall): Promise<"created" | "exists"> {
    const sum = digestHex("sha256", bytes);
    const headers = { "if-none-match": "*", "content-type": "application/octet-stream" };
    return this.#request("create", name, call, "PUT", headers, { bytes, sum }, async (response) => {
      const body = await response.text(errorBodyBytesMax);
      if (response.status === 200 || response.status === 201) return "created";
      if (response.status === 412) return "exists";
      const failure = failureOfBody(response.status, response.headers, body);
      const error = this.#connection.failure(failure, name);
      // A conflict with another create of the name: nothing was written by this one.
      if (failure.status === 409) throw new HeadpondError("under-store", error.message, { cause: error });
      // Throttling is explicit. Any other failure may come from a proxy, after the store has written the object.
      if (failure.status >= 500 && failure.status !== 501 && failure.code !== "SlowDown") call.mayHaveHappened = true;
      throw errorOfWrite(error, failure);
    });
  }

  async find(name: string, call: BucketCall): Promise<BucketObject | undefined> {
    return this.#request("head", name, call, "HEAD", {}, undefined, async (response) => {
      response.destroy();
      const { status, headers, lengthBytes } = response;
      if (status === 404) return undefined;
      const version = headers["etag"];
      if (status === 200 && version !== undefined && lengthBytes !== undefined)
        return { version, sizeBytes: lengthBytes };
      throw this.error(status, headers, "", name);
    });
  }

  async upload(name: string, { sizeBytes, chunks }: BucketContent, call: BucketCall): Promise<"created" | "exists"> {
    call.mayHaveHappened = true;
    try {
      await this.#upload.write(name, { body: chunks(), sizeBytes, ifAbsent: true, signal: call.signal });
      return "created";
    } catch (error) {
      if (isHeadpondError(error, "already-exists")) return "exists";
      throw error;
    }
  }

  read(name: string, call: BucketCall): Promise<Uint8Array | undefined> {
    return this.#request("read", name, call, "GET", {}, undefined, async (response) => {
      if (response.status === 200) return this.#requests.bytesOf(response, name);
      const failure = failureOfBody(response.status, response.headers, await response.text(errorBodyBytesMax));
      if (isAbsence(failure)) return undefined;
      // A 404 from anything but the store, such as a proxy, does not prove that the object is absent.
      if (failure.status === 404 && failure.code === "") {
        throw new HeadpondError("under-store", `${this.#requests.uri}: ${name}: answered 404, but not by the store`);
      }
      throw this.#connection.failure(failure, name);
    });
  }

  async list(directory: string, after: string, limit: number, call: BucketCall): Promise<readonly SharedObject[]> {
    const skipped = this.#connection.objectKey("x").length - 1;
    const found: SharedObject[] = [];
    let token: string | undefined;
    for (let startAfter = after; found.length < limit;) {
      const command = new ListObjectsV2Command({
        Bucket: this.#settings.bucket,
        Prefix: this.#connection.childPrefix(directory),
        Delimiter: "/",
        MaxKeys: Math.min(listPageMax, limit - found.length),
        ...defined({ ContinuationToken: token }),
        ...(token !== undefined || startAfter === "" ? {} : { StartAfter: this.#connection.objectKey(startAfter) }),
      });
      const page = await this.#requests.gate.run("list", call.signal, async () => {
        try {
          return await this.#connection.client.send(command, { abortSignal: call.signal });
        } catch (error) {
          throw this.#connection.error(error, directory);
        }
      });
      for (const { Key = "", Size = 0 } of page.Contents ?? []) {
        const name = Key.slice(skipped);
        if (name > after && !name.endsWith("/")) found.push({ name, sizeBytes: Size });
      }
      const last = [
        ...(page.Contents ?? []).map(({ Key }) => Key),
        ...(page.CommonPrefixes ?? []).map(({ Prefix }) => Prefix),
      ]
        .map((key) => (key ?? "").slice(skipped))
        .reduce((a, b) => (a > b ? a : b), "");
      // A page may be empty and not the last.
      const next = page.NextContinuationToken;
      if (page.IsTruncated !== true || (last <= startAfter && (next === undefined || next === token))) break;
      token = next;
      startAfter = last;
    }
    return found;
  }

  remove(name: string, call: BucketCall): Promise<void> {
    return this.#request("remove", name, call, "DELETE", {}, undefined, async (response) => {
      const body = await response.text(errorBodyBytesMax);
      if (response.status === 200 || response.status === 204) return;
      const failure = failureOfBody(response.status, response.headers, body);
      if (!isAbsence(failure)) throw this.#connection.failure(failure, name);
    });
  }

  async getRange(name: string, version: string, range: string, signal: AbortSignal): Promise<HttpClientResponse> {
    const request = await this.#connection.signedGet(name, { range, "if-match": version });
    const idleTimeoutMs = this.#settings.requestTimeoutMs;
    return this.#requests.http.request({ ...request, method: "GET", idleTimeoutMs, signal });
  }

  versionOf(headers: HttpClientResponse["headers"]): string | undefined {
    return headers["etag"];
  }

  error(status: number, headers: HttpClientResponse["headers"], body: string, name: string): HeadpondError {
    return this.#connection.failure(failureOfBody(status, headers, body), name);
  }

  close(): void {
    this.#connection.close();
  }

  /** `answer` throws for a failure that may be retried. */
  #request<T>(
    operation: string,
    name: string,
    call: BucketCall,
    method: "GET" | "HEAD" | "PUT" | "DELETE",
    headers: Readonly<Record<string, string>>,
    body: { readonly bytes: Uint8Array; readonly sum: string } | undefined,
    answer: (response: HttpClientResponse) => Promise<T>,
  ): Promise<T> {
    const prepare = async (): Promise<PreparedRequest> => {
      const signed = await this.#connection.signed(method, name, headers, body?.sum);
      return body === undefined ? signed : { ...signed, body: body.bytes };
    };
    return this.#requests.send({ operation, name, call, method, prepare, answer });
  }
}

function isAbsence({ code }: ReturnType<typeof failureOfBody>): boolean {
  return code === "NoSuchKey" || code === "ObjectParentIsFile";
}
