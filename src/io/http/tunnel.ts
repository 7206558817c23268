/**
 * TCP tunnels through a master's HTTP port (docs/formats/tunnel.md), for a client that can reach nothing else, such as a
 * laptop with `kubectl port-forward`. The master only copies bytes: TLS and authentication inside a tunnel are those of
 * a direct connection, so the master's own certificate never speaks for the client.
 */

import net from "node:net";
import { type Address, formatAddress, isLoopback } from "../../base/address.ts";
import { errorFromDocument, HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import type { Logger } from "../logger.ts";
import type { Connection, Listener, Network } from "../network.ts";
import { TcpConnection } from "../tcp-connection.ts";
import { certificatesIn, holderOf, isIssuedBy } from "../tls/certificates.ts";
import { clientKeyExchange } from "../tls/key-exchange.ts";
import { MutualTls } from "../tls/mutual-tls.ts";
import { explained } from "../tls/reasons.ts";
import type { HttpResponse } from "./response.ts";

export const tunnelPath = "/api/v1/tunnel";
export const tunnelProtocol = "headpond-tunnel";

const caHeader = "x-headpond-ca";
const serverNameHeader = "x-headpond-server-name";
/** The response's head has the CA certificates. */
const replyBytesMax = 256 * 1024;
const dialTimeoutMs = 5000;

/** Connects to `to`, and joins it to the client until either side ends. Throws `unavailable` before any response. */
export async function serveTunnel(
  response: HttpResponse,
  to: Address,
  options: {
    readonly tls: MutualTls | undefined;
    readonly clock: Clock;
    readonly signal?: AbortSignal;
    readonly onClose: () => void;
  },
): Promise<void> {
  const { tls, clock, signal, onClose } = options;
  const node = net.connect({ ...to, signal, noDelay: true, keepAlive: true }).once("close", onClose);
  const timer = clock.timer(dialTimeoutMs, () => node.destroy(new Error(`no answer within ${dialTimeoutMs} ms`)));
  try {
    await opened(node, "connect");
  } catch (cause) {
    const message = `the master cannot connect to ${formatAddress(to)}: ${(cause as Error).message}`;
    throw new HeadpondError("unavailable", message, { cause });
  } finally {
    timer.clear();
  }
  const { serverName } = tls?.options ?? {};
  const client = response.upgrade(tunnelProtocol, {
    ...(tls && { [caHeader]: Buffer.from(tls.identity().ca).toString("base64") }),
    ...(serverName && { [serverNameHeader]: serverName }),
  });
  if (client === undefined) return void node.destroy();
  client.pipe(node).pipe(client);
  client.once("close", () => node.destroy());
  // Never a reset, which would end the whole of a `kubectl port-forward`.
  node.once("close", () => client.end().resume());
}

export type TunnelOptions = {
  /** The master's HTTP port: see `parseTunnelUrl`. */
  readonly url: string;
  readonly token: () => Promise<string | undefined>;
  /** Its CAs verify an `https://` URL, as do the public ones, which an ingress may use. */
  readonly tls?: MutualTls | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
};

/** Reaches masters and workers through one master. The address of its HTTP port stands for its own RPC port. */
export class TunnelNetwork implements Network {
  readonly #options: TunnelOptions;
  readonly #entry: TunnelEntry;
  #trust: { readonly ca: string; readonly tls: MutualTls } | undefined;

  /** Throws `invalid`. */
  constructor(options: TunnelOptions) {
    this.#options = options;
    this.#entry = parseTunnelUrl(options.url);
  }

  async connect(address: Address, signal?: AbortSignal): Promise<Connection> {
    return new TcpConnection(await this.open(address, signal), { refused: (refusal) => refusal });
  }

  listen(): Promise<Listener> {
    return Promise.reject(new HeadpondError("unsupported", "a tunnel makes outgoing connections only"));
  }

  /** Resolves with a socket to the node, which is encrypted end to end if the cluster has TLS. */
  async open(address: Address, signal: AbortSignal | undefined): Promise<net.Socket> {
    const token = await this.#options.token();
    signal?.throwIfAborted();
    const outer = this.#dialEntry();
    let socket = outer;
    const onAbort = (): void => void socket.destroy(signal?.reason as Error);
    signal?.addEventListener("abort", onAbort, { once: true });
    try {
      const headers = await this.#upgrade(outer, address, token);
      const ca = headers.get(caHeader);
      if (ca === undefined) return outer;
      return await this.#trusting(ca, headers.get(serverNameHeader)).reach(address, (secure) => {
        socket = process.getBuiltinModule("node:tls").connect({ ...secure, socket: outer } as object);
        return opened(socket, "secureConnect");
      });
    } catch (error) {
      outer.destroy();
      throw error;
    } finally {
      signal?.removeEventListener("abort", onAbort);
    }
  }

  #dialEntry(): net.Socket {
    const { address, isSecure } = this.#entry;
    if (!isSecure) return net.connect({ ...address, noDelay: true });
    const name = net.isIP(address.host) === 0 ? { servername: address.host } : {};
    const { connect, checkServerIdentity, getCACertificates } = process.getBuiltinModule("node:tls");
    const { tls } = this.#options;
    if (tls === undefined) return connect({ ...address, ...name, ...clientKeyExchange });
    const { anchors, ca } = tls.identity();
    const { serverName } = tls.options;
    return connect({
      ...address,
      ...name,
      ...clientKeyExchange,
      ca: [...getCACertificates(), anchors],
      checkServerIdentity: (host, seen) => {
        const shown = new (process.getBuiltinModule("node:crypto").X509Certificate)(seen.raw);
        if (holderOf(shown).limitedTo === "worker")
          return new HeadpondError("unauthenticated", `${this.#options.url} has a worker certificate: name a master`);
        // A public CA does not vouch for the cluster's own name.
        const isOwn = certificatesIn("tls.ca", ca).some((authority) => isIssuedBy(shown, authority));
        if (isOwn && serverName !== undefined && checkServerIdentity(serverName, seen) === undefined) return undefined;
        return checkServerIdentity(host, seen);
      },
    });
  }

  async #upgrade(socket: net.Socket, address: Address, token: string | undefined): Promise<Map<string, string>> {
    const { url } = this.#options;
    const host = formatAddress(this.#entry.address);
    const to = formatAddress(address);
    try {
      await opened(socket, this.#entry.isSecure ? "secureConnect" : "connect");
      const head = [
        `GET ${tunnelPath}${to === host ? "" : `?to=${encodeURIComponent(to)}`} HTTP/1.1`,
        ...[`host: ${host}`, "connection: upgrade", `upgrade: ${tunnelProtocol}`],
        ...(token === undefined ? [] : [`authorization: Bearer ${token}`]),
      ];
      socket.write(`${head.join("\r\n")}\r\n\r\n`);
      const { status, headers, body } = await readReply(socket);
      if (status === 101) return headers;
      throw refusalOf(url, status, body);
    } catch (cause) {
      if (isHeadpondError(cause)) throw cause;
      const { message, code } = cause as NodeJS.ErrnoException;
      const refusal = this.#entry.isSecure ? explained(cause, this.#entry.address) : undefined;
      if (refusal?.code === "unauthenticated") throw refusal;
      const remedy = isLoopback(this.#entry.address)
        ? "check that the port-forward is running, and leads to a master's HTTP port (7071)"
        : "check that this is the HTTP port (7071) of a running master";
      throw new HeadpondError("unavailable", `${url}: ${message || code}: ${remedy}`, { cause });
    }
  }

  #trusting(ca: string, serverName: string | undefined): MutualTls {
    const { clock, logger } = this.#options;
    if (this.#trust?.ca !== ca) {
      const pem = Buffer.from(ca, "base64").toString();
      // Anything but PEM text would be taken for the name of a local file.
      if (!pem.includes("-----BEGIN ")) throw new HeadpondError("invalid", `${this.#options.url} sent no valid CA`);
      this.#trust = { ca, tls: MutualTls.trusting({ ca: pem, serverName, clock, logger }) };
    }
    return this.#trust.tls;
  }
}

