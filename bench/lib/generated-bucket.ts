/**
 * An S3 server for models that need not fit into memory: their shards repeat one random pattern. It answers after 20 ms
 * and sends as fast as its link allows. `GET /sent` returns the bytes of all bodies so far. Prints its port.
 *
 * Usage: `node generated-bucket.ts HOST NAME:SHARDS:MIB...`
 */

import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Random } from "../../src/base/random.ts";
import { KiB, MiB } from "../../src/base/units.ts";
import { bucketListing, modified, shardNamesOf } from "./bucket-listing.ts";

const firstByteMs = 20;
const chunkBytes = 64 * KiB;
const headBytes = 128;
const pattern = Buffer.from(new Random(7).bytes(4 * MiB + 7));

const [host = "", ...models] = process.argv.slice(2);
const listed = models
  .flatMap((model) => {
    const [name, shards, mib] = model.split(":");
    const weights = shardNamesOf(Number(shards)).map((shard) => {
      const sizeBytes = Number(mib) * MiB;
      const count = sizeBytes - headBytes;
      const header = JSON.stringify({ w: { dtype: "U8", shape: [count], data_offsets: [0, count] } });
      const head = Buffer.from(`\x78\0\0\0\0\0\0\0${header}`.padEnd(headBytes));
      return { key: `${name}/${shard}`, sizeBytes, head };
    });
    return [{ key: `${name}/config.json`, sizeBytes: 2, head: Buffer.from("{}") }, ...weights];
  })
  .map((object, i) => ({ ...object, etag: `"e${i}-2"` }))
  .sort((a, b) => (a.key < b.key ? -1 : 1));
let sentBytes = 0;

async function serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
  if (request.url === "/sent") return void response.end(String(sentBytes));
  await sleep(firstByteMs);
  const { pathname, searchParams } = new URL(request.url ?? "", "http://bucket");
  const key = pathname.split("/").slice(2).join("/");
  if (key === "") return void response.end(bucketListing(listed, searchParams));
  const object = listed.find((each) => each.key === key);
  if (object === undefined) return void response.writeHead(404).end("<Error><Code>NoSuchKey</Code></Error>");
  const { sizeBytes, head, etag } = object;
  const range = /^bytes=([0-9]+)-([0-9]*)$/.exec(request.headers.range ?? "");
  const begin = Number(range?.[1] ?? 0);
  const end = Math.min(sizeBytes, range?.[2] ? Number(range[2]) + 1 : sizeBytes);
  response.writeHead(range === null ? 200 : 206, {
    "content-length": end - begin,
    etag,
    "last-modified": modified.toUTCString(),
    ...(range !== null && { "content-range": `bytes ${begin}-${end - 1}/${sizeBytes}` }),
  });
  for (let at = begin; request.method === "GET" && at < end && !response.destroyed;) {
    const rest = at < head.length ? head.subarray(at) : pattern.subarray(at % pattern.length);
    const chunk = rest.subarray(0, Math.min(chunkBytes, end - at));
    await new Promise((done) => response.write(chunk, done));
    at += chunk.length;
    sentBytes += chunk.length;
  }
  response.end();
}

const server = createServer((request, response) => void serve(request, response).catch(() => response.destroy()));
server.keepAliveTimeout = 0;
server.listen(0, host, () => process.stdout.write(`${(server.address() as AddressInfo).port}\n`));
