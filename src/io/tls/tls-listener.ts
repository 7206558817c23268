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
import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import { isFromLoopback, socketAddress } from "../tcp-connection.ts";
import { type AcceptorEvents, type AcceptorSettings, TlsAcceptor } from "./acceptor.ts";
import { handshakeOf } from "./handshake.ts";
import type { MutualTls } from "./mutual-tls.ts";
import { needsTls, refusalBytes, whyNotTaken } from "./reasons.ts";
import type { ThreadListener, TlsThreads } from "./tls-threads.ts";

export type Admission = "parts" | "anyone" | "pages";

export type TlsListenerOptions = {
  readonly tls: MutualTls;
  readonly admits: Admission;
  /** Of `pages`: whether the handler itself judges who asks. */
  readonly knowsCallers?: (() => boolean) | undefined;
  /** Whoever may come in; its first byte is still to be read. */
  readonly onSocket: (socket: net.Socket) => void;
  /** Where TLS is taken off and put on; absent: on this thread. */
  readonly threads?: TlsThreads | undefined;
  /** Counted here, because a listener does not know of those that have gone to threads. */
  readonly connectionsMax?: number;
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

export class TlsListener {
  readonly #options: TlsListenerOptions;
  readonly #acceptor: TlsAcceptor;
  readonly #threads: ThreadListener | undefined;
  readonly #undecided = new Set<net.Socket>();
  readonly #greetingTimeoutMs: number;
  /** Connections that this thread has itself. */
  #ownCount = 0;
  #isClosed = false;

  constructor(options: TlsListenerOptions) {
    this.#options = options;
    this.#greetingTimeoutMs = options.greetingTimeoutMs ?? greetingTimeoutMsDefault;
    const events: AcceptorEvents = {
      onSecure: (socket) => this.#onSecure(socket),
      onFailed: (remote, reason) => this.#note(remote, reason),
    };
    this.#acceptor = new TlsAcceptor(this.#settings(), events);
    this.#threads = options.threads?.addListener(events);
  }

  /** A connection that was just accepted. */
  receive(socket: net.Socket): void {
    const { connectionsMax = Number.POSITIVE_INFINITY } = this.#options;
    if (this.#ownCount + (this.#threads?.connectionCount() ?? 0) >= connectionsMax) {
      socket.destroy();
      return;
    }
    this.#ownCount++;
    socket.once("close", () => this.#ownCount--);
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
      const isTls = first[0] === handshake;
      if (isTls && this.#threads?.accept(socket, first, this.#settings()) === true) return;
      socket.unshift(first);
      // A stream goes on to flow by itself only after it has noticed, a tick later, that nobody waits for "readable" any more.
      process.nextTick(() => {
        if (isTls) this.#acceptor.accept(socket, this.#options.tls.identity());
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
    const secure = handshakeOf(socket);
    if ((secure !== undefined || isFromLoopback(socket)) && (knowsCallers?.() === true || path.startsWith(webhooks)))
      return;
    if (admits !== "pages" || tls.mode === "accept" || secure?.certificate !== undefined || openPages.includes(path))
      return;
    if (isFromLoopback(socket) && (method === "GET" || method === "HEAD")) return;
    throw new HeadpondError(
      "unauthenticated",
      `${method} ${path.slice(0, 200)} needs a certificate of the cluster's authority. Without one this port gives ${openPages.join(", ")}, ` +
        "and to programs of the same machine all that is only read",
    );
  }

  /** Ends the connections that have not come in yet. */
  close(): void {
    this.#isClosed = true;
    for (const socket of this.#undecided) socket.destroy();
  }

  #settings(): AcceptorSettings {
    const { tls, admits } = this.#options;
    return {
      identity: tls.identity(),
      asksForCertificate: admits !== "anyone",
      handshakeTimeoutMs: this.#greetingTimeoutMs,
    };
  }

  #onSecure(socket: net.Socket): void {
    const { admits, onSocket } = this.#options;
    const { certificate, hasShownCertificate, doubt } = present(handshakeOf(socket), "a handshake");
    if (this.#isClosed) socket.destroy();
    else if (certificate !== undefined || admits !== "parts") onSocket(socket);
    else this.#refuse(socket, whyNotTaken(doubt, hasShownCertificate), 403);
  }

  #onPlain(socket: net.Socket): void {
    const { tls, admits, onSocket } = this.#options;
    const mayComeIn = tls.mode === "accept" || admits === "pages" || (admits === "anyone" && isFromLoopback(socket));
    if (mayComeIn) onSocket(socket);
    else this.#refuse(socket, needsTls(), 400);
  }

  #refuse(socket: net.Socket, error: HeadpondError, status: 400 | 403): void {
    this.#note(socketAddress(socket), error.message);
    socket.on("error", () => {});
    // What the client has sent is read: a close with unread bytes would take the reason with it.
    socket.resume();
    socket.end(refusalBytes(error, status));
    const timer = this.#options.tls.clock.timer(lingerMs, () => socket.destroy());
    socket.once("close", () => timer.clear());
  }

  #note(remote: string, reason: string): void {
    this.#options.tls.logger.info("a connection was refused", { remote, reason });
  }
}
