/**
 * Accepts connections while TLS is on. The first byte distinguishes TLS from plain text, so one port serves both during
 * a migration. Rejected clients are sent the reason. Once TLS is required, `admits` decides who may connect.
 *
 * `nodes`: only TLS clients with a cluster certificate, and those without any while `knowsCallers`.
 *
 * `anyone`: all TLS clients, and plain text from loopback.
 *
 * `pages`: health and metrics are open to all. Over TLS, so are webhooks; the rest needs a certificate or token
 * authentication. Loopback clients may also read the rest, and call webhooks, in plain text.
 */

import type net from "node:net";
import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { IoThreads } from "../io-threads.ts";
import { isFromLoopback, socketAddress } from "../tcp-connection.ts";
import { type AcceptorEvents, type AcceptorSettings, TlsAcceptor } from "./acceptor.ts";
import { handshakeOf } from "./handshake.ts";
import type { MutualTls } from "./mutual-tls.ts";
import { needsTls, refusalBytes, whyNotTaken } from "./reasons.ts";
import { revokedError } from "./revoked-certificates.ts";
import { ThreadAcceptor } from "./thread-socket.ts";

export type Admission = "nodes" | "anyone" | "pages";

export type PlainException = { readonly prefix: string; readonly onSocket: (socket: net.Socket) => void };

export type TlsListenerOptions = {
  readonly tls: MutualTls;
  readonly admits: Admission;
  /** For `nodes` and `pages`: whether the handler authenticates callers itself. */
  readonly knowsCallers?: (() => boolean) | undefined;
  /** Receives each admitted connection, before any of its data is read. */
  readonly onSocket: (socket: net.Socket) => void;
  /** Takes plain connections that start with `prefix`, in any mode. `onSocket` must authenticate each request. */
  readonly plainException?: PlainException | undefined;
  /** Threads that terminate TLS; this thread if absent. */
  readonly threads?: IoThreads | undefined;
  /** Enforced here, because the TCP server does not count connections that moved to threads. */
  readonly connectionsMax?: number;
  /** For the first byte, and for the handshake. */
  readonly greetingTimeoutMs?: number;
};

/** The first byte of TLS: record type "handshake" (RFC 8446, 5.1). No Headpond protocol starts with it. */
const handshake = 0x16;
const greetingTimeoutMsDefault = 20_000;
/** Time for a rejected client to read the reason. */
const lingerMs = 1000;
const openPages: readonly string[] = ["/healthz", "/readyz", "/metrics"];
/** Webhooks authenticate with a secret, which must not cross the network in plain text. */
const webhooks = "/hooks/";

export class TlsListener {
  readonly #options: TlsListenerOptions;
  readonly #acceptor: TlsAcceptor;
  readonly #threads: ThreadAcceptor | undefined;
  readonly #undecided = new Set<net.Socket>();
  readonly #greetingTimeoutMs: number;
  /** Connections handled on this thread. */
  #ownCount = 0;
  #isClosed = false;

  constructor(options: TlsListenerOptions) {
    this.#options = options;
    this.#greetingTimeoutMs = options.greetingTimeoutMs ?? greetingTimeoutMsDefault;
    const events: AcceptorEvents = {
      onSecure: (socket) => this.#onSecure(socket),
      onFailed: (remote, reason) => this.#note(remote, reason),
    };
    this.#acceptor = new TlsAcceptor(this.#settings(), () => events);
    this.#threads = options.threads === undefined ? undefined : new ThreadAcceptor(options.threads, events);
  }

  /** Handles a newly accepted connection. */
  receive(socket: net.Socket): void {
    const { connectionsMax = Number.POSITIVE_INFINITY } = this.#options;
    if (this.#ownCount + (this.#threads?.connectionCount ?? 0) >= connectionsMax) {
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
      // The stream resumes flowing only a tick after its "readable" listener is removed.
      process.nextTick(() => {
        if (isTls) this.#acceptor.accept(socket, this.#options.tls.identity());
        else this.#onPlain(socket, first);
        socket.off("error", onError);
      });
    };
    this.#undecided.add(socket);
    socket.on("error", onError);
    socket.on("close", decided);
    socket.on("readable", onReadable);
  }

  /** For a `pages` port: throws `unauthenticated` unless this client may request `path`. */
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
        "and read-only access from the same machine",
    );
  }

  /** Closes the connections that have not been admitted yet. */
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
    const { tls, admits, onSocket, knowsCallers } = this.#options;
    tls.watch(socket);
    const { certificate, hasShownCertificate, doubt } = present(handshakeOf(socket), "a handshake");
    if (this.#isClosed) socket.destroy();
    else if (certificate !== undefined && tls.revoked.has(certificate.chain?.[0]))
      this.#refuse(
        socket,
        revokedError(`the certificate of ${certificate.name}`, certificate.limitedTo === "client"),
        403,
      );
    else if (certificate !== undefined || admits !== "nodes") onSocket(socket);
    else if (!hasShownCertificate && knowsCallers?.() === true) onSocket(socket);
    else this.#refuse(socket, whyNotTaken(doubt, hasShownCertificate), 403);
  }

  #onPlain(socket: net.Socket, first: Buffer): void {
    const { tls, admits, onSocket, plainException } = this.#options;
    const isExcepted = first.toString("latin1", 0, plainException?.prefix.length ?? 0) === plainException?.prefix;
    const isAdmitted = tls.mode === "accept" || admits === "pages" || (admits === "anyone" && isFromLoopback(socket));
    if (isExcepted) plainException.onSocket(socket);
    else if (isAdmitted) onSocket(socket);
    else this.#refuse(socket, needsTls(), 400);
  }

  #refuse(socket: net.Socket, error: HeadpondError, status: 400 | 403): void {
    this.#note(socketAddress(socket), error.message);
    socket.on("error", () => {});
    // Drain the input: closing with unread bytes would reset the connection and lose the reason.
    socket.resume();
    socket.end(refusalBytes(error, status));
    const timer = this.#options.tls.clock.timer(lingerMs, () => socket.destroy());
    socket.once("close", () => timer.clear());
  }

  #note(remote: string, reason: string): void {
    this.#options.tls.logger.info("a connection was refused", { remote, reason });
  }
}
