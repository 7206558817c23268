/**
 * The S3 server of `fast-links`. Any bucket has `COUNT` shards below `acme/model/`. It answers after 40 ms, with
 * shrunken bodies. A header states the rate of a connection, which no-payload.ts applies. Prints its port.
 *
 * Usage: `node empty-bucket.ts COUNT SHARD_BYTES`
 */

import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { bucketListing, modified } from "./bucket-listing.ts";
import { emptyShardNames, wireBytesOf } from "./payload-scale.ts";

const firstByteMs = 40;
const bytesPerMs = 90e3;

const [count = 0, sizeBytes = 0] = process.argv.slice(2).map(Number);
const keys = emptyShardNames(count).map((name) => `acme/model/${name}`);

function serve(request: IncomingMessage, response: ServerResponse): void {
  const { pathname, searchParams } = new URL(request.url ?? "", "http://bucket");
  const [, bucket = "", ...names] = pathname.split("/");
  const objects = keys.map((key, i) => ({ key, sizeBytes, etag: `"${bucket}${i}-2"` }));
  if (names.join("") === "") return void response.end(bucketListing(objects, searchParams));
  const object = objects.find(({ key }) => key === names.join("/"));
  if (object === undefined) return void response.writeHead(404).end("<Error><Code>NoSuchKey</Code></Error>");
  const [range, first = 0, last = sizeBytes - 1] = /^bytes=([0-9]+)-([0-9]+)$/.exec(request.headers.range ?? "") ?? [];
  const lengthBytes = Number(last) - Number(first) + 1;
  response.writeHead(range === undefined ? 200 : 206, {
    "content-length": lengthBytes,
    "content-range": `bytes ${first}-${last}/${sizeBytes}`,
    etag: object.etag,
    "last-modified": modified.toUTCString(),
    "x-bytes-per-ms": bytesPerMs,
  });
  response.end(Buffer.alloc(wireBytesOf(lengthBytes)));
}

const server = createServer((request, response) => setTimeout(serve, firstByteMs, request, response));
server.keepAliveTimeout = 0;
server.listen(0, "127.0.0.1", () => process.stdout.write(`${(server.address() as AddressInfo).port}\n`));
