/**
 * Accepted TLS connections that live on I/O threads, because one CPU encrypts only about 1 GB/s. A listener hands a
 * connection over before its handshake and gets back a `ThreadSocket`, a stream that carries the plain text as messages.
 * That suits heads and small bodies. Large bodies are sent and received by the connection's thread itself
 * (`sendfile/send.ts`, `http/socket-loan.ts`).
 *
 * If a thread dies, its connections close.
 */

import net from "node:net";
import { Duplex } from "node:stream";
import { present } from "../../base/assert.ts";
import { joinBytes } from "../../base/bytes.ts";
import { HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { Call, IoThread, IoThreads, Operation } from "../io-threads.ts";
import { nodeFeatures, parentSocket, plainDescriptor } from "../system/node-internals.ts";
import { type SystemCalls, systemCalls } from "../system/system-calls.ts";
import { keepAliveDelayMs, socketAddress } from "../tcp-connection.ts";
import { type AcceptorEvents, type AcceptorSettings, TlsAcceptor } from "./acceptor.ts";
import { type Handshake, handshakeOf, noteHandshake } from "./handshake.ts";

type Ends = { readonly [Name in "remoteAddress" | "remotePort" | "localAddress" | "localPort"]: net.Socket[Name] };

type AcceptOrder = {
  readonly listener: number;
  readonly id: number;
  /** Stays open until the first update. `greeting` has already been read from it. */
  readonly descriptor: number;
  readonly greeting: Uint8Array;
  readonly settings: AcceptorSettings;
};

type ConnectionUpdate =
  | { readonly kind: "secure"; readonly ends: Ends; readonly handshake: Handshake }
  | { readonly kind: "failed"; readonly remote: string; readonly reason: string }
  /** Answered when the main thread wants more. */
  | { readonly kind: "data"; readonly bytes: Uint8Array };

/** Received bytes that the main thread has not consumed, above which a connection stops reading. */
const unreadBytesMax = MiB;

let lastId = 0;

/** Moves the connections of one port to I/O threads. */
export class ThreadAcceptor {
  /** Including those still in their handshake. */
  connectionCount = 0;
  readonly #listener = ++lastId;
  readonly #threads: IoThreads;
  readonly #events: AcceptorEvents;
  #calls: SystemCalls | undefined;

  constructor(threads: IoThreads, events: AcceptorEvents) {
    this.#threads = threads;
    this.#events = events;
    void systemCalls().then((calls) => (this.#calls = calls));
  }

  /**
   * Takes over a connection of which only `greeting` has been read, and destroys `socket`. Returns false and leaves the
   * socket untouched if there is no thread, or no way to duplicate its descriptor.
   */
  accept(socket: net.Socket, greeting: Uint8Array, settings: AcceptorSettings): boolean {
    const calls = this.#calls;
    const original = nodeFeatures().tlsParents ? plainDescriptor(socket) : undefined;
    if (calls === undefined || original === undefined || this.#threads.pick(() => 0) === undefined) return false;
    let descriptor = calls.duplicate(original);
    if (descriptor < 0) return false;
    // Destroy it in this tick, so that this thread reads nothing more.
    socket.destroy();
    const release = (): void => {
      if (descriptor >= 0) calls.close(descriptor);
      descriptor = -1;
    };
    // The greeting is copied, or its whole backing buffer would be posted.
    const order = { listener: this.#listener, id: ++lastId, descriptor, greeting: Uint8Array.from(greeting), settings };
    this.connectionCount++;
    void this.#threads
      .assign("connectionCount", async (thread) => thread && this.#serve(thread, order, release))
      .finally(() => {
        this.connectionCount--;
        release();
      });
    return true;
  }

  /** Resolves when the connection has ended. Never rejects. */
  async #serve(thread: IoThread, order: AcceptOrder, onTakenOver: () => void): Promise<void> {
    const stream = new ThreadSocket(thread, order.id);
    const onUpdate = (update: ConnectionUpdate): Promise<void> | void => {
      if (update.kind === "data") return stream.receive(update.bytes);
      onTakenOver();
      if (update.kind === "failed") return this.#events.onFailed(update.remote, update.reason);
      const secure = Object.assign(stream, update.ends) as unknown as net.Socket;
      noteHandshake(secure, update.handshake);
      return this.#events.onSecure(secure);
    };
    await thread.run(acceptConnection, order, { signal: stream.signal, onUpdate, isConnection: true }).catch(() => {});
    stream.push(null);
    // Lets a flowing stream deliver its last bytes.
    setImmediate(() => stream.destroy());
  }
}

/** The main thread's end of a connection, with the methods of `net.Socket` that servers use. */
export class ThreadSocket extends Duplex {
  readonly thread: IoThread;
  readonly id: number;
  readonly #aborter = new AbortController();
  #wanted: PromiseWithResolvers<void> | undefined;

  constructor(thread: IoThread, id: number) {
    super({ decodeStrings: true });
    this.thread = thread;
    this.id = id;
  }

  /** Fires when the stream is destroyed. */
  get signal(): AbortSignal {
    return this.#aborter.signal;
  }

  /** Returns a promise if the stream wants no more for now. */
  receive(bytes: Uint8Array): Promise<void> | undefined {
    return this.push(bytes) ? undefined : (this.#wanted ??= Promise.withResolvers()).promise;
  }

  /** The thread has set both options. */
  setNoDelay(): this {
    return this;
  }

  setKeepAlive(): this {
    return this;
  }

  destroySoon(): void {
    this.end(() => this.destroy());
  }

  override _read(): void {
    this.#wanted?.resolve();
    this.#wanted = undefined;
  }

  override _writev(chunks: readonly { readonly chunk: Buffer }[], done: (error?: Error) => void): void {
    const bytes = joinBytes(chunks.map(({ chunk }) => chunk));
    void this.#write(bytes, done);
  }

  override _final(done: (error?: Error) => void): void {
    void this.#write(undefined, done);
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    this.#aborter.abort(closed);
    done(error);
  }

  async #write(bytes: Uint8Array | undefined, done: (error?: Error) => void): Promise<void> {
    try {
      await this.thread.run(writeToConnection, { id: this.id, bytes });
    } catch (error) {
      return done(error as Error);
    }
    return done();
  }
}

const closed = new HeadpondError("cancelled", "the connection is closed");

/** The state of an I/O thread: acceptors by listener, handshakes by TCP socket, and connections by id. */
const acceptors = new Map<number, TlsAcceptor>();
const handshakes = new WeakMap<net.Socket, AcceptorEvents>();
const connections = new Map<number, net.Socket>();
const holds = new Map<number, (isHeld: boolean) => void>();

/** A connection of this I/O thread; undefined once it has closed. */
export function connectionOf(id: number): net.Socket | undefined {
  return connections.get(id);
}

/** Runs for as long as the connection is open. */
export const acceptConnection: Operation<AcceptOrder, void, ConnectionUpdate> = {
  name: "accept-connection",
  run: async ({ listener, id, descriptor, greeting, settings }, call) => {
    const tcp = new net.Socket({ fd: present(await systemCalls(), "system calls").duplicate(descriptor) });
    const remote = socketAddress(tcp);
    const ended = Promise.withResolvers<void>();
    tcp.on("error", () => {});
    // A failed handshake is reported in the same turn as the close, but after it.
    tcp.once("close", () => setImmediate(ended.resolve));
    call.signal.addEventListener("abort", () => (connections.get(id) ?? tcp).destroy(), { once: true });
    tcp.setNoDelay(true).setKeepAlive(true, keepAliveDelayMs).unshift(greeting);
    handshakes.set(tcp, {
      onSecure: (socket) => {
        connections.set(id, socket);
        holds.set(id, relay(socket, call));
      },
      onFailed: (_remote, reason) => call.notify({ kind: "failed", remote, reason }),
    });
    const acceptor =
      acceptors.get(listener) ?? new TlsAcceptor(settings, (socket) => handshakes.get(parentSocket(socket) ?? socket));
    acceptors.set(listener, acceptor);
    if (call.signal.aborted) tcp.destroy();
    else acceptor.accept(tcp, settings.identity);
    await ended.promise;
    connections.delete(id);
    holds.delete(id);
  },
};

/** Resolves when the kernel has the bytes. Without bytes, ends the connection's output. */
export const writeToConnection: Operation<{ readonly id: number; readonly bytes: Uint8Array | undefined }, void> = {
  name: "write-to-connection",
  run: ({ id, bytes }) =>
    new Promise((resolve, reject) => {
      const socket = connections.get(id);
      if (bytes === undefined) return socket === undefined ? resolve() : void socket.end(() => resolve());
      if (socket === undefined) return reject(closed);
      return void socket.write(bytes, (error) => (error || socket.destroyed ? reject(closed) : resolve()));
    }),
};

/** While a connection is held, its input stays on this thread. What came before has been posted. */
export const holdConnection: Operation<{ readonly id: number; readonly isHeld: boolean }, void> = {
  name: "hold-connection",
  run: ({ id, isHeld }) => holds.get(id)?.(isHeld),
};

/** Posts what the client sends, one message per turn of the event loop. Returns the function for `holdConnection`. */
function relay(socket: net.Socket, call: Call<ConnectionUpdate, void>): (isHeld: boolean) => void {
  const { remoteAddress, remotePort, localAddress, localPort } = socket;
  const handshake = present(handshakeOf(socket), "the handshake of a secure connection");
  call.notify({ kind: "secure", ends: { remoteAddress, remotePort, localAddress, localPort }, handshake });
  const chunks: Buffer[] = [];
  let unreadBytes = 0;
  let isHeld = false;
  const post = (): void => {
    if (chunks.length === 0) return;
    const bytes = joinBytes(chunks.splice(0));
    const { length } = bytes;
    const onRead = (): void => {
      unreadBytes -= length;
      if (!isHeld && unreadBytes <= unreadBytesMax) socket.resume();
    };
    call.ask({ kind: "data", bytes }, [bytes.buffer]).then(onRead, () => {});
  };
  socket.on("error", () => {});
  const onData = (chunk: Buffer): void => {
    if (chunks.push(chunk) === 1) setImmediate(post);
    unreadBytes += chunk.length;
    if (unreadBytes > unreadBytesMax) socket.pause();
  };
  socket.on("data", onData);
  return (holdsNow) => {
    isHeld = holdsNow;
    post();
    if (isHeld) socket.off("data", onData).pause();
    else socket.on("data", onData).resume();
  };
}