type TunnelEntry = { readonly address: Address; readonly isSecure: boolean };

/**
 * The client sends its token to this address and learns the cluster's CA from it, so plain HTTP is accepted only on
 * loopback, where `kubectl port-forward` or `ssh -L` protects the rest of the way. Throws `invalid`.
 */
export function parseTunnelUrl(text: string): TunnelEntry {
  const url = URL.parse(text.trim());
  const isSecure = url?.protocol === "https:";
  if (url === null || (!isSecure && url.protocol !== "http:") || url.href !== `${url.origin}/`) {
    throw new HeadpondError("invalid", "write the URL of a master's HTTP port alone, e.g. http://localhost:7071");
  }
  const address = { host: url.hostname.replace(/^\[|\]$/g, ""), port: Number(url.port || (isSecure ? 443 : 80)) };
  if (isSecure || isLoopback(address)) return { address, isSecure };
  throw new HeadpondError(
    "invalid",
    `${url.origin} is neither encrypted nor on this machine: use https://, forward the port to localhost, or give the RPC port as HOST:PORT, without http://`,
  );
}

type Reply = { readonly status: number; readonly headers: Map<string, string>; readonly body: string };

/** No bytes of the tunnel can follow the reply, because the client speaks first in all of Headpond's protocols. */
function readReply(socket: net.Socket): Promise<Reply> {
  return new Promise((resolve, reject) => {
    let text = "";
    const onData = (bytes: Buffer): void => {
      text += bytes.toString("latin1");
      const end = text.indexOf("\r\n\r\n");
      if (text.length > replyBytesMax || !"HTTP/".startsWith(text.slice(0, 5))) {
        reject(new Error("the answer is not HTTP"));
      }
      if (end < 0) return;
      const [first = "", ...lines] = text.slice(0, end).split("\r\n");
      const fields = lines.map((line) => /^([^:]*):?(.*)$/s.exec(line) ?? []);
      const headers = new Map(fields.map(([, name = "", value = ""]) => [name.toLowerCase(), value.trim()]));
      const body = Buffer.from(text.slice(end + 4), "latin1");
      if (body.length < Number(headers.get("content-length") ?? 0)) return;
      socket.off("data", onData);
      resolve({ status: Number(first.split(" ")[1]), headers, body: body.toString() });
    };
    socket.on("data", onData).once("error", reject);
    socket.once("close", () => reject(new Error("the connection ended without an answer")));
  });
}

function refusalOf(url: string, status: number, body: string): HeadpondError {
  if (status !== 404) {
    try {
      const error = errorFromDocument(JSON.parse(body));
      // Only a TLS listener refuses in a retryable way.
      const needsTls = error.code === "unauthenticated" && error.retryable && url.startsWith("http:");
      if (!needsTls) return error;
    } catch {
      // The answer is not Headpond's.
    }
  }
  const remedy = "it must be the HTTP port (7071) of a master";
  return new HeadpondError("unsupported", `${url} opens no tunnel (HTTP status ${status}): ${remedy}`);
}

/** The error listener stays, so that a later error only closes the socket. */
function opened(socket: net.Socket, event: "connect" | "secureConnect"): Promise<net.Socket> {
  return new Promise((resolve, reject) => {
    socket.once(event, () => resolve(socket)).on("error", reject);
    socket.once("close", () => reject(new Error("the connection ended before it was open")));
  });
}
