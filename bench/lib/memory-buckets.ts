/**
 * S3 buckets in memory, which count their requests. A listing costs time only for the names that it returns, so that
 * the stand-in does not slow down as it fills. Signatures are not checked.
 */

import { createHash, randomUUID } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

type Headers = http.OutgoingHttpHeaders;
type StoredObject = { readonly bytes: Buffer; readonly etag: string; readonly at: Date; readonly metadata: Headers };
type Reply = readonly [status: number, body?: string | Buffer, headers?: Headers];
/** The downloads of its weights share this rate, which may be 0. `requests` counts them. */
type SlowFolder = { readonly bytesPerSecond: number; requests: number; freeMs?: number };

export type MemoryBuckets = AsyncDisposable & {
  readonly endpoint: string;
  /** The number of requests so far, by bucket and kind: `models LIST`, `models GET`. */
  readonly requests: ReadonlyMap<string, number>;
  /** Buckets that accept requests and never answer. */
  readonly hanging: Set<string>;
  /** By `BUCKET/PREFIX`. */
  readonly slowFolders: Map<string, SlowFolder>;
  /** Stores an object with its SHA-256, as another S3 client would. `path` is `BUCKET/KEY`. */
  put(path: string, bytes: Buffer): void;
};

const namesPerPage = 1000;
const pieceBytes = 64 * 1024;
/** Sorts after every character of the benchmarks' keys, which also need no escaping in XML. */
const lastCharacter = "~";

