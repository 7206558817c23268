/**
 * A rate-limited HTTP origin that stands in for an object store. Serves ranges of one pseudo-random file from memory,
 * prints its port, and reports the body bytes sent at `GET /count`. For names that start with `late`, one response in
 * 40 slows to a crawl halfway. Names that start with `paced` get 2 MB/s per connection, and those that also end with
 * `.small` have only 128 KiB. Names that start with `bucket` get 50 MB/s per connection, after 40 ms.
 *
 * Usage: `node limited-origin.ts FILE_BYTES BYTES_PER_SECOND [CERTIFICATE KEY]`. The rate may be `Infinity`.
 */

import { readFileSync } from "node:fs";
import { createServer, type RequestListener } from "node:http";
import { createServer as createSecureServer } from "node:https";
import { Random } from "../../src/base/random.ts";
import { pace } from "./pace.ts";

const largeBytes = Number(process.argv[2]);
const pay = pace(Number(process.argv[3]));
const [certificate, key] = process.argv.slice(4);
const chunkBytes = 256 * 1024;
const pattern = Buffer.from(new Random(11).bytes(4 * 1024 * 1024 + 7));

const lateEvery = 40;
const crawlBytesPerSecond = 100e3;
const pacedBytesPerSecond = 2e6;
const bucketBytesPerMs = 50e3;
const bucketFirstByteMs = 40;
const smallBytes = 128 * 1024;

let sentBytes = 0;
let requests = 0;
let lateRequests = 0;

/** Byte `i` of the file is byte `i % pattern.length` of the pattern. */
function slice(position: number, length: number): Buffer {
  const at = position % pattern.length;
  return pattern.subarray(at, Math.min(pattern.length, at + length));
}

const answer: RequestListener = (request, response) => {
  void (async () => {
    if (request.url === "/count") {
      response.end(JSON.stringify({ sentBytes, requests }));
      return;
    }
    if (request.url === "/") {
      response.writeHead(200, { "content-type": "text/html" });
      response.end("<html><body>any name below is the one file</body></html>");
      return;
    }
    const isPaced = request.url?.startsWith("/paced") === true;
    const fileBytes = isPaced && request.url?.endsWith(".small") === true ? smallBytes : largeBytes;
    const match = /^bytes=([0-9]+)-([0-9]*)$/.exec(request.headers.range ?? "");
    const begin = match === null ? 0 : Number(match[1]);
    const end = match === null || match[2] === "" ? fileBytes : Math.min(fileBytes, Number(match[2]) + 1);
    response.writeHead(match === null ? 200 : 206, {
      "content-length": end - begin,
      etag: '"origin-1"',
      "accept-ranges": "bytes",
      "last-modified": new Date(1_700_000_000_000).toUTCString(),
      ...(match === null ? {} : { "content-range": `bytes ${begin}-${end - 1}/${fileBytes}` }),
    });
    if (request.method === "HEAD") {
      response.end();
      return;
    }
    requests++;
    const isLate = request.url?.startsWith("/late") === true && ++lateRequests % lateEvery === 0;
    const isBucket = request.url?.startsWith("/bucket") === true;
    let dueMs = performance.now() + bucketFirstByteMs;
    for (let position = begin; position < end;) {
      const crawls = isLate && position >= (begin + end) / 2;
      const chunk = slice(position, Math.min(crawls ? crawlBytesPerSecond / 10 : chunkBytes, end - position));
      if (isBucket) {
        // A connection that has stalled gains no credit.
        dueMs = Math.max(dueMs + chunk.length / bucketBytesPerMs, performance.now());
        await new Promise((done) => setTimeout(done, Math.max(0, dueMs - performance.now())));
      }
      if (crawls) await new Promise((done) => setTimeout(done, 100));
      else if (isPaced) await new Promise((done) => setTimeout(done, (chunk.length / pacedBytesPerSecond) * 1000));
      else await pay(chunk.length);
      sentBytes += chunk.length;
      position += chunk.length;
      if (!response.write(chunk)) await new Promise((done) => response.once("drain", done));
      if (response.destroyed) return;
    }
    response.end();
  })();
};
const server =
  certificate === undefined || key === undefined
    ? createServer(answer)
    : createSecureServer({ cert: readFileSync(certificate), key: readFileSync(key) }, answer);
server.listen(0, "127.0.0.1", () => process.stdout.write(`${(server.address() as { port: number }).port}\n`));
