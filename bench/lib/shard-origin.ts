/**
 * An S3 bucket in memory that holds one model: `s3://bucket/model/shard-N`, each with different pseudo-random bytes and
 * a whole-object checksum. `/plain` is one object of the model's size, for the plain relays. Prints its port.
 *
 * Usage: `node shard-origin.ts SHARDS SHARD_BYTES DIGEST|none BYTES_PER_SECOND [CERTIFICATE KEY]`.
 */

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { createServer as createTlsServer } from "node:https";
import type { AddressInfo } from "node:net";
import type { ContentDigest } from "../../src/base/file.ts";
import { Random } from "../../src/base/random.ts";
import { KiB, MiB } from "../../src/base/units.ts";
import { streamingDigest } from "../../src/io/hash/streaming-digest.ts";
import { pace } from "./pace.ts";

type StoredObject = { readonly sizeBytes: number; readonly shift: number; readonly checksum: Record<string, string> };

const shardCount = Number(process.argv[2]);
const shardBytes = Number(process.argv[3]);
const algorithm = process.argv[4] as ContentDigest["algorithm"] | "none";
const pay = pace(Number(process.argv[5]));
const [certificate, privateKey] = process.argv.slice(6).map((path) => readFileSync(path));
const pattern = Buffer.from(new Random(11).bytes(4 * MiB + 7));
const modified = new Date(1_700_000_000_000);

function* chunks(shift: number, begin: number, end: number): Generator<Buffer> {
  for (let position = begin; position < end;) {
    const at = (position + shift) % pattern.length;
    const chunk = pattern.subarray(at, at + Math.min(512 * KiB, end - position));
    position += chunk.length;
    yield chunk;
  }
}

function checksumHeaders(shift: number): Record<string, string> {
  if (algorithm === "none") return {};
  const digest = streamingDigest(algorithm);
  for (const chunk of chunks(shift, 0, shardBytes)) digest.update(chunk);
  const value = Buffer.from(digest.hex(), "hex").toString("base64");
  return { [`x-amz-checksum-${algorithm}`]: value, "x-amz-checksum-type": "FULL_OBJECT" };
}

const shards = new Map<string, StoredObject>();
for (let i = 0; i < shardCount; i++) {
  const shift = (i + 1) * 1001;
  const name = `model/shard-${String(i).padStart(2, "0")}`;
  shards.set(name, { sizeBytes: shardBytes, shift, checksum: checksumHeaders(shift) });
}
const whole: StoredObject = { sizeBytes: shardCount * shardBytes, shift: 0, checksum: {} };

function listing(query: URLSearchParams): string {
  const prefix = query.get("prefix") ?? "";
  const matches = [...shards].filter(([key]) => key.startsWith(prefix));
  const entries =
    query.has("delimiter") && !prefix.includes("/") && matches.length > 0
      ? ["<CommonPrefixes><Prefix>model/</Prefix></CommonPrefixes>"]
      : matches.map(
          ([key, { shift }]) =>
            `<Contents><Key>${key}</Key><Size>${shardBytes}</Size><ETag>"e${shift}"</ETag><LastModified>${modified.toISOString()}</LastModified></Contents>`,
        );
  return `<ListBucketResult><IsTruncated>false</IsTruncated>${entries.join("")}</ListBucketResult>`;
}

async function serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
  const { pathname, searchParams } = new URL(request.url ?? "", "http://origin");
  if (/^\/bucket\/?$/.test(pathname)) return void response.end(listing(searchParams));
  const object = pathname === "/plain" ? whole : shards.get(pathname.slice("/bucket/".length));
  if (object === undefined) return void response.writeHead(404).end();
  const { sizeBytes, shift, checksum } = object;
  const range = /^bytes=([0-9]+)-([0-9]*)$/.exec(request.headers.range ?? "");
  const begin = Number(range?.[1] ?? 0);
  const end = range?.[2] ? Math.min(sizeBytes, Number(range[2]) + 1) : sizeBytes;
  response.writeHead(range === null ? 200 : 206, {
    "content-length": end - begin,
    etag: `"e${shift}"`,
    "last-modified": modified.toUTCString(),
    ...(range === null ? checksum : { "content-range": `bytes ${begin}-${end - 1}/${sizeBytes}` }),
  });
  if (request.method !== "HEAD") {
    for (const chunk of chunks(shift, begin, end)) {
      await pay(chunk.length);
      if (!response.write(chunk)) await once(response, "drain");
    }
  }
  response.end();
}

const onRequest = (request: IncomingMessage, response: ServerResponse): void =>
  void serve(request, response).catch(() => response.destroy());
const server =
  certificate === undefined
    ? createServer(onRequest)
    : createTlsServer({ cert: certificate, key: privateKey }, onRequest);
server.keepAliveTimeout = 0;
server.listen(0, "127.0.0.1", () => process.stdout.write(`${(server.address() as AddressInfo).port}\n`));
