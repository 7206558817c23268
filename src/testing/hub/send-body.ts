/** Sends a file over HTTP: whole, in ranges, compressed, or with injected faults. */

import type http from "node:http";
import { gzipSync } from "node:zlib";
import type { FakeContent } from "./fake-content.ts";

export type BodyFault =
  /** The connection breaks after this many body bytes. */
  | { readonly kind: "cut"; readonly afterBytes: number }
  /** The response stalls after this many body bytes. */
  | { readonly kind: "stall"; readonly afterBytes: number }
  /** The first byte is altered. */
  | { readonly kind: "corrupt" }
  /** The whole file, with 200. */
  | { readonly kind: "ignore-range" }
  /** Starts one byte later than requested, and declares that. */
  | { readonly kind: "wrong-range" };

export type Sending = {
  readonly request: http.IncomingMessage;
  readonly response: http.ServerResponse;
  readonly content: FakeContent;
  readonly headers: Readonly<Record<string, string>>;
  readonly fault: BodyFault | undefined;
  /** Text is compressed if the client accepts that, and ranges are then ignored. */
  readonly packsText: boolean;
  readonly plainGetBytesMax: number;
};

const pieceBytes = 1 << 20;
const packedBytesMin = 1000;

export async function sendBody(sending: Sending): Promise<void> {
  const { request, response, content, headers, fault } = sending;
  const { sizeBytes } = content;
  const accepts = String(request.headers["accept-encoding"] ?? "");
  if (sending.packsText && accepts.includes("gzip") && sizeBytes >= packedBytesMin) {
    const head = { ...headers, "content-encoding": "gzip", etag: `W/${headers["etag"]}` };
    response.writeHead(200, head).end(request.method === "HEAD" ? undefined : gzipSync(content.slice(0, sizeBytes)));
    return;
  }
  const range = fault?.kind === "ignore-range" ? undefined : rangeOf(request.headers.range, sizeBytes);
  if (range === "outside") {
    response.writeHead(416, { "content-range": `bytes */${sizeBytes}` }).end();
    return;
  }
  if (range === undefined && request.method === "GET" && sizeBytes > sending.plainGetBytesMax) {
    response.writeHead(400).end("the file is too large to be sent whole: ask for ranges");
    return;
  }
  const [asked, end] = range ?? [0, sizeBytes];
  const start = fault?.kind === "wrong-range" ? asked + 1 : asked;
  const said = range === undefined ? {} : { "content-range": `bytes ${start}-${end - 1}/${sizeBytes}` };
  const all = { "accept-ranges": "bytes", "content-length": end - start, ...headers, ...said };
  response.writeHead(range === undefined ? 200 : 206, all);
  if (request.method === "HEAD") {
    response.end();
    return;
  }
  const isPartial = fault?.kind === "cut" || fault?.kind === "stall";
  const stop = isPartial ? Math.min(end, start + fault.afterBytes) : end;
  response.flushHeaders();
  for (let at = start; at < stop && !response.destroyed; at += pieceBytes) {
    let piece = content.slice(at, Math.min(stop, at + pieceBytes));
    if (fault?.kind === "corrupt" && at === start) {
      piece = Uint8Array.from(piece);
      piece[0] = (piece[0] ?? 0) ^ 1;
    }
    // The callback also fires, with an error, if the reader has gone.
    await new Promise((resolve) => response.write(piece, resolve));
  }
  if (fault?.kind === "cut") response.socket?.destroySoon();
  else if (fault?.kind !== "stall") response.end();
}

/** `[start, end)`. Undefined: the whole, as for several ranges at once. */
function rangeOf(value: string | undefined, sizeBytes: number): readonly [number, number] | "outside" | undefined {
  // An empty file has none.
  if (sizeBytes === 0) return undefined;
  const [, first = "", last = ""] = /^bytes=(\d*)-(\d*)$/.exec(value ?? "") ?? [];
  if (first === "" && last === "") return undefined;
  const start = first === "" ? Math.max(0, sizeBytes - Number(last)) : Number(first);
  const end = first === "" || last === "" ? sizeBytes : Math.min(Number(last) + 1, sizeBytes);
  return start >= sizeBytes || end <= start ? "outside" : [start, end];
}
