/**
 * The real network: TCP on node:net, with TLS between cluster nodes if enabled. Keep-alive probes detect dead peers;
 * detecting an unresponsive one is left to the caller.
 */

import net from "node:net";
import type tls from "node:tls";
import { type Address, formatAddress } from "../base/address.ts";
import { errnoOf } from "../base/errors.ts";
import type { AddressGuard } from "./address-guard.ts";
import type { Connection, Listener, Network } from "./network.ts";
import { tunnelIfUnreachable } from "./outbound/fallback-proxy.ts";
import type { ProxySettings } from "./outbound/proxy-rules.ts";
import { prepareSocketOwners } from "./system/socket-owner.ts";
import { type Refused, TcpConnection } from "./tcp-connection.ts";
import type { MutualTls } from "./tls/mutual-tls.ts";
import { HandshakeEnded } from "./tls/reasons.ts";
import { TlsListener } from "./tls/tls-listener.ts";

export type TcpLimits = {
  /** Open connections per listener; more are closed immediately. */
  readonly connectionsMax: number;
  /** Bytes queued on one connection before `write` returns false. */
  readonly writeBufferBytes: number;
};

const defaultLimits: TcpLimits = { connectionsMax: 20_000, writeBufferBytes: 256 * 1024 };

export class TcpNetwork implements Network {
  readonly #limits: TcpLimits;
  readonly #reusePort: boolean;
  readonly #fallbackProxies: ProxySettings | undefined;
  readonly tls: MutualTls | undefined;
  readonly guard: AddressGuard | undefined;

  /** `guard` restricts outgoing addresses. With `reusePort`, Linux balances connections over several listeners. */
  constructor(
    options: {
      readonly limits?: Partial<TcpLimits>;
      readonly reusePort?: boolean;
      /** For TLS connections to another cluster that cannot be reached directly. */
      readonly fallbackProxies?: ProxySettings | undefined;
      readonly tls?: MutualTls | undefined;
      readonly guard?: AddressGuard | undefined;
    } = {},
  ) {
    this.tls = options.tls;
    this.#fallbackProxies = options.fallbackProxies;
    this.guard = options.guard;
    this.#limits = { ...defaultLimits, ...options.limits };
    this.#reusePort = options.reusePort ?? false;
  }

  connect(address: Address, signal?: AbortSignal): Promise<Connection> {
    try {
      this.guard?.check(address.host);
    } catch (error) {
      return Promise.reject(error as Error);
    }
    const lookup = this.guard === undefined ? {} : { lookup: this.guard.lookup };
    // Node passes `highWaterMark` to the stream, although its types omit it.
    const options = { host: address.host, port: address.port, highWaterMark: this.#limits.writeBufferBytes, ...lookup };
    const dial = async (secure: tls.ConnectionOptions | undefined): Promise<Connection> => {
      if (secure === undefined) {
        const refused: Refused = (refusal) => this.tls?.refusedPlain(address, refusal) ?? refusal;
        return established(() => net.connect(options), { address, event: "connect", signal, refused });
      }
      const { connect } = process.getBuiltinModule("node:tls");
      const proxies = this.#fallbackProxies;
      const tunnel = proxies && (await tunnelIfUnreachable(address, proxies, { guard: this.guard, signal }));
      const open = (): net.Socket => {
        const socket = connect({ ...options, ...secure, ...(tunnel && { socket: tunnel }) });
        return socket.once("secureConnect", () => this.tls?.watch(socket));
      };
      return established(open, { address, event: "secureConnect", signal });
    };
    return this.tls === undefined ? dial(undefined) : this.tls.reach(address, dial);
  }

  async listen(
    address: Address,
    onConnection: (connection: Connection) => void,
    knowsCallers?: () => boolean,
  ): Promise<Listener> {
    const onSocket = (socket: net.Socket): void => onConnection(new TcpConnection(socket));
    const tlsListener =
      this.tls === undefined ? undefined : new TlsListener({ tls: this.tls, admits: "nodes", onSocket, knowsCallers });
    const server = net.createServer({ highWaterMark: this.#limits.writeBufferBytes }, (socket) => {
      if (tlsListener === undefined) onSocket(socket);
      else tlsListener.receive(socket);
    });
    server.maxConnections = this.#limits.connectionsMax;
    await listenOn(server, { ...address, reusePort: this.#reusePort });
    const close = async (): Promise<void> => {
      server.close();
      tlsListener?.close();
    };
    return { address: boundAddress(server), close };
  }
}

const stateAfter = { connect: "open", secureConnect: "secure" };

/** Resolves with the connection once `event` fires. Rejects with Node's `code`, or when the signal fires. */
export function established(
  dial: () => net.Socket,
  {
    address,
    event,
    signal,
    refused = (refusal) => refusal,
  }: {
    readonly address: Address;
    readonly event: "connect" | "secureConnect";
    readonly signal: AbortSignal | undefined;
    readonly refused?: Refused;
  },
): Promise<Connection> {
  return new Promise((resolve, reject) => {
    if (signal?.aborted) {
      reject(signal.reason as Error);
      return;
    }
    const socket = dial();
    const settled = (): void => {
      signal?.removeEventListener("abort", onAbort);
      socket.off("error", onError);
      socket.off("close", onClose);
    };
    const onAbort = (): void => {
      settled();
      socket.on("error", () => {});
      socket.destroy();
      reject(signal?.reason as Error);
    };
    const onError = (error: Error): void => {
      settled();
      reject(error);
    };
    const onClose = (): void => {
      const message = `${formatAddress(address)} ended the connection before it was ${stateAfter[event]}`;
      onError(event === "secureConnect" ? new HandshakeEnded(message) : new Error(message));
    };
    signal?.addEventListener("abort", onAbort, { once: true });
    socket.once("error", onError);
    socket.once("close", onClose);
    socket.once(event, () => {
      settled();
      resolve(new TcpConnection(socket, { refused }));
    });
  });
}

/**
 * Resolves when `server` listens; rejects with Node's `code` (`EADDRINUSE`, ...). `::` stands for both families, or
 * for IPv4 alone if the kernel has no IPv6.
 */
export async function listenOn(server: net.Server, options: net.ListenOptions): Promise<void> {
  await prepareSocketOwners();
  try {
    await listenOnce(server, options);
  } catch (error) {
    if (options.host !== "::" || errnoOf(error) !== "EAFNOSUPPORT") throw error;
    await listenOnce(server, { ...options, host: "0.0.0.0" });
  }
}

function listenOnce(server: net.Server, options: net.ListenOptions): Promise<void> {
  return new Promise((resolve, reject) => {
    server.once("error", reject);
    server.listen({ backlog: 4096, ...options }, () => {
      server.off("error", reject);
      // Later errors (out of descriptors on accept) cost one connection, not the process.
      server.on("error", () => {});
      resolve();
    });
  });
}

export function boundAddress(server: net.Server): Address {
  const { address, port } = server.address() as net.AddressInfo;
  return { host: address, port };
}
