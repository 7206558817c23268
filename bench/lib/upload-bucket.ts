/** An S3 bucket for uploads, with a latency and a bandwidth limit per connection. It counts bodies and keeps none. */

import { once } from "node:events";
import type http from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import type { NodeTlsOptions } from "../../src/io/tls/options.ts";
import { createWebServer } from "./certificates.ts";

export type UploadBucket = AsyncDisposable & {
  readonly endpoint: string;
  /** Bytes of all request bodies, also of interrupted ones. */
  receivedBytes: number;
  /** Per connection. It may be changed at any time. */
  bytesPerSecond: number;
  /** The total size of the objects whose keys have this prefix. */
  storedBytes(prefix: string): number;
};

type Metadata = http.OutgoingHttpHeaders;
type StoredObject = { readonly sizeBytes: number; readonly etag: string; readonly metadata: Metadata };
type Reply = readonly [status: number, body?: string, headers?: Metadata];

export const latencyMs = 20;
/** A connection may catch up on this much idle time, which makes up for late timers. */
const burstMs = 50;
const modified = new Date("2026-01-01");

export async function startUploadBucket(bytesPerSecond: number, tls?: NodeTlsOptions): Promise<UploadBucket> {
  const objects = new Objects();
  const serve = async (request: http.IncomingMessage, response: http.ServerResponse): Promise<void> => {
    let sizeBytes = 0;
    let dueMs = performance.now();
    for await (const { length } of request as AsyncIterable<Buffer>) {
      sizeBytes += length;
      bucket.receivedBytes += length;
      dueMs = Math.max(dueMs, performance.now() - burstMs) + (1000 * length) / bucket.bytesPerSecond;
      if (dueMs > performance.now() + latencyMs) await sleep(dueMs - performance.now());
    }
    await sleep(latencyMs);
    const [status, body, headers] = objects.apply(request, sizeBytes);
    response.writeHead(status, headers).end(body);
  };
  const server = createWebServer(tls, (request, response) => {
    serve(request, response).catch(() => response.destroy());
  });
  Object.assign(server, { requestTimeout: 0, keepAliveTimeout: 60_000 });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const bucket: UploadBucket = {
    endpoint: `${tls ? "https" : "http"}://127.0.0.1:${(server.address() as AddressInfo).port}`,
    receivedBytes: 0,
    bytesPerSecond,
    storedBytes: (prefix) => objects.below(prefix).reduce((sum, [, { sizeBytes }]) => sum + sizeBytes, 0),
    [Symbol.asyncDispose]: async () => server.close().closeAllConnections(),
  };
  return bucket;
}

class Objects {
  readonly #objects = new Map<string, StoredObject>();
  readonly #uploads = new Map<string, { readonly metadata: Metadata; readonly partBytes: number[] }>();
  #lastId = 0;

  below(prefix: string): [string, StoredObject][] {
    return [...this.#objects].filter(([key]) => key.startsWith(prefix)).sort(([a], [b]) => (a < b ? -1 : 1));
  }

  apply({ method, url = "", headers }: http.IncomingMessage, sizeBytes: number): Reply {
    const { pathname, searchParams: query } = new URL(url, "http://bucket");
    const key = decodeURIComponent(pathname.split("/").slice(2).join("/"));
    const metadata = Object.fromEntries(Object.entries(headers).filter(([name]) => name.startsWith("x-amz-meta-")));
    if (key === "") return [200, this.#list(query.get("prefix") ?? "", query.has("delimiter"))];
    if (query.has("uploads")) {
      this.#uploads.set(String(++this.#lastId), { metadata, partBytes: [] });
      return [200, `<Result><UploadId>${this.#lastId}</UploadId></Result>`];
    }
    if (query.has("uploadId")) return this.#continueUpload(method, key, query, sizeBytes);
    if (method === "PUT") return [200, "", { etag: this.#store(key, sizeBytes, metadata) }];
    if (method === "DELETE") return [this.#objects.delete(key) ? 204 : 404];
    if (method !== "HEAD") return [501];
    const found = this.#objects.get(key);
    if (found === undefined) return [404];
    return [
      200,
      "",
      {
        ...found.metadata,
        etag: found.etag,
        "content-length": found.sizeBytes,
        "last-modified": modified.toUTCString(),
      },
    ];
  }

  #continueUpload(method: string | undefined, key: string, query: URLSearchParams, sizeBytes: number): Reply {
    const id = query.get("uploadId") ?? "";
    const upload = this.#uploads.get(id);
    if (upload === undefined) return [404, "<Error><Code>NoSuchUpload</Code></Error>"];
    if (method === "PUT") {
      upload.partBytes[Number(query.get("partNumber"))] = sizeBytes;
      return [200, "", { etag: `"${++this.#lastId}"` }];
    }
    this.#uploads.delete(id);
    if (method === "DELETE") return [204];
    const etag = this.#store(
      key,
      upload.partBytes.reduce((sum, bytes) => sum + bytes, 0),
      upload.metadata,
    );
    return [200, `<CompleteMultipartUploadResult><ETag>${etag}</ETag></CompleteMultipartUploadResult>`];
  }

  #store(key: string, sizeBytes: number, metadata: Metadata): string {
    const etag = `"${++this.#lastId}"`;
    this.#objects.set(key, { sizeBytes, etag, metadata });
    return etag;
  }

  #list(prefix: string, isShallow: boolean): string {
    const entries = this.below(prefix).map(([key, { sizeBytes, etag }]) => {
      const folder = isShallow ? key.slice(0, key.indexOf("/", prefix.length) + 1) : "";
      if (folder !== "") return `<CommonPrefixes><Prefix>${folder}</Prefix></CommonPrefixes>`;
      return `<Contents><Key>${key}</Key><Size>${sizeBytes}</Size><ETag>${etag}</ETag><LastModified>${modified.toISOString()}</LastModified></Contents>`;
    });
    return `<ListBucketResult><IsTruncated>false</IsTruncated>${[...new Set(entries)].join("")}</ListBucketResult>`;
  }
}
