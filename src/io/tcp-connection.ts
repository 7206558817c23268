/** A TCP, TLS or unix socket as a `Connection`. Nagle's algorithm is off, so callers should batch small writes. */

import type net from "node:net";
import { formatAddress, isLoopback } from "../base/address.ts";
import type { HeadpondError } from "../base/errors.ts";
import type { Connection, PeerCertificate } from "./network.ts";
import { ownerOf } from "./system/socket-owner.ts";
import { handshakeOf } from "./tls/handshake.ts";
import { refusalIn } from "./tls/reasons.ts";

/** Idle time before keep-alive probes start. They fail about 10 s later, so a dead peer is noticed within 30 s. */
export const keepAliveDelayMs = 15_000;

export type Refused = (refusal: HeadpondError) => HeadpondError;

export class TcpConnection implements Connection {
  readonly remote: string;
  onClose: (error: Error | undefined) => void = () => {};
  onDrain: () => void = () => {};
  readonly #socket: net.Socket;
  readonly #refused: Refused | undefined;
  #onData: ((chunk: Uint8Array) => void) | undefined;
  /** Kept here too, because every request asks. */
  #outsider: readonly [string | undefined] | undefined;
  #closed = false;
  #error: Error | undefined;

  /** For an outgoing connection, `refused` maps a rejection by the peer's TLS listener to the closing error. */
  constructor(socket: net.Socket, { refused }: { readonly refused?: Refused } = {}) {
    this.#socket = socket;
    this.#refused = refused;
    this.remote = socketAddress(socket);
    socket.setNoDelay(true);
    socket.setKeepAlive(true, keepAliveDelayMs);
    socket.on("drain", () => this.onDrain());
    socket.on("error", (error) => {
      this.#error ??= error;
    });
    // After the peer's half-close, only already queued data is sent.
    socket.on("end", () => this.#close());
    socket.on("close", () => this.#close());
  }

  get certificate(): PeerCertificate | undefined {
    return handshakeOf(this.#socket)?.certificate;
  }

  get outsider(): string | undefined {
    return (this.#outsider ??= [outsiderAt(this.#socket)])[0];
  }

  get onData(): (chunk: Uint8Array) => void {
    return this.#onData ?? (() => {});
  }

  /** The socket starts flowing when the first consumer is set, so no bytes are lost. */
  set onData(consumer: (chunk: Uint8Array) => void) {
    const starts = this.#onData === undefined;
    this.#onData = consumer;
    if (!starts) return;
    const onChunk = (chunk: Buffer): void => this.#onData?.(chunk);
    const refused = this.#refused;
    if (refused === undefined) {
      this.#socket.on("data", onChunk);
      return;
    }
    this.#socket.once("data", (first: Buffer) => {
      const refusal = refusalIn(first);
      if (refusal !== undefined) {
        this.destroy(refused(refusal));
        return;
      }
      this.#socket.on("data", onChunk);
      onChunk(first);
    });
  }

  get pendingBytes(): number {
    return this.#socket.writableLength;
  }

  write(bytes: Uint8Array): boolean {
    // The connection has ended, which `onClose` reports.
    if (!this.#socket.writable) return false;
    return this.#socket.write(bytes);
  }

  pause(): void {
    this.#socket.pause();
  }

  resume(): void {
    this.#socket.resume();
  }

  end(): void {
    this.#socket.end();
  }

  destroy(error?: Error): void {
    this.#error ??= error;
    this.#socket.destroy();
  }

  #close(): void {
    if (this.#closed) return;
    this.#closed = true;
    this.onClose(this.#error);
  }
}

/** Whether the peer's address is a loopback address. */
export function isFromLoopback(socket: net.Socket): boolean {
  const host = peerHost(socket);
  return host !== undefined && isLoopback({ host, port: 0 });
}

const outsiders = new WeakMap<net.Socket, string | undefined>();

/** Describes the peer of an accepted connection, unless it is on loopback and runs as this user or as root. */
export function outsiderAt(socket: net.Socket): string | undefined {
  return outsiders.getOrInsertComputed(socket, findOutsider);
}

function findOutsider(socket: net.Socket): string | undefined {
  const { remotePort, localAddress, localPort } = socket;
  const host = peerHost(socket);
  if (host === undefined || !remotePort || !localAddress || !localPort) return "the caller has no address";
  if (!isFromLoopback(socket)) return `the caller is at ${host}`;
  const user = ownerOf({ peer: { host, port: remotePort }, own: { host: unmapped(localAddress), port: localPort } });
  if (user === undefined) return "the caller's user is unknown";
  return user === 0 || user === process.geteuid?.() ? undefined : `the caller runs as user ${user}`;
}

/** `host:port` of the peer, IPv6 in brackets; `local` for unix sockets. */
export function socketAddress(socket: net.Socket): string {
  const host = peerHost(socket);
  return host === undefined ? "local" : formatAddress({ host, port: socket.remotePort ?? 0 });
}

function peerHost({ remoteAddress }: net.Socket): string | undefined {
  return remoteAddress === undefined ? undefined : unmapped(remoteAddress);
}

/** A listener on `::` sees IPv4 addresses as `::ffff:a.b.c.d`. */
function unmapped(host: string): string {
  return host.replace(/^::ffff:(?=\d+\.)/i, "");
}
