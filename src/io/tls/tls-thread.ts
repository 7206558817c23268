/**
 * The thread behind `tls-threads.ts`: relays between TLS clients and the main thread, over one plain-text socket pair
 * per connection, with backpressure in both directions.
 */

import net from "node:net";
import { parentPort, workerData } from "node:worker_threads";
import { present } from "../../base/assert.ts";
import { KiB, MiB } from "../../base/units.ts";
import { errorNumbers, systemCalls } from "../system/system-calls.ts";
import { keepAliveDelayMs, socketAddress } from "../tcp-connection.ts";
import { TlsAcceptor } from "./acceptor.ts";
import { handshakeOf } from "./handshake.ts";
import type { TlsOrder, TlsReport, TlsThreadData } from "./tls-thread-messages.ts";

/** One TLS record: the buffer of a mostly idle connection. */
const ownBytes = 16 * KiB;
/** Bytes of a long body encrypted at a time: fits the CPU cache and keeps connections fair. */
const pieceBytes = 256 * KiB;
const sparePiecesMax = 32;
/** Requested buffer size of the socket pair; Linux grants at most twice `net.core.wmem_max`. */
const pairBytes = MiB;

const { taken, lingerMs } = workerData as TlsThreadData;
const port = present(parentPort, "the main thread");
const calls = present(await systemCalls(), "system calls, which the main thread has found");
const acceptors = new Map<number, TlsAcceptor>();
const relays = new Map<number, Relay>();
const sparePieces: Buffer[] = [];
let lastId = 0;

/** One connection: `client` is the TLS socket, and `#owner` the plain-text socket to the main thread. */
class Relay {
  readonly #client: net.Socket;
  readonly #owner: net.Socket;
  readonly #ownerDescriptor: number;
  readonly #own = Buffer.allocUnsafeSlow(ownBytes);
  /** The buffer for the next read from the main thread. */
  #readBuffer: Buffer = this.#own;
  #linger: NodeJS.Timeout | undefined;

  constructor(client: net.Socket, ownerDescriptor: number) {
    this.#client = client;
    this.#ownerDescriptor = ownerDescriptor;
    const onread = { buffer: () => this.#readBuffer, callback: (count: number) => this.#toClient(count) };
    const options = { fd: ownerDescriptor, allowHalfOpen: true, onread };
    this.#owner = new net.Socket(options);
    // Every error is followed by "close".
    for (const socket of [client, this.#owner]) socket.on("error", () => {});
    client.on("data", (bytes: Buffer) => this.#toOwner(bytes));
    this.#owner.on("drain", () => client.resume());
    this.#owner.on("end", () => (this.#linger === undefined ? client.end() : client.destroySoon()));
    this.#owner.on("close", () => client.destroySoon());
    client.on("close", () => {
      clearTimeout(this.#linger);
      this.#owner.destroySoon();
    });
  }

  /** The main thread has closed its end. Keep sending its data for as long as the client makes progress. */
  left(): void {
    this.#linger = setTimeout(() => this.#client.destroy(), lingerMs);
    if (this.#owner.readableEnded) this.#client.destroySoon();
  }

  /** Pauses reading until the client's socket has accepted the bytes. */
  #toClient(count: number): false {
    const buffer = this.#readBuffer;
    // An idle connection holds on to its last buffer, so switch to the small one after a short read.
    this.#readBuffer = count < buffer.length ? this.#own : (sparePieces.pop() ?? Buffer.allocUnsafeSlow(pieceBytes));
    this.#client.write(buffer.subarray(0, count), (error) => {
      // Treat it as a reset: the client's data is useless now, and the main thread may never read it.
      if (error !== null && error !== undefined) return void this.#owner.destroy();
      if (buffer !== this.#own && sparePieces.length < sparePiecesMax) sparePieces.push(buffer);
      this.#linger?.refresh();
      this.#owner.resume();
    });
    return false;
  }

  #toOwner(bytes: Buffer): void {
    if (this.#owner.destroyed) return;
    // Bypass the stream, which a failed write would end: the response to a rejected upload must still be read.
    const sent = this.#owner.writableLength > 0 ? 0 : calls.send(this.#ownerDescriptor, bytes);
    if (sent === bytes.length || isGone(sent)) return;
    if (!this.#owner.write(bytes.subarray(Math.max(0, sent)))) this.#client.pause();
  }
}

function isGone(sent: number): boolean {
  return sent === -errorNumbers.EPIPE || sent === -errorNumbers.ECONNRESET;
}

function accept({ listener, settings, socket: descriptor, greeting }: TlsOrder & { readonly kind: "accept" }): void {
  Atomics.add(taken, 0, 1);
  const socket = new net.Socket({ fd: descriptor });
  socket.on("error", () => {});
  socket.once("close", () => tell({ kind: "ended", listener }));
  socket.setNoDelay(true);
  socket.setKeepAlive(true, keepAliveDelayMs);
  socket.unshift(greeting);
  const acceptor =
    acceptors.get(listener) ??
    new TlsAcceptor(settings, {
      onSecure: (client) => handOn(listener, client),
      onFailed: (remote, reason) => tell({ kind: "failed", listener, remote, reason }),
    });
  acceptors.set(listener, acceptor);
  acceptor.accept(socket, settings.identity);
}

function handOn(listener: number, client: net.Socket): void {
  const pair = calls.socketPair(pairBytes);
  if (pair === undefined) {
    tell({ kind: "failed", listener, remote: socketAddress(client), reason: "too many files are open (ulimit -n)" });
    client.destroy();
    return;
  }
  const id = ++lastId;
  const [socket, ownEnd] = pair;
  const { remoteAddress, remotePort, localAddress } = client;
  const handshake = present(handshakeOf(client), "the handshake of a secure connection");
  relays.set(id, new Relay(client, ownEnd));
  client.once("close", () => relays.delete(id));
  tell({ kind: "secure", listener, id, socket, ends: { remoteAddress, remotePort, localAddress }, handshake });
}

function tell(report: TlsReport): void {
  port.postMessage(report);
}

port.on("message", (order: TlsOrder) => (order.kind === "accept" ? accept(order) : relays.get(order.id)?.left()));
