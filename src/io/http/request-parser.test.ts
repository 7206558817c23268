/** The request parser, compared with node:http's (llhttp) on valid and on damaged requests. */

import assert from "node:assert/strict";
import http from "node:http";
import { Duplex } from "node:stream";
import { test } from "node:test";
import * as fc from "fast-check";
import { testSeed } from "../../testing/seed.ts";
import { Refusal } from "./refusal.ts";
import { HttpRequestParser } from "./request-parser.ts";

type Parsed = { method: string; target: string; headers: object; body: string };

/** The first request of `text`, fed in pieces. Undefined if it is incomplete. */
function parse(text: string, pieceBytes = text.length): Parsed | "refused" | undefined {
  const parsed: Parsed = { method: "", target: "", headers: {}, body: "" };
  const parser = new HttpRequestParser(8192, {
    onHead: ({ method, target, headers }) => Object.assign(parsed, { method, target, headers: { ...headers } }),
    onBody: (bytes) => {
      parsed.body += Buffer.from(bytes).toString("latin1");
      return bytes.length;
    },
    onEnd: () => {},
  });
  const bytes = Buffer.from(text, "latin1");
  try {
    for (let at = 0; at < bytes.length && !parser.ended;) at += parser.feed(bytes.subarray(at, at + pieceBytes));
  } catch (error) {
    assert.ok(error instanceof Refusal, String(error));
    return "refused";
  }
  return parser.ended ? parsed : undefined;
}

/** The first request as node:http sees it. Undefined if it is incomplete or refused. */
async function parseWithNode(text: string): Promise<Parsed | undefined> {
  let first: http.IncomingMessage | undefined;
  let body = "";
  const server = http.createServer((request) => {
    if (first !== undefined) return;
    first = request;
    request.on("data", (bytes: Buffer) => (body += bytes.toString("latin1"))).on("error", () => {});
  });
  const socket = new Duplex({ read: () => {}, write: (_bytes, _encoding, done) => done() });
  server.on("clientError", () => {}).emit("connection", socket);
  socket.push(Buffer.from(text, "latin1"));
  await new Promise((resolve) => setImmediate(resolve));
  socket.destroy();
  if (first?.complete !== true) return undefined;
  return { method: first.method ?? "", target: first.url ?? "", headers: { ...first.headers }, body };
}

const seed = testSeed();
const field = fc.tuple(
  fc.constantFrom("Range", "x-amz-meta-a", "X-Amz-Meta-A", "Authorization", "cookie", "constructor"),
  fc.constantFrom("", " ", "\t "),
  fc.stringMatching(/^[!-~\xe9][ -~]{0,8}$/),
);
const requests = fc
  .record({
    line: fc.constantFrom("GET /a?b=c", "PUT /a%20b/", "POST http://h/x", "OPTIONS *"),
    fields: fc.array(field, { maxLength: 4 }),
    chunks: fc.array(fc.stringMatching(/^[a0\r\n]{1,20}$/), { maxLength: 3 }),
    isChunked: fc.boolean(),
  })
  .map(({ line, fields, chunks, isChunked }) => {
    const head = `${line} HTTP/1.1\r\nHost: h\r\n${fields.map(([name, gap, value]) => `${name}:${gap}${value}\r\n`).join("")}`;
    if (!isChunked) return `${head}Content-Length: ${chunks.join("").length}\r\n\r\n${chunks.join("")}`;
    const body = chunks.map((chunk) => `${chunk.length.toString(16)};x=y\r\n${chunk}\r\n`).join("");
    return `${head}Transfer-Encoding: chunked\r\n\r\n${body}0\r\nx-sum: 1\r\n\r\n`;
  });

test("a valid request parses as with node:http, however it is split", async (context) => {
  context.diagnostic(`seed ${seed}`);
  const property = fc.property(requests, fc.integer({ min: 1, max: 300 }), async (text, pieceBytes) => {
    assert.deepEqual(parse(text, pieceBytes), (await parseWithNode(text)) ?? "refused by node:http");
  });
  await fc.assert(property, { seed, numRuns: 200 });
});