export async function startMemoryBuckets({ latencyMs = 0 } = {}): Promise<MemoryBuckets> {
  const objects = new Objects();
  const requests = new Map<string, number>();
  const hanging = new Set<string>();
  const slowFolders = new Map<string, SlowFolder>();
  const serve = async (request: http.IncomingMessage, response: http.ServerResponse): Promise<void> => {
    const { pathname, searchParams: query } = new URL(request.url ?? "", "http://buckets");
    const [, bucket = "", ...names] = pathname.split("/");
    const key = decodeURIComponent(names.join("/"));
    const kind = `${bucket} ${key === "" && request.method === "GET" ? "LIST" : request.method}`;
    requests.set(kind, (requests.get(kind) ?? 0) + 1);
    const body = await buffer(request);
    if (hanging.has(bucket)) return;
    if (latencyMs > 0) await sleep(latencyMs);
    const [status, reply, headers] =
      key === "" ? objects.ofBucket(bucket, query, body) : objects.ofKey(`${bucket}/${key}`, request, query, body);
    response.writeHead(status, headers);
    const folder = slowFolders.get(`${bucket}/${key.slice(0, key.lastIndexOf("/") + 1)}`);
    const isSlow = folder !== undefined && request.method === "GET" && key.endsWith(".safetensors");
    if (isSlow && Buffer.isBuffer(reply)) await sendSlowly(response, reply, folder);
    else response.end(reply);
  };
  const server = http.createServer({ requestTimeout: 0, keepAliveTimeout: 60_000 }, (request, response) => {
    serve(request, response).catch(() => response.destroy());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    endpoint: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    requests,
    hanging,
    slowFolders,
    put: (path, bytes) =>
      void objects.put(path, bytes, { "x-amz-checksum-sha256": createHash("sha256").update(bytes).digest("base64") }),
    [Symbol.asyncDispose]: async () => server.close().closeAllConnections(),
  };
}

async function sendSlowly(response: http.ServerResponse, bytes: Buffer, folder: SlowFolder): Promise<void> {
  folder.requests++;
  response.flushHeaders();
  if (folder.bytesPerSecond === 0) return;
  for (let at = 0; at < bytes.length && !response.destroyed; at += pieceBytes) {
    folder.freeMs = Math.max(folder.freeMs ?? 0, performance.now()) + (1000 * pieceBytes) / folder.bytesPerSecond;
    await sleep(folder.freeMs - performance.now());
    response.write(bytes.subarray(at, at + pieceBytes));
  }
  response.end();
}

class Objects {
  readonly #objects = new Map<string, StoredObject>();
  /** The keys of `#objects`, sorted. */
  readonly #paths: string[] = [];
  readonly #uploads = new Map<string, { readonly metadata: Headers; readonly parts: Buffer[] }>();

  /** Returns the ETag. */
  put(path: string, bytes: Buffer, metadata: Headers, etagSuffix = ""): string {
    if (!this.#objects.has(path)) this.#paths.splice(this.#indexFrom(path), 0, path);
    const etag = etagOf(bytes, etagSuffix);
    this.#objects.set(path, { bytes, etag, metadata, at: new Date(Math.floor(Date.now() / 1000) * 1000) });
    return etag;
  }

  ofBucket(bucket: string, query: URLSearchParams, body: Buffer): Reply {
    if (query.has("uploads")) return [200, "<ListMultipartUploadsResult/>"];
    if (!query.has("delete")) return [200, this.#list(`${bucket}/`, query)];
    for (const [, key] of String(body).matchAll(/<Key>(.*?)<\/Key>/g)) this.#delete(`${bucket}/${key}`);
    return [200, "<DeleteResult/>"];
  }

  ofKey(path: string, { method, headers }: http.IncomingMessage, query: URLSearchParams, body: Buffer): Reply {
    const found = this.#objects.get(path);
    if (found && ((headers["if-match"] ?? found.etag) !== found.etag || headers["if-none-match"] === "*"))
      return failure(412, "PreconditionFailed");
    if (headers["x-amz-copy-source"] !== undefined) return failure(501, "NotImplemented");
    const metadata = Object.fromEntries(Object.entries(headers).filter(([name]) => name.startsWith("x-amz-meta-")));
    if (query.has("uploads")) {
      const id = randomUUID();
      this.#uploads.set(id, { metadata, parts: [] });
      return [200, `<Result><UploadId>${id}</UploadId></Result>`];
    }
    if (query.has("uploadId")) return this.#continueUpload(path, method, query, body);
    if (method === "PUT") return [200, "", { etag: this.put(path, body, metadata) }];
    if (method !== "DELETE") return found === undefined ? failure(404, "NoSuchKey") : contentOf(found, headers.range);
    this.#delete(path);
    return [204];
  }

  #continueUpload(path: string, method: string | undefined, query: URLSearchParams, body: Buffer): Reply {
    const id = query.get("uploadId") ?? "";
    const upload = this.#uploads.get(id);
    if (upload === undefined) return failure(404, "NoSuchUpload");
    const { parts, metadata } = upload;
    if (method === "PUT") {
      parts[Number(query.get("partNumber")) - 1] = body;
      return [200, "", { etag: etagOf(body) }];
    }
    if (method === "GET") {
      const rows = parts.map(
        (part, i) => `<PartNumber>${i + 1}</PartNumber><Size>${part.length}</Size><ETag>${etagOf(part)}</ETag>`,
      );
      return [200, `<Result>${rows.map((row) => `<Part>${row}</Part>`).join("")}</Result>`];
    }
    this.#uploads.delete(id);
    if (method === "DELETE") return [204];
    return [200, `<Result><ETag>${this.put(path, Buffer.concat(parts), metadata, `-${parts.length}`)}</ETag></Result>`];
  }

  #delete(path: string): void {
    if (this.#objects.delete(path)) this.#paths.splice(this.#indexFrom(path), 1);
  }

  #list(root: string, query: URLSearchParams): string {
    const prefix = root + (query.get("prefix") ?? "");
    const after = root + (query.get("continuation-token") ?? query.get("start-after") ?? "");
    const limit = Math.min(namesPerPage, Number(query.get("max-keys") ?? namesPerPage));
    const entries: string[] = [];
    let path = this.#paths[this.#indexFrom(after < prefix ? prefix : `${after}\0`)];
    let last = "";
    while (path?.startsWith(prefix) && entries.length < limit) {
      const folder = query.get("delimiter") === "/" ? path.slice(0, path.indexOf("/", prefix.length) + 1) : "";
      const { bytes, etag, at } = this.#objects.get(path) as StoredObject;
      const facts = `<Size>${bytes.length}</Size><ETag>${etag}</ETag><LastModified>${at.toISOString()}</LastModified>`;
      if (folder === "") entries.push(`<Contents><Key>${path.slice(root.length)}</Key>${facts}</Contents>`);
      else entries.push(`<CommonPrefixes><Prefix>${folder.slice(root.length)}</Prefix></CommonPrefixes>`);
      last = folder === "" ? path : folder + lastCharacter;
      path = this.#paths[this.#indexFrom(`${last}\0`)];
    }
    const hasMore = path?.startsWith(prefix) === true;
    const next = hasMore ? `<NextContinuationToken>${last.slice(root.length)}</NextContinuationToken>` : "";
    return `<ListBucketResult><IsTruncated>${hasMore}</IsTruncated>${next}${entries.join("")}</ListBucketResult>`;
  }

  /** The index of the first path that is not before this one. */
  #indexFrom(path: string): number {
    let [low, high] = [0, this.#paths.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.#paths[middle] as string) < path) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

function contentOf({ bytes, etag, at, metadata }: StoredObject, range: string | undefined): Reply {
  const [first = 0, last = bytes.length - 1] = range?.match(/\d+/g)?.map(Number) ?? [];
  const part = bytes.subarray(first, last + 1);
  const headers = { ...metadata, etag, "last-modified": at.toUTCString(), "content-length": part.length };
  if (range === undefined) return [200, part, headers];
  return [206, part, { ...headers, "content-range": `bytes ${first}-${first + part.length - 1}/${bytes.length}` }];
}

function etagOf(bytes: Buffer, suffix = ""): string {
  return `"${createHash("md5").update(bytes).digest("hex")}${suffix}"`;
}

function failure(status: number, code: string): Reply {
  return [status, `<Error><Code>${code}</Code><Message>${code}</Message></Error>`];
}
