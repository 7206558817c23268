/** A read-only S3 bucket on loopback that verifies Signature Version 4 against one key, which a test can replace. */

import { createHash, createHmac } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";

type Key = { readonly id: string; readonly secret: string };

type KeyedBucket = AsyncDisposable & {
  readonly endpoint: string;
  key: Key;
  /** The object key of each GET. */
  readonly reads: string[];
};

const modified = new Date(1e12);

/** The objects are ASCII text. The test may change them. */
export async function startKeyedBucket(objects: Readonly<Record<string, string>>, key: Key): Promise<KeyedBucket> {
  const server = createServer((request, response) => {
    const url = new URL(request.url ?? "/", "http://bucket");
    const fail = (status: number, code: string) =>
      response.writeHead(status).end(`<Error><Code>${code}</Code></Error>`);
    if (!isSigned(request, url, bucket.key)) return fail(403, "SignatureDoesNotMatch");
    const name = url.pathname.split("/").slice(2).join("/");
    if (name === "") return response.end(listing(objects, url.searchParams));
    const body = objects[name];
    if (body === undefined) return fail(404, "NoSuchKey");
    if (request.method === "GET") bucket.reads.push(name);
    const headers = { etag: etagOf(body), "last-modified": modified.toUTCString(), "content-length": body.length };
    if (request.headers.range === undefined) return response.writeHead(200, headers).end(body);
    const [, from = "0", to = body.length] = /^bytes=(\d+)-(\d+)?/.exec(request.headers.range) ?? [];
    const part = body.slice(Number(from), Number(to) + 1);
    const range = `bytes ${from}-${Number(from) + part.length - 1}/${body.length}`;
    return response.writeHead(206, { ...headers, "content-length": part.length, "content-range": range }).end(part);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const bucket: KeyedBucket = {
    endpoint: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    key,
    reads: [],
    [Symbol.asyncDispose]: () => {
      server.closeAllConnections();
      return server[Symbol.asyncDispose]();
    },
  };
  return bucket;
}

/** Like that of a multipart upload, it is no checksum. */
function etagOf(body: string): string {
  return `"${createHash("md5").update(body).digest("hex")}-1"`;
}

function listing(objects: Readonly<Record<string, string>>, query: URLSearchParams): string {
  const prefix = query.get("prefix") ?? "";
  const entries = Object.entries(objects)
    .filter(([name]) => name.startsWith(prefix))
    .map(([name, body]) => {
      const slash = query.get("delimiter") ? name.indexOf("/", prefix.length) : -1;
      if (slash >= 0) return `<CommonPrefixes><Prefix>${name.slice(0, slash + 1)}</Prefix></CommonPrefixes>`;
      return `<Contents><Key>${name}</Key><Size>${body.length}</Size><ETag>${etagOf(body)}</ETag><LastModified>${modified.toISOString()}</LastModified></Contents>`;
    });
  return `<ListBucketResult><IsTruncated>false</IsTruncated>${[...new Set(entries)].join("")}</ListBucketResult>`;
}

function isSigned({ method, headers }: IncomingMessage, url: URL, key: Key): boolean {
  const fields = /Credential=([^/]+)\/([^,]+), ?SignedHeaders=([^,]+), ?Signature=(\w+)/;
  const [, id, scope = "", names = "", signature] = fields.exec(headers.authorization ?? "") ?? [];
  const query = Array.from(url.searchParams, (pair) => pair.map(encodeURIComponent).join("=")).sort();
  const signed = names.split(";").map((name) => `${name}:${String(headers[name])}\n`);
  const request = [method, url.pathname, query.join("&"), signed.join(""), names, headers["x-amz-content-sha256"]];
  const digest = createHash("sha256").update(request.join("\n")).digest("hex");
  const text = ["AWS4-HMAC-SHA256", headers["x-amz-date"], scope, digest].join("\n");
  let mac: Buffer = Buffer.from(`AWS4${key.secret}`);
  for (const part of [...scope.split("/"), text]) mac = createHmac("sha256", mac).update(part).digest();
  return id === key.id && mac.toString("hex") === signature;
}