test("a damaged request is refused, or has the same body as with node:http", async () => {
  const edits = fc.tuple(fc.nat(), fc.nat(2), fc.constantFrom("", "\r", "\n", "\r\n", " ", "\t", "\0", ":", "1", ","));
  const property = fc.property(requests, edits, async (valid, [position, removed, added]) => {
    const at = 1 + (position % valid.length);
    const text = valid.slice(0, at) + added + valid.slice(at + removed);
    const [ours, theirs] = [parse(text), await parseWithNode(text)];
    if (typeof ours === "object" && theirs !== undefined) assert.equal(ours.body, theirs.body);
  });
  await fc.assert(property, { seed, numRuns: 500 });
});

test("requests that a proxy could frame differently are refused", () => {
  const put = "PUT / HTTP/1.1\r\nhost: h\r\n";
  const chunked = `${put}transfer-encoding: chunked\r\n\r\n`;
  for (const text of [
    `${put}content-length: 1\r\ncontent-length: 1\r\n\r\na`,
    `${put}content-length: 1, 1\r\n\r\na`,
    `${put}content-length: +1\r\n\r\na`,
    `${put}content-length:\r\n\r\n`,
    `${put}content-length : 1\r\n\r\na`,
    `${put}content-length: 1\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n`,
    `${put}transfer-encoding: chunked\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n`,
    `${put}transfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n`,
    `${put}transfer-encoding: chunked\xa0\r\n\r\n0\r\n\r\n`,
    `${put}x: a\r\n content-length: 1\r\n\r\na`,
    `${put}x: a\ncontent-length: 1\r\n\r\na`,
    `${put}x: a\rcontent-length: 1\r\n\r\na`,
    `${put}x: a\0\r\n\r\n`,
    `${put}host: other\r\n\r\n`,
    `${chunked}1\na\r\n0\r\n\r\n`,
    `${chunked}1;x\ra\r\n0\r\n\r\n`,
    `${chunked}1\r\nab\r\n0\r\n\r\n`,
    `${chunked}0x1\r\na\r\n0\r\n\r\n`,
    `${chunked}0\r\nGET / HTTP/1.1\r\n\r\n`,
    "PUT / HTTP/1.0\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
    "GET / HTTP/1.1\r\n\r\n",
    "GET / HTTP/1.1\nhost: h\n\n",
    "GET /a b HTTP/1.1\r\nhost: h\r\n\r\n",
    `${put}${"a:\r\n".repeat(1000)}\r\n`,
    "PRI * HTTP/2.0\r\n\r\n",
  ]) {
    for (const pieceBytes of [1, text.length]) assert.equal(parse(text, pieceBytes), "refused", JSON.stringify(text));
  }
});

test("unusual but unambiguous requests parse as with node:http", async () => {
  const put = "PUT / HTTP/1.1\r\nhost: h\r\n";
  const chunked = `${put}transfer-encoding: chunked\r\n\r\n`;
  for (const text of [
    `${chunked}0000000000000001\r\na\r\n0000000000000000\r\n\r\n`,
    `${chunked}1;signature=${"x".repeat(4000)}\r\na\r\n0\r\n\r\n`,
    `${put}content-length: 00000000000000000001\r\n\r\na`,
    `${put}host: h\r\n\r\n`,
    `${put}expect: 100-continue\r\nexpect: 100-continue\r\ncontent-length: 1\r\n\r\na`,
    "GET  /a  HTTP/1.1\r\nhost: h\r\n\r\n",
  ]) {
    const expected = (await parseWithNode(text)) ?? "refused by node:http";
    for (const pieceBytes of [1, text.length]) assert.deepEqual(parse(text, pieceBytes), expected, text.slice(0, 100));
  }
});
