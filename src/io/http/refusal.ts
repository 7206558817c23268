/** Sends a JSON error response to a request that node:http cannot parse, and closes its connection. */

import { isUtf8 } from "node:buffer";
import type nodeHttp from "node:http";
import type net from "node:net";
import type { Duplex } from "node:stream";
import { HeadpondError } from "../../base/errors.ts";

type ParseError = Error & { readonly code?: string; readonly rawPacket?: Uint8Array };
type Refusal = { readonly status: number; readonly error: HeadpondError; readonly location?: string };

const reasons: Readonly<Record<number, string>> = {
  308: "Permanent Redirect",
  400: "Bad Request",
  408: "Request Timeout",
  431: "Request Header Fields Too Large",
};

/** For the event `clientError`. */
export function refuseUnparsed(thrown: ParseError, connection: Duplex): void {
  const socket = connection as net.Socket;
  // Only this internal property exposes the current response. An error cannot be sent in the middle of one.
  const answering = (socket as { _httpMessage?: nodeHttp.ServerResponse })._httpMessage?.headersSent === true;
  if (answering || !socket.writable || thrown.code === "ECONNRESET") {
    socket.destroy();
    return;
  }
  const { status, error, location } = refusalOf(thrown);
  const body = Buffer.from(JSON.stringify(error));
  const head = [
    `HTTP/1.1 ${status} ${reasons[status]}`,
    "content-type: application/json",
    `content-length: ${body.length}`,
    ...(location === undefined ? [] : [`location: ${location}`]),
    "connection: close",
  ];
  socket.write(Buffer.concat([Buffer.from(`${head.join("\r\n")}\r\n\r\n`), body]));
  // Close both directions, or a half-open client would keep the connection.
  socket.destroySoon();
}

function refusalOf({ code, message, rawPacket }: ParseError): Refusal {
  if (code === "HPE_HEADER_OVERFLOW")
    return { status: 431, error: new HeadpondError("invalid", "the head of the request is too large") };
  if (code === "ERR_HTTP_REQUEST_TIMEOUT")
    return { status: 408, error: new HeadpondError("timeout", "the request was not received completely in time") };
  const isTarget = code === "HPE_INVALID_URL";
  const hint = isTarget ? ": percent-encode spaces and non-ASCII characters (UTF-8) in the path" : "";
  const error = new HeadpondError("invalid", `not a request of HTTP/1.1 (${message})${hint}`);
  const location = isTarget && rawPacket !== undefined ? encodedTarget(rawPacket) : undefined;
  return location === undefined ? { status: 400, error } : { status: 308, error, location };
}

/**
 * Some clients (curl) send non-ASCII names unescaped. Returns the percent-encoded target to redirect them to, as a
 * relative URL because a proxy may have added a path prefix. Undefined if the target cannot be recovered.
 */
function encodedTarget(packet: Uint8Array): string | undefined {
  const text = Buffer.from(packet.buffer, packet.byteOffset, packet.byteLength).toString("latin1", 0, 16_384);
  const target = /^[A-Z]+ (\/[^ \r\n]*) HTTP\/1\.[01]\r?\n/.exec(text)?.[1];
  if (target === undefined || !isUtf8(Buffer.from(target, "latin1"))) return undefined;
  const encoded = target.replace(
    /[^!-~]|["#<>\\^`{|}]/g,
    (byte) => `%${Buffer.from(byte, "latin1").toString("hex").toUpperCase()}`,
  );
  const [path = ""] = encoded.split("?", 1);
  const depth = path.split("/").length - 2;
  // The leading dot keeps a name from being read as a scheme or host.
  return `${depth === 0 ? "./" : "../".repeat(depth)}${encoded.replace(/^\/+/, "")}`;
}
