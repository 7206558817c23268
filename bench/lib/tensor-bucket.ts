/**
 * An S3 server for a large machine: like Amazon's, it answers after 30 ms and gives each connection 90 MB/s, and it has a
 * thread for each of its cores. Its model `acme/model` has four shards whose tensors repeat the bytes of one file, so it
 * needs no memory, and a reader can check them. A tensor's name is its offset in that repetition.
 * `GET /stats` returns and resets the `BucketStats`. Prints a line when it listens.
 *
 * Usage: `node tensor-bucket.ts HTTP_PORT HTTPS_PORT CERTIFICATE KEY PATTERN_FILE TENSORS_PER_SHARD TENSOR_BYTES`
 */

import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { IncomingMessage, ServerResponse } from "node:http";
import { availableParallelism } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { isMainThread, parentPort, Worker, workerData } from "node:worker_threads";
import { MiB } from "../../src/base/units.ts";
import { bucketListing, modified, shardNamesOf } from "./bucket-listing.ts";
import { createWebServer } from "./certificates.ts";

export type BucketStats = { readonly sentBytes: number; readonly requestsMax: number };

const firstByteMs = 30;
const bytesPerMs = 90e3;
/** The indexes of the counters that the threads share. */
const [sent, open, openMax] = [0, 1, 2];

const [httpPort, httpsPort, certificate = "", key = "", patternFile = "", ...rest] = process.argv.slice(2);
const [tensors, tensorBytes] = rest.map(Number) as [number, number];
const pattern = readFileSync(patternFile);
const counters = new BigInt64Array(isMainThread ? new SharedArrayBuffer(24) : (workerData as SharedArrayBuffer));
const config = { name: "config.json", head: Buffer.from("{}"), offset: 0, dataBytes: 0 };
const objects = [config, ...shardNamesOf(4).map(shard)].map(({ name, head, offset, dataBytes }, i) => ({
  key: `acme/model/${name}`,
  etag: `"e${i}-2"`,
  sizeBytes: head.length + dataBytes,
  head,
  offset,
}));

function shard(name: string, index: number) {
  const dataBytes = tensors * tensorBytes;
  const offset = index * dataBytes;
  const entries = Array.from({ length: tensors }, (_, n) => [
    offset + n * tensorBytes,
    { dtype: "BF16", shape: [tensorBytes / 2], data_offsets: [n * tensorBytes, (n + 1) * tensorBytes] },
  ]);
  const header = JSON.stringify(Object.fromEntries(entries));
  const head = Buffer.alloc(8 + 8 * Math.ceil(header.length / 8), " ");
  head.writeBigUInt64LE(BigInt(head.length - 8));
  head.write(header, 8);
  return { name, head, offset, dataBytes };
}

function takeStats(): BucketStats {
  const take = (counter: number): number => Number(Atomics.exchange(counters, counter, 0n));
  return { sentBytes: take(sent), requestsMax: take(openMax) };
}

async function serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
  if (request.url === "/stats") return void response.end(JSON.stringify(takeStats()));
  await sleep(firstByteMs);
  const { pathname, searchParams } = new URL(request.url ?? "", "http://bucket");
  const path = pathname.split("/").slice(2).join("/");
  if (path === "") return void response.end(bucketListing(objects, searchParams));
  const object = objects.find((each) => each.key === path);
  if (object === undefined) return void response.writeHead(404).end("<Error><Code>NoSuchKey</Code></Error>");
  const { sizeBytes, head, offset, etag } = object;
  const range = /^bytes=([0-9]+)-([0-9]*)$/.exec(request.headers.range ?? "");
  const begin = Number(range?.[1] ?? 0);
  const end = Math.min(sizeBytes, range?.[2] ? Number(range[2]) + 1 : sizeBytes);
  response.writeHead(range === null ? 200 : 206, {
    "content-length": end - begin,
    etag,
    "last-modified": modified.toUTCString(),
    ...(range !== null && { "content-range": `bytes ${begin}-${end - 1}/${sizeBytes}` }),
  });
  let dueMs = performance.now();
  for (let at = begin; request.method === "GET" && at < end && !response.destroyed;) {
    const next = at < head.length ? head.subarray(at) : pattern.subarray((offset + at - head.length) % pattern.length);
    const chunk = next.subarray(0, Math.min(MiB, end - at));
    // A connection that has stalled gains no credit.
    dueMs = Math.max(dueMs + chunk.length / bytesPerMs, performance.now());
    await sleep(Math.max(0, dueMs - performance.now()));
    Atomics.add(counters, sent, BigInt(chunk.length));
    await new Promise((done) => response.write(chunk, done));
    at += chunk.length;
  }
  response.end();
}

function onRequest(request: IncomingMessage, response: ServerResponse): void {
  const count = Atomics.add(counters, open, 1n) + 1n;
  if (count > Atomics.load(counters, openMax)) Atomics.store(counters, openMax, count);
  response.once("close", () => Atomics.sub(counters, open, 1n));
  serve(request, response).catch(() => response.destroy());
}

async function listen(port: number, tls?: { certificate: string; key: string }): Promise<void> {
  const server = createWebServer(tls, onRequest);
  server.keepAliveTimeout = 0;
  await once(server.listen({ port, host: "127.0.0.1", reusePort: true, backlog: 4096 }), "listening");
}

if (isMainThread) {
  const options = { argv: process.argv.slice(2), workerData: counters.buffer };
  const threads = Array.from({ length: availableParallelism() }, () => new Worker(import.meta.filename, options));
  await Promise.all(threads.map((thread) => once(thread, "message")));
  process.stdout.write("ready\n");
} else {
  await listen(Number(httpPort));
  await listen(Number(httpsPort), { certificate, key });
  parentPort?.postMessage("listening");
}
