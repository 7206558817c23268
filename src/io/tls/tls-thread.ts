/**
 * The thread behind `tls-threads.ts`: speaks TLS with clients, and plain text with its owner, over a pair of local sockets for each connection. Each
 * direction goes at the pace of who reads.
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

/** One record: what a connection has while it says little. */
const ownBytes = 16 * KiB;
/** Encrypted at once of a long body: it stays in the processor's cache, and then other connections have their turn. */
const pieceBytes = 256 * KiB;
const sparePiecesMax = 32;
/** Asked for between the owner and this thread; the system gives at most twice `net.core.wmem_max`. */
const pairBytes = MiB;

const { taken, lingerMs } = workerData as TlsThreadData;
const port = present(parentPort, "the main thread");
const calls = present(await systemCalls(), "system calls, which the main thread has found");
const acceptors = new Map<number, TlsAcceptor>();
const relays = new Map<number, Relay>();
const sparePieces: Buffer[] = [];
let lastId = 0;

/** One connection: `client` speaks TLS, `#owner` is the same in plain text. */
class Relay {
  readonly #client: net.Socket;
  readonly #owner: net.Socket;
  readonly #ownerDescriptor: number;
  readonly #own = Buffer.allocUnsafeSlow(ownBytes);
  /** Where the owner's next bytes come. */
  #room: Buffer = this.#own;
  #linger: NodeJS.Timeout | undefined;

  constructor(client: net.Socket, ownerDescriptor: number) {
    this.#client = client;
    this.#ownerDescriptor = ownerDescriptor;
    const onread = { buffer: () => this.#room, callback: (count: number) => this.#toClient(count) };
    const options = { fd: ownerDescriptor, allowHalfOpen: true, onread };
    this.#owner = new net.Socket(options);
    // Whatever breaks, "close" follows.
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

  /** The client gets what the owner has written, for as long as it takes any of it. */
  left(): void {
    this.#linger = setTimeout(() => this.#client.destroy(), lingerMs);
    if (this.#owner.readableEnded) this.#client.destroySoon();
  }

  /** Nothing more is read until the client's socket has it. */
  #toClient(count: number): false {
    const room = this.#room;
    // An idle connection keeps the room that it has last.
    this.#room = count < room.length ? this.#own : (sparePieces.pop() ?? Buffer.allocUnsafeSlow(pieceBytes));
    this.#client.write(room.subarray(0, count), (error) => {
      // As a reset: what the client has sent is of no use any more, and the owner may never read it.
      if (error !== null && error !== undefined) return void this.#owner.destroy();
      if (room !== this.#own && sparePieces.length < sparePiecesMax) sparePieces.push(room);
      this.#linger?.refresh();
      this.#owner.resume();
    });
    return false;
  }

  #toOwner(bytes: Buffer): void {
    if (this.#owner.destroyed) return;
    // Past the stream, which would end at a failed write: an owner that has refused an upload has gone, and its answer is still to be read.
    const sent = this.#owner.writableLength > 0 ? 0 : calls.send(this.#ownerDescriptor, bytes);
    if (sent === bytes.length || isGone(sent)) return;
    if (!this.#owner.write(bytes.subarray(Math.max(0, sent)))) this.#client.pause();
  }
}

function isGone(sent: number): boolean {
  return sent === -errorNumbers.EPIPE || sent === -errorNumbers.ECONNRESET;
}

function accept({ door, settings, socket: descriptor, greeting }: TlsOrder & { readonly kind: "accept" }): void {
  Atomics.add(taken, 0, 1);
  const socket = new net.Socket({ fd: descriptor });
  socket.on("error", () => {});
  socket.once("close", () => tell({ kind: "ended", door }));
  socket.setNoDelay(true);
  socket.setKeepAlive(true, keepAliveDelayMs);
  socket.unshift(greeting);
  const acceptor =
    acceptors.get(door) ??
    new TlsAcceptor(settings, {
      onSecure: (client) => handOn(door, client),
      onFailed: (remote, reason) => tell({ kind: "failed", door, remote, reason }),
    });
  acceptors.set(door, acceptor);
  acceptor.accept(socket, settings.identity);
}

function handOn(door: number, client: net.Socket): void {
  const pair = calls.socketPair(pairBytes);
  if (pair === undefined) {
    tell({ kind: "failed", door, remote: socketAddress(client), reason: "too many files are open (ulimit -n)" });
    client.destroy();
    return;
  }
  const id = ++lastId;
  const [socket, ownEnd] = pair;
  const { remoteAddress, remotePort, localAddress } = client;
  const handshake = present(handshakeOf(client), "the handshake of a secure connection");
  relays.set(id, new Relay(client, ownEnd));
  client.once("close", () => relays.delete(id));
  tell({ kind: "secure", door, id, socket, ends: { remoteAddress, remotePort, localAddress }, handshake });
}

function tell(report: TlsReport): void {
  port.postMessage(report);
}

port.on("message", (order: TlsOrder) => (order.kind === "accept" ? accept(order) : relays.get(order.id)?.left()));
