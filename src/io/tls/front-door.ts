/**
 * Where connections come in while TLS is on: tells TLS from plain text by the first byte, takes the one off, and lets the other in as far as it may be. So one
 * port serves both while a cluster changes over. Who is refused is told why.
 *
 * Who may come in depends on what the port is for:
 *
 * | admits | by TLS | in plain text, once TLS is required |
 * |---|---|---|
 * | parts | with a certificate of the cluster's authority | nobody |
 * | anyone | everybody | programs of the same machine: what they say never leaves it |
 * | pages | everybody to health, metrics and webhooks; to the rest with a certificate, or where callers are known by tokens | health and metrics; programs of the same machine may read the rest, and call webhooks |
 */

import type net from "node:net";
import type tls from "node:tls";
import { HeadpondError } from "../../base/errors.ts";
import { isFromLoopback, socketAddress } from "../tcp-connection.ts";
import type { MutualTls } from "./mutual-tls.ts";
import { needsTls, refusalBytes, whyNotTaken } from "./reasons.ts";

export type Admission = "parts" | "anyone" | "pages";

export type FrontDoorOptions = {
  readonly tls: MutualTls;
  readonly admits: Admission;
  /** Of `pages`: whether the handler itself judges who asks. */
  readonly knowsCallers?: (() => boolean) | undefined;
  /** Whoever may come in; its first byte is still to be read. */
  readonly onSocket: (socket: net.Socket) => void;
  /** For the first byte, and for the handshake. */
  readonly greetingTimeoutMs?: number;
};

/** The first byte of a TLS connection: the type of its first record, a handshake (RFC 8446, 5.1). None of our protocols begins so. */
const handshake = 0x16;
const greetingTimeoutMsDefault = 20_000;
/** How long who is refused may take to read why. */
const lingerMs = 1000;
const openPages: readonly string[] = ["/healthz", "/readyz", "/metrics"];
/** Who calls them proves by a secret that he may, which nobody should read on its way. */
const webhooks = "/hooks/";

export class FrontDoor {
  readonly #options: FrontDoorOptions;
  readonly #tlsServer: tls.Server;
  readonly #undecided = new Set<net.Socket>();
  readonly #certified = new WeakSet<net.Socket>();
  readonly #greetingTimeoutMs: number;
  #version: number;

  constructor(options: FrontDoorOptions) {
    this.#options = options;
    this.#greetingTimeoutMs = options.greetingTimeoutMs ?? greetingTimeoutMsDefault;
    const tlsModule = process.getBuiltinModule("node:tls");
    const { version, ...identity } = options.tls.identity();
    this.#version = version;
    this.#tlsServer = tlsModule.createServer({
      ...contextOf(identity),
      handshakeTimeout: this.#greetingTimeoutMs,
      requestCert: options.admits !== "anyone",
      // Looked at here, so that who is refused hears the reason.
      rejectUnauthorized: false,
    });
    this.#tlsServer.on("secureConnection", (socket) => this.#onSecure(socket));
    this.#tlsServer.on("tlsClientError", (error, socket) => {
      this.#note(socket, error.message);
      // Node leaves the socket open when the handshake took too long.
      socket.destroy();
    });
  }

  /** A connection that was just accepted. */
  receive(socket: net.Socket): void {
    const timer = this.#options.tls.clock.timer(this.#greetingTimeoutMs, () => socket.destroy());
    const onError = (): void => void socket.destroy();
    const decided = (): void => {
      timer.clear();
      this.#undecided.delete(socket);
      socket.off("readable", onReadable);
      socket.off("close", decided);
    };
    const onReadable = (): void => {
      const first = socket.read() as Buffer | null;
      if (first === null) return;
      decided();
      socket.unshift(first);
      // A stream goes on to flow by itself only after it has noticed, a tick later, that nobody waits for "readable" any more.
      process.nextTick(() => {
        if (first[0] === handshake) this.#unwrap(socket);
        else this.#onPlain(socket);
        socket.off("error", onError);
      });
    };
    this.#undecided.add(socket);
    socket.on("error", onError);
    socket.on("close", decided);
    socket.on("readable", onReadable);
  }

  /** Throws `unauthenticated` unless whoever is behind the socket may ask for this page. Of a port that admits `pages`. */
  check(socket: net.Socket, method: string, path: string): void {
    const { tls, admits, knowsCallers } = this.#options;
    const isEncrypted = (socket as Partial<tls.TLSSocket>).encrypted === true;
    if ((isEncrypted || isFromLoopback(socket)) && (knowsCallers?.() === true || path.startsWith(webhooks))) return;
    if (admits !== "pages" || tls.mode === "accept" || this.#certified.has(socket) || openPages.includes(path)) return;
    if (isFromLoopback(socket) && (method === "GET" || method === "HEAD")) return;
    throw new HeadpondError(
      "unauthenticated",
      `${method} ${path.slice(0, 200)} needs a certificate of the cluster's authority. Without one this port gives ${openPages.join(", ")}, ` +
        "and to programs of the same machine all that is only read",
    );
  }

  /** Ends the connections that have not come in yet. */
  close(): void {
    for (const socket of this.#undecided) socket.destroy();
  }

  #unwrap(socket: net.Socket): void {
    const { version, ...identity } = this.#options.tls.identity();
    if (version !== this.#version) this.#tlsServer.setSecureContext(contextOf(identity));
    this.#version = version;
    this.#tlsServer.emit("connection", socket);
  }

  #onSecure(socket: tls.TLSSocket): void {
    const { admits, onSocket } = this.#options;
    if (socket.authorized) this.#certified.add(socket);
    else if (admits === "parts") {
      const hasCertificate = socket.getPeerX509Certificate() !== undefined;
      this.#refuse(socket, whyNotTaken(String(socket.authorizationError), hasCertificate), 403);
      return;
    }
    onSocket(socket);
  }

  #onPlain(socket: net.Socket): void {
    const { tls, admits, onSocket } = this.#options;
    const mayComeIn = tls.mode === "accept" || admits === "pages" || (admits === "anyone" && isFromLoopback(socket));
    if (mayComeIn) onSocket(socket);
    else this.#refuse(socket, needsTls(), 400);
  }

  #refuse(socket: net.Socket, error: HeadpondError, status: 400 | 403): void {
    this.#note(socket, error.message);
    socket.on("error", () => {});
    // What the client has sent is read: a close with unread bytes would take the reason with it.
    socket.resume();
    socket.end(refusalBytes(error, status));
    const timer = this.#options.tls.clock.timer(lingerMs, () => socket.destroy());
    socket.once("close", () => timer.clear());
  }

  #note(socket: net.Socket, reason: string): void {
    this.#options.tls.logger.info("a connection was refused", { remote: socketAddress(socket), reason });
  }
}

function contextOf(identity: {
  readonly ca: string;
  readonly cert: string;
  readonly key: string;
}): tls.SecureContextOptions {
  const { constants } = process.getBuiltinModule("node:crypto");
  const { ca, cert, key } = identity;
  // Our own parts keep their connections, and each new one is to show a certificate that is still good.
  return { ca, cert, key, minVersion: "TLSv1.2", secureOptions: constants.SSL_OP_NO_TICKET };
}
