/**
 * A small S3 server whose transfers can be cut or altered. Unlike a real one it can publish a SHA-256 and then send
 * other bytes. It has no multipart uploads, so Headpond writes to it directly. Signatures are not checked.
 */

import { createHash } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";

type StoredObject = { readonly bytes: Buffer; readonly etag: string; readonly sha256: string };

/** The bucket whose objects have no published digest. */
export const bucketWithoutDigests = "plain";

export class BucketOrigin implements AsyncDisposable {
  /** Returns the body to send: the same, an altered copy, or a shorter one, after which the connection breaks. */
  onBody: (body: Buffer, position: number) => Buffer = (body) => body;
  /** Runs before each request, and may delay it or return a status to fail it with. */
  onRequest: (method: string) => Promise<number | undefined> = async () => undefined;
  /** By `bucket/key`. */
  readonly #objects = new Map<string, StoredObject>();
  readonly #server = http.createServer((request, response) => {
    this.#serve(request, response).catch(() => response.destroy());
  });

  static async start(): Promise<BucketOrigin> {
    const origin = new BucketOrigin();
    await once(origin.#server.listen(0, "127.0.0.1"), "listening");
    return origin;
  }

  get mountOptions(): Record<string, string> {
    const endpoint = `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
    return { endpoint, region: "us-east-1", accessKeyId: "test", secretAccessKey: "test", checksums: "false" };
  }

  put(name: string, bytes: Buffer): string {
    const digest = createHash("sha256").update(bytes).digest();
    // Like the ETag of a multipart upload, it is no digest that a client could check.
    const etag = `"${digest.toString("hex", 0, 16)}-2"`;
    this.#objects.set(name, { bytes, etag, sha256: digest.toString("base64") });
    return etag;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#server.close();
    this.#server.closeAllConnections();
    await once(this.#server, "close");
  }

  async #serve(request: http.IncomingMessage, response: http.ServerResponse): Promise<void> {
    const { method = "GET", headers } = request;
    const { pathname, searchParams } = new URL(request.url ?? "/", "http://s3");
    const name = decodeURIComponent(pathname.slice(1));
    const [bucket = "", ...key] = name.split("/");
    const refuse = (status: number, code: string): void =>
      void response.writeHead(status).end(`<Error><Code>${code}</Code></Error>`);
    const body = Buffer.concat(await request.toArray());
    const failure = await this.onRequest(method);
    if (failure !== undefined) return refuse(failure, "InternalError");
    if (method === "POST") return refuse(501, "NotImplemented");
    if (key.join("") === "") return void response.end(this.#list(bucket, searchParams));
    const object = this.#objects.get(name);
    if (object === undefined && (method !== "PUT" || headers["if-match"] !== undefined))
      return refuse(404, "NoSuchKey");
    const isOther = (headers["if-match"] ?? object?.etag) !== object?.etag;
    if (isOther || (headers["if-none-match"] === "*" && object !== undefined)) return refuse(412, "PreconditionFailed");
    if (method === "PUT" || object === undefined)
      return void response.writeHead(200, { etag: this.put(name, body) }).end();
    if (method === "DELETE") {
      this.#objects.delete(name);
      return void response.writeHead(204).end();
    }
    const { bytes, etag, sha256 } = object;
    const head = { etag, "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT", "content-length": bytes.length };
    if (method === "HEAD") {
      const digest = { "x-amz-checksum-sha256": sha256, "x-amz-checksum-type": "FULL_OBJECT" };
      return void response.writeHead(200, { ...head, ...(bucket === bucketWithoutDigests ? {} : digest) }).end();
    }
    const [, first = "0", last = ""] = /^bytes=(\d+)-(\d*)$/.exec(headers.range ?? "") ?? [];
    const start = Number(first);
    const part = bytes.subarray(start, last === "" ? undefined : Number(last) + 1);
    const range = `bytes ${start}-${start + part.length - 1}/${bytes.length}`;
    response.writeHead(206, { ...head, "content-length": part.length, "content-range": range });
    const sent = this.onBody(part, start);
    if (sent.length === part.length) response.end(sent);
    else response.write(sent, () => response.destroy());
  }

  /** ListObjectsV2. */
  #list(bucket: string, query: URLSearchParams): string {
    const prefix = query.get("prefix") ?? "";
    const after = query.get("continuation-token") ?? query.get("start-after") ?? "";
    const entries = new Map<string, string>();
    for (const [name, { bytes, etag }] of this.#objects) {
      if (!name.startsWith(`${bucket}/${prefix}`)) continue;
      const key = name.slice(bucket.length + 1);
      const directory = query.has("delimiter") ? key.slice(0, key.indexOf("/", prefix.length) + 1) : "";
      const facts = `<Size>${bytes.length}</Size><ETag>${etag}</ETag><LastModified>2026-01-01T00:00:00Z</LastModified>`;
      if (directory === "") entries.set(key, `<Contents><Key>${key}</Key>${facts}</Contents>`);
      else entries.set(directory, `<CommonPrefixes><Prefix>${directory}</Prefix></CommonPrefixes>`);
    }
    const keys = [...entries.keys()].filter((key) => key > after).sort();
    const page = keys.slice(0, Number(query.get("max-keys") ?? 1000));
    const isTruncated = page.length < keys.length;
    const next = isTruncated ? `<NextContinuationToken>${page.at(-1)}</NextContinuationToken>` : "";
    const listed = page.map((key) => entries.get(key)).join("");
    return `<ListBucketResult><IsTruncated>${isTruncated}</IsTruncated>${next}${listed}</ListBucketResult>`;
  }
}
