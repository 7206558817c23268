/** Serves HTTP and the framed RPC on one port. HTTP connections start with a method name, and no RPC frame does. */

import net from "node:net";
import type { Address } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import type { IoThreads } from "../io-threads.ts";
import type { Connection, Listener } from "../network.ts";
import { TcpConnection } from "../tcp-connection.ts";
import { boundAddress, listenOn } from "../tcp-network.ts";
import type { MutualTls } from "../tls/mutual-tls.ts";
import { type PlainException, TlsListener } from "../tls/tls-listener.ts";
import type { HttpServer } from "./server.ts";

const methods = ["GET ", "HEAD ", "PUT ", "POST ", "DELETE ", "OPTIONS ", "PATCH ", "CONNECT ", "TRACE "];

export type SharedPortOptions = {
  readonly http: HttpServer;
  /** Receives every non-HTTP connection. Its first bytes arrive through `onData` as usual. */
  readonly onConnection: (connection: Connection) => void;
  readonly clock: Clock;
  /** Timeout for a connection's first bytes. */
  readonly firstByteTimeoutMs?: number;
  readonly connectionsMax?: number;
  readonly reusePort?: boolean;
  /** The cluster's TLS settings. If TLS is on, clients need a cluster certificate. */
  readonly tls?: MutualTls | undefined;
  /** Whether clients without a certificate are admitted too, because the handlers authenticate them. */
  readonly knowsCallers?: () => boolean;
  readonly plainException?: PlainException | undefined;
  /** Threads that terminate TLS. */
  readonly threads?: IoThreads | undefined;
};

/** Closing the listener stops accepting; existing connections and the HTTP server continue. */
export async function listenShared(address: Address, options: SharedPortOptions): Promise<Listener> {
  const { http, onConnection, clock, firstByteTimeoutMs = 20_000 } = options;
  const undecided = new Set<net.Socket>();
  const onSocket = (socket: net.Socket): void => {
    const timer = clock.timer(firstByteTimeoutMs, () => {
      socket.destroy(new HeadpondError("timeout", `nothing came for ${firstByteTimeoutMs} ms`));
    });
    const onError = (): void => void socket.destroy();
    let first = Buffer.alloc(0);
    undecided.add(socket);
    const decided = (): void => {
      timer.clear();
      undecided.delete(socket);
      socket.off("readable", onReadable);
      socket.off("close", decided);
      socket.off("error", onError);
    };
    const onReadable = (): void => {
      const chunk = socket.read() as Buffer | null;
      if (chunk === null) return;
      first = Buffer.concat([first, chunk]);
      const verdict = speaksHttp(first);
      if (verdict === undefined) return;
      decided();
      socket.unshift(first);
      if (verdict) http.handleConnection(socket);
      else onConnection(new TcpConnection(socket));
    };
    socket.on("error", onError);
    socket.on("close", decided);
    socket.on("readable", onReadable);
  };
  const { tls, threads, plainException, knowsCallers, connectionsMax = 20_000 } = options;
  const tlsListener =
    tls === undefined
      ? undefined
      : new TlsListener({ tls, admits: "nodes", onSocket, threads, plainException, knowsCallers, connectionsMax });
  const server = net.createServer({ noDelay: true }, (socket) => {
    if (tlsListener === undefined) onSocket(socket);
    else tlsListener.receive(socket);
  });
  server.maxConnections = connectionsMax;
  await listenOn(server, { ...address, reusePort: options.reusePort ?? false });
  return {
    address: boundAddress(server),
    close: async () => {
      server.close();
      tlsListener?.close();
      for (const socket of undecided) socket.destroy();
    },
  };
}

/** Undefined if there are too few bytes to decide. */
function speaksHttp(first: Uint8Array): boolean | undefined {
  const text = Buffer.from(first.buffer, first.byteOffset, Math.min(first.length, 8)).toString("latin1");
  if (methods.some((method) => text.startsWith(method.slice(0, 8)))) return true;
  return methods.some((method) => method.startsWith(text)) ? undefined : false;
}
