/**
 * Makes one unary gRPC call (https://grpc.github.io/grpc/core/md_doc__p_r_o_t_o_c_o_l-_h_t_t_p2.html) on a connection of
 * its own. Batches are seconds apart, so a kept connection would save little. It uses the proxies and CAs of all other
 * outbound traffic, which grpc-js cannot.
 */

import { connect, type IncomingHttpHeaders } from "node:http2";
import { HeadpondError } from "../../base/errors.ts";
import { readProxySettings } from "../outbound/proxy-rules.ts";
import { connectRoute, openRoute } from "../outbound/route.ts";
import type { OutboundSettings } from "../outbound/settings.ts";

export type GrpcCall = {
  /** Its path is the method. */
  readonly url: URL;
  readonly headers: Readonly<Record<string, string>>;
  readonly message: Uint8Array;
  /** `message` is compressed with gzip. */
  readonly isCompressed: boolean;
  readonly responseBytesMax: number;
  readonly outbound: OutboundSettings;
  readonly signal: AbortSignal;
};

/** A message's flag for compression, and its length. */
const prefixBytes = 5;
/** The statuses that OTLP defines as temporary. */
const temporaryStatuses = ["1", "4", "10", "11", "14", "15"];
const statusNames: Readonly<Record<string, string>> = {
  3: "INVALID_ARGUMENT",
  7: "PERMISSION_DENIED",
  8: "RESOURCE_EXHAUSTED",
  12: "UNIMPLEMENTED",
  14: "UNAVAILABLE",
  16: "UNAUTHENTICATED",
};

/** Resolves with the response message; it is empty if it was compressed or too long. */
export async function callGrpc(call: GrpcCall): Promise<Uint8Array> {
  const { url, headers, message, isCompressed, responseBytesMax, signal } = call;
  const socket = await dial(call);
  const session = connect(url.origin, { createConnection: () => socket });
  const { promise: ended, resolve, reject } = Promise.withResolvers<void>();
  const onAbort = (): void => reject(signal.reason);
  const onError = ({ message: text }: Error): void =>
    reject(new HeadpondError("unavailable", `the gRPC call failed: ${text}`));
  const received: IncomingHttpHeaders = {};
  let body = Buffer.alloc(0);
  try {
    signal.addEventListener("abort", onAbort);
    session.on("error", onError);
    const prefix = Buffer.of(Number(isCompressed), 0, 0, 0, 0);
    prefix.writeUInt32BE(message.length, 1);
    session
      .request({
        ...headers,
        ":method": "POST",
        ":path": url.pathname,
        "content-type": "application/grpc",
        te: "trailers",
        ...(isCompressed && { "grpc-encoding": "gzip" }),
      })
      // An error without a body has its status among the headers.
      .on("response", (fields) => Object.assign(received, fields))
      .on("trailers", (fields) => Object.assign(received, fields))
      .on("data", (chunk: Buffer) => {
        if (body.length < responseBytesMax) body = Buffer.concat([body, chunk]);
      })
      .on("error", onError)
      .on("end", resolve)
      .on("close", resolve)
      .end(Buffer.concat([prefix, message]));
    await ended;
  } finally {
    signal.removeEventListener("abort", onAbort);
    session.destroy();
  }
  if (received["grpc-status"] !== "0") throw refusal(received);
  return body[0] === 0 && body.length < responseBytesMax ? body.subarray(prefixBytes) : new Uint8Array();
}

async function dial({ url, outbound, signal }: GrpcCall) {
  const secure = url.protocol === "https:";
  const origin = { secure, host: url.hostname.replace(/^\[|\]$/g, ""), port: Number(url.port) || (secure ? 443 : 80) };
  // A proxy forwards plain text as HTTP/1, which cannot carry gRPC.
  const proxies = secure ? outbound.proxies : readProxySettings({});
  const route = await openRoute(origin, { outbound: { ...outbound, proxies }, signal });
  return connectRoute({ ...route, tls: route.tls && { ...route.tls, ALPNProtocols: ["h2"] } }, signal);
}

/** `grpc-message` is not shown, because it may repeat the credentials. */
function refusal({ "grpc-status": status, ":status": httpStatus }: IncomingHttpHeaders): HeadpondError {
  if (typeof status !== "string") {
    const what = httpStatus === undefined ? "closed the connection" : `responded with HTTP status ${httpStatus}`;
    return new HeadpondError("unavailable", `the collector ${what}, without a gRPC status`);
  }
  const message = `the collector responded with gRPC status ${statusNames[status] ?? Number(status)}`;
  return new HeadpondError("unavailable", message, { retryable: temporaryStatuses.includes(status) });
}
