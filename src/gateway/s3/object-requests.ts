/** Routes object-level S3 requests to their operations. */

import type { Path } from "../../base/path.ts";
import { readCurrent } from "../../client/read-current.ts";
import type { Clock } from "../../io/clock.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { accessControlDocument } from "./bucket-configuration.ts";
import { requireBucket } from "./bucket-requests.ts";
import { readConditions } from "./conditions.ts";
import { openCopySource, statCopySource } from "./copy-source.ts";
import { answerAttributes } from "./object-attributes.ts";
import { objectPath, writablePath } from "./object-names.ts";
import { answerDirectory, type ObjectReadingParts, readObject } from "./object-reading.ts";
import { removeObject } from "./object-removal.ts";
import { copyObject, copyToMarker, notesToKeep, putObject, type StoringParts } from "./object-storing.ts";
import { noSuchKey, S3Error } from "./s3-error.ts";
import { type S3Exchange, sendXml } from "./s3-exchange.ts";
import { answerSlowly } from "./slow-answer.ts";
import { serveTags } from "./tagging.ts";
import type { MultipartUploads } from "./uploads/multipart.ts";

/** Subresources of the S3 API that are not supported. */
const unserved = ["legal-hold", "retention", "torrent", "select", "restore", "renameObject"];

export type ObjectRequestsParts = {
  readonly client: GatewayClient;
  readonly clock: Clock;
  readonly root: Path;
  readonly reading: ObjectReadingParts;
  readonly storing: StoringParts;
  readonly uploads: MultipartUploads;
};

export class ObjectRequests {
  readonly #parts: ObjectRequestsParts;

  constructor(parts: ObjectRequestsParts) {
    this.#parts = parts;
  }

  async serve(exchange: S3Exchange): Promise<void> {
    const { request, response, key, bucketPath } = exchange;
    if (request.hasQuery && (await this.#serveQuery(exchange))) return;
    switch (request.method) {
      case "GET":
      case "HEAD":
        return await this.#read(exchange);
      case "PUT":
        return this.#put(exchange);
      case "DELETE":
        await removeObject(this.#parts.client, bucketPath, { key, conditions: readConditions(request.headers) });
        response.empty(204);
        return;
      default:
        throw new S3Error("MethodNotAllowed", "The specified method is not allowed against this resource.");
    }
  }

  /** Serves operations selected by the query. Returns false if the query only has parameters. */
  async #serveQuery(exchange: S3Exchange): Promise<boolean> {
    const { request, response, bucketPath, key } = exchange;
    const { method, query } = request;
    const version = query.get("versionId");
    if (version !== null && version !== "null" && version !== "") {
      throw new S3Error("NoSuchVersion", "Object versions are not supported.");
    }
    const other = unserved.find((name) => query.has(name));
    if (other !== undefined) throw new S3Error("NotImplemented", `The object subresource ${other} is not supported.`);
    const { uploads, client, root } = this.#parts;
    const uploadId = query.get("uploadId");
    if (uploadId !== null) {
      const copy = (): ReturnType<typeof openCopySource> => openCopySource(client, root, request.headers);
      await uploads.serve(exchange, uploadId, writablePath(bucketPath, key), copy);
      return true;
    }
    if (query.has("uploads")) {
      if (method !== "POST" || key.endsWith("/"))
        throw new S3Error(
          "InvalidRequest",
          "Creating a multipart upload requires POST and a key without a trailing slash.",
        );
      writablePath(bucketPath, key);
      await requireBucket(client, bucketPath, exchange.bucket);
      await uploads.create(exchange, notesToKeep(request.headers, key));
      return true;
    }
    if (query.has("tagging")) {
      await this.#serveTags(exchange);
      return true;
    }
    if (query.has("attributes")) {
      const path = objectPath(bucketPath, key);
      if (path === undefined) throw noSuchKey(key);
      await answerAttributes(client, path, request, response);
      return true;
    }
    if (!query.has("acl")) return false;
    if (method !== "GET") throw new S3Error("NotImplemented", "Object ACLs are not supported.");
    sendXml(response, accessControlDocument);
    return true;
  }

  async #read(exchange: S3Exchange): Promise<void> {
    const { request, response, bucketPath, key } = exchange;
    const path = objectPath(bucketPath, key);
    if (path === undefined) throw noSuchKey(key);
    if (!key.endsWith("/")) return await readObject(this.#parts.reading, path, exchange);
    const { kind, modifiedMs } = await this.#parts.client.stat(path, { signal: request.signal });
    if (kind !== "directory") throw noSuchKey(key);
    answerDirectory(request, response, modifiedMs);
  }

  async #put({ request, response, checked, bucket, bucketPath, key }: S3Exchange): Promise<void> {
    const { client, clock, root, storing } = this.#parts;
    const at = { path: writablePath(bucketPath, key), bucketPath, key };
    const { headers } = request;
    // A write creates parent directories, but not the bucket.
    await requireBucket(client, bucketPath, bucket);
    if (headers["x-amz-copy-source"] === undefined) return putObject(storing, at, request, response, checked);
    if (key.endsWith("/")) {
      return sendXml(response, await copyToMarker(storing, at, headers, await statCopySource(client, root, headers)));
    }
    const copy = async (): Promise<string> =>
      copyObject(storing, at, headers, await openCopySource(client, root, headers));
    await answerSlowly(response, clock, readCurrent(copy, { clock }));
  }

  async #serveTags(exchange: S3Exchange): Promise<void> {
    const { bucketPath, key } = exchange;
    const { client } = this.#parts;
    const path = objectPath(bucketPath, key);
    if (path === undefined) throw noSuchKey(key);
    const status = await client.stat(path);
    if (status.kind === "directory" || status.linkTarget !== undefined) throw noSuchKey(key);
    await serveTags(client, exchange, path, status);
  }
}
