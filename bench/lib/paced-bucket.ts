/**
 * An S3 server that, like Amazon's, answers after 40 ms and gives each connection 50 MB/s. It serves the files of a
 * directory from memory as `BUCKET/acme/model/NAME`. The bucket's name is the digest that it publishes, or `none`.
 * After each read of a version's manifest, it damages one transfer.
 * `GET /last-byte` returns the time at which it last sent a part of an object, and `GET /sent` the bytes so far. Prints its port.
 *
 * Usage: `node paced-bucket.ts HOST DIRECTORY BUCKET...`. `BUCKET_CERTIFICATE` and `BUCKET_KEY` turn on HTTPS, and
 * `BUCKET_BYTES_PER_SECOND` sets another rate. `BUCKET_LINK_BYTES_PER_SECOND` limits all connections together.
 */

import { readdirSync, readFileSync } from "node:fs";
import type { IncomingMessage, ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { ContentDigest } from "../../src/base/file.ts";
import { manifestName } from "../../src/base/models/model-files.ts";
import { MiB } from "../../src/base/units.ts";
import { streamingDigest } from "../../src/io/hash/streaming-digest.ts";
import { bucketListing, modified } from "./bucket-listing.ts";
import { createWebServer } from "./certificates.ts";

const firstByteMs = 40;
const bytesPerMs = Number(process.env["BUCKET_BYTES_PER_SECOND"] ?? 50e6) / 1000;
const linkBytesPerMs = Number(process.env["BUCKET_LINK_BYTES_PER_SECOND"] ?? Number.POSITIVE_INFINITY) / 1000;
/** What a connection gets in 20 ms or so, as a power of two. */
const chunkBytes = Math.min(MiB, 2 ** Math.ceil(Math.log2(20 * Math.min(bytesPerMs, linkBytesPerMs / 4))));

const [host = "", directory = "", ...buckets] = process.argv.slice(2);
const names = readdirSync(directory).filter((name) => !name.startsWith(".") || name === manifestName);
const objects = new Map(
  names.sort().map((name, i) => {
    const bytes = readFileSync(join(directory, name));
    const digests = new Map(buckets.map((bucket) => [bucket, digestHeaders(bucket, bytes)]));
    return [`acme/model/${name}`, { bytes, digests, etag: `"e${i}-2"` }];
  }),
);
const listed = Array.from(objects, ([key, { bytes, etag }]) => ({ key, etag, sizeBytes: bytes.length }));
let lastByteMs = 0;
let sentBytes = 0;

function digestHeaders(algorithm: string, bytes: Buffer): Record<string, string> {
  if (algorithm === "none") return {};
  const digest = streamingDigest(algorithm as ContentDigest["algorithm"]);
  for (let at = 0; at < bytes.length; at += MiB) digest.update(bytes.subarray(at, at + MiB));
  const value = Buffer.from(digest.hex(), "hex").toString("base64");
  return { [`x-amz-checksum-${algorithm}`]: value, "x-amz-checksum-type": "FULL_OBJECT" };
}

let isDamageDue = false;
let linkDueMs = 0;

async function serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
  if (request.url === "/last-byte") return void response.end(String(lastByteMs));
  if (request.url === "/sent") return void response.end(String(sentBytes));
  await sleep(firstByteMs);
  const { pathname, searchParams } = new URL(request.url ?? "", "http://bucket");
  const [, bucket = "", ...key] = pathname.split("/");
  if (key.join("") === "") return void response.end(bucketListing(listed, searchParams));
  const object = objects.get(key.join("/"));
  if (object === undefined) return void response.writeHead(404).end("<Error><Code>NoSuchKey</Code></Error>");
  const { bytes, digests, etag } = object;
  const range = /^bytes=([0-9]+)-([0-9]*)$/.exec(request.headers.range ?? "");
  const begin = Number(range?.[1] ?? 0);
  const body = bytes.subarray(begin, range?.[2] ? Number(range[2]) + 1 : undefined);
  response.writeHead(range === null ? 200 : 206, {
    "content-length": body.length,
    etag,
    "last-modified": modified.toUTCString(),
    ...(range === null
      ? digests.get(bucket)
      : { "content-range": `bytes ${begin}-${begin + body.length - 1}/${bytes.length}` }),
  });
  isDamageDue ||= pathname.endsWith(manifestName);
  let dueMs = performance.now();
  for (let at = 0; request.method === "GET" && at < body.length && !response.destroyed; at += chunkBytes) {
    let chunk = body.subarray(at, at + chunkBytes);
    if (isDamageDue && begin + at >= Math.max(MiB, bytes.length / 2)) {
      chunk = Buffer.from(chunk).reverse();
      isDamageDue = false;
    }
    // A connection that has stalled gains no credit.
    linkDueMs = Math.max(linkDueMs, performance.now()) + chunk.length / linkBytesPerMs;
    dueMs = Math.max(dueMs + chunk.length / bytesPerMs, linkDueMs);
    await sleep(Math.max(0, dueMs - performance.now()));
    sentBytes += chunk.length;
    await new Promise((done) => response.write(chunk, done));
    lastByteMs = Date.now();
  }
  response.end();
}

const { BUCKET_CERTIFICATE: certificate, BUCKET_KEY: key } = process.env;
const server = createWebServer(
  certificate && key ? { certificate, key } : undefined,
  (request, response) => void serve(request, response).catch(() => response.destroy()),
);
server.keepAliveTimeout = 0;
server.listen(0, host, () => process.stdout.write(`${(server.address() as AddressInfo).port}\n`));
