/**
 * Bucket-level S3 operations. A bucket is a directory and its data needs an under store, so buckets can be created only
 * if a store is mounted at or above `gateways.s3Root`.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { shell } from "../../base/shell.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { bucketConfiguration } from "./bucket-configuration.ts";
import { refuseConditions } from "./conditions.ts";
import { listObjects, listVersions } from "./listing.ts";
import { statOrNothing } from "./object-lookup.ts";
import { removeObjects } from "./object-removal.ts";
import { RequestBody } from "./request-body.ts";
import { noSuchBucket, S3Error } from "./s3-error.ts";
import { type S3Exchange, sendXml } from "./s3-exchange.ts";
import { serveTags } from "./tagging.ts";
import type { MultipartUploads } from "./uploads/multipart.ts";

/** The region that every bucket reports. Signatures may use any region. */
const region = "us-east-1";
/** Fits 1,000 keys of 1,024 bytes, with each byte escaped as six. */
const documentBytesMax = 8 * 1024 * 1024;

export class BucketRequests {
  readonly #client: GatewayClient;
  readonly #root: Path;
  readonly #uploads: MultipartUploads;

  constructor(parts: { readonly client: GatewayClient; readonly root: Path; readonly uploads: MultipartUploads }) {
    this.#client = parts.client;
    this.#root = parts.root;
    this.#uploads = parts.uploads;
  }

  async serve(exchange: S3Exchange): Promise<void> {
    const { request, bucketPath } = exchange;
    if (request.query.has("tagging")) {
      const status = await requireBucket(this.#client, bucketPath, exchange.bucket);
      return serveTags(this.#client, exchange, bucketPath, status);
    }
    switch (request.method) {
      case "GET":
      case "HEAD":
        return this.#read(exchange);
      case "PUT":
        return this.#create(exchange);
      case "DELETE":
        if (request.query.size > 0) break;
        refuseConditions(request.headers, "DeleteBucket");
        await this.#remove(bucketPath);
        await this.#uploads.removeOf(exchange.bucket);
        exchange.response.empty(204);
        return;
      case "POST":
        if (!request.query.has("delete")) break;
        refuseConditions(request.headers, "DeleteObjects");
        return this.#removeObjects(exchange);
    }
    throw new S3Error("NotImplemented", "This bucket operation is not supported.");
  }

  async #read({ request, response, bucket, bucketPath: path }: S3Exchange): Promise<void> {
    const { query, signal } = request;
    await requireBucket(this.#client, path, bucket);
    if (request.method === "HEAD") {
      response.empty(200, { "x-amz-bucket-region": region });
      return;
    }
    if (query.has("uploads")) return sendXml(response, await this.#uploads.list(request, bucket));
    const listing = { client: this.#client, bucket, path, query, signal };
    if (query.has("versions")) return sendXml(response, await listVersions(listing));
    sendXml(response, bucketConfiguration(query) ?? (await listObjects(listing)));
  }

  async #create({ request, response, checked, bucket, bucketPath }: S3Exchange): Promise<void> {
    if (request.query.size > 0) throw new S3Error("NotImplemented", "This bucket operation is not supported.");
    await new RequestBody(request, checked).text(documentBytesMax);
    if ((await statOrNothing(this.#client, bucketPath)) !== undefined) {
      const message = "The bucket you tried to create already exists, and you own it.";
      throw new S3Error("BucketAlreadyOwnedByYou", message);
    }
    if ((await this.#client.stat(this.#root)).mount === undefined) {
      const message = `A bucket needs an under store: create it with ${shell`headpond mount ${bucketPath} URI`}.`;
      throw new S3Error("AccessDenied", message);
    }
    await this.#client.mkdir(bucketPath);
    response.empty(200, { location: `/${encodeURIComponent(bucket)}` });
  }

  async #remove(path: Path): Promise<void> {
    try {
      await this.#client.remove(path);
    } catch (error) {
      if (!isHeadpondError(error, "invalid")) throw error;
      const message = `The bucket is a mount: remove it with ${shell`headpond unmount ${path}`}, which does not change its store.`;
      throw new S3Error("AccessDenied", message, { cause: error });
    }
  }

  async #removeObjects({ request, response, checked, bucket, bucketPath }: S3Exchange): Promise<void> {
    const document = await new RequestBody(request, checked).text(documentBytesMax);
    await requireBucket(this.#client, bucketPath, bucket);
    sendXml(response, await removeObjects(this.#client, bucketPath, document));
  }
}

/** Throws `NoSuchBucket`. */
export async function requireBucket(client: GatewayClient, path: Path, bucket: string): Promise<FileStatus> {
  const status = await statOrNothing(client, path);
  if (status?.kind !== "directory") throw noSuchBucket(bucket);
  return status;
}
