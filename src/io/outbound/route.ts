/**
 * The route of one connection: direct, through a proxy's CONNECT tunnel (https), or to a proxy that forwards each
 * request (http). `HttpClient` and the agents of third-party libraries both connect this way.
 *
 * The address guard does not apply to the proxy, which the operator chose, and cannot judge names that the proxy
 * resolves.
 */

import net from "node:net";
import type tls from "node:tls";
import { formatAddress } from "../../base/address.ts";
import type { HeadpondError } from "../../base/errors.ts";
import type { AddressGuard } from "../address-guard.ts";
import { clientKeyExchange } from "../tls/key-exchange.ts";
import { type Attempt, connectionFailure, proxyRefusal } from "./failures.ts";
import { rotatingLookup } from "./lookup.ts";
import { type Origin, type ProxyServer, proxyFor } from "./proxy-rules.ts";
import type { OutboundSettings } from "./settings.ts";
import { trustOf } from "./trust.ts";

export type RouteOptions = {
  /** Absent inside the cluster. */
  readonly outbound?: OutboundSettings | undefined;
  /** Restricts the addresses that may be dialled. */
  readonly guard?: AddressGuard | undefined;
  readonly signal?: AbortSignal | undefined;
};

/** The last step of a route, which the caller dials. */
export type Route = {
  /** For `net.connect` and `tls.connect`. */
  readonly target: net.TcpNetConnectOpts;
  /** More options for `tls.connect`, with the open tunnel as `socket`. Undefined for plain text. */
  readonly tls: tls.ConnectionOptions | undefined;
  /** Translates an error of this step. */
  readonly failure: (error: Error | undefined) => HeadpondError;
};

/** Node abandons each address but the last after 250 ms, which is less than a round trip to some regions. */
const addressTimeoutMs = 1500;

/** Opens the tunnel if one is needed. Rejects with `denied`, `invalid`, `unavailable` or the signal's reason. */
export async function openRoute(origin: Origin, { outbound, guard, signal }: RouteOptions): Promise<Route> {
  guard?.check(origin.host);
  const proxy = outbound === undefined ? undefined : proxyFor(outbound.proxies, origin);
  const attempt = { origin, proxy, isOutbound: outbound !== undefined };
  if (proxy === undefined) return routeTo(origin, attempt, { outbound, guard });
  const toProxy = routeTo(proxy, { ...attempt, isAtProxy: true }, { outbound });
  if (!origin.secure) return toProxy;
  const route = routeTo(origin, attempt, { outbound });
  const socket = await connectRoute(toProxy, signal);
  await requestTunnel(socket, { origin, proxy, failure: route.failure, signal });
  return { ...route, tls: { ...route.tls, socket } };
}

/** A plain-text connection through the proxy's CONNECT tunnel, for a caller that cannot address requests to the proxy. */
export async function openPlainTunnel(origin: Origin, proxy: ProxyServer, options: RouteOptions): Promise<net.Socket> {
  const toProxy = await openRoute(origin, options);
  const socket = await connectRoute(toProxy, options.signal);
  await requestTunnel(socket, { origin, proxy, failure: toProxy.failure, signal: options.signal });
  return socket;
}

/** Resolves when the socket is ready for use. The caller must then handle its errors. */
export function connectRoute(route: Route, signal: AbortSignal | undefined): Promise<net.Socket> {
  const { target, tls: secure, failure } = route;
  const socket =
    secure === undefined ? net.connect(target) : process.getBuiltinModule("node:tls").connect({ ...target, ...secure });
  socket.setNoDelay(true);
  socket.setKeepAlive(true, 15_000);
  return awaitStep(socket, failure, signal, (done) => {
    socket.once(secure === undefined ? "connect" : "secureConnect", () => done(socket));
  });
}

function routeTo(server: Origin, attempt: Attempt, { outbound, guard }: RouteOptions): Route {
  const { host, port, secure } = server;
  const lookup = outbound === undefined ? guard?.lookup : rotatingLookup(guard?.lookup);
  const trust = secure && outbound !== undefined ? trustOf(outbound.authorities) : undefined;
  // SNI does not allow an IP address, but it is still verified.
  const verified = {
    ...(net.isIP(host) === 0 && { servername: host }),
    ...(trust === undefined ? clientKeyExchange : { secureContext: trust.context }),
  };
  return {
    target: { host, port, autoSelectFamilyAttemptTimeout: addressTimeoutMs, lookup },
    tls: secure ? verified : undefined,
    failure: (error) => connectionFailure(error, { ...attempt, trustProblems: trust?.problems }),
  };
}

type Tunnel = {
  readonly origin: Origin;
  readonly proxy: ProxyServer;
  readonly failure: Route["failure"];
  readonly signal: AbortSignal | undefined;
};

/** Sends CONNECT (RFC 9110, 9.3.6). Destroys the socket if the proxy refuses. */
async function requestTunnel(socket: net.Socket, { origin, proxy, failure, signal }: Tunnel): Promise<void> {
  const authority = formatAddress(origin);
  const status = await awaitStep<number>(socket, failure, signal, (done, fail) => {
    const headers = { host: authority, connection: "keep-alive", ...proxy.headers };
    process
      .getBuiltinModule("node:http")
      .request({ method: "CONNECT", path: authority, headers, createConnection: () => socket })
      .on("connect", ({ statusCode = 0 }) => done(statusCode))
      .on("error", fail)
      .end();
  });
  if (status >= 200 && status < 300) return;
  socket.destroy();
  throw proxyRefusal(status, origin, proxy);
}

/** Waits for a step of the connection's setup. Destroys the socket if it fails or the signal fires. */
function awaitStep<T>(
  socket: net.Socket,
  failure: Route["failure"],
  signal: AbortSignal | undefined,
  start: (done: (result: T) => void, fail: (error: Error) => void) => void,
): Promise<T> {
  return new Promise((resolve, reject) => {
    const end = (error: Error): void => {
      signal?.removeEventListener("abort", onAbort);
      socket.destroy();
      reject(error);
    };
    const onAbort = (): void => end(signal?.reason as Error);
    const onClose = (): void => end(failure(undefined));
    const onError = (error: Error): void => end(failure(error));
    // The error listener stays, because the next owner may attach its own a tick later.
    socket.on("error", onError).once("close", onClose);
    if (signal?.aborted) return onAbort();
    signal?.addEventListener("abort", onAbort, { once: true });
    return start((result) => {
      signal?.removeEventListener("abort", onAbort);
      socket.off("close", onClose);
      resolve(result);
    }, onError);
  });
}
