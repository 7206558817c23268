/**
 * Terminates incoming TLS on separate threads, because one CPU encrypts only about 1 GB/s. A listener hands over a
 * connection before the handshake and gets back a local plain-text socket. Everything that serves plain connections
 * then works unchanged, including sendfile, so file bytes bypass the main thread.
 *
 * The socket reports the client's address, and `handshakeOf` its identity. Data written before a close still reaches a
 * client that keeps reading. If a thread dies, its connections close and a new thread replaces it.
 */

import net from "node:net";
import { Worker } from "node:worker_threads";
import { leastBusy } from "../least-busy.ts";
import type { Logger } from "../logger.ts";
import { descriptorOf } from "../low-water.ts";
import { type SystemCalls, systemCalls } from "../system/system-calls.ts";
import type { AcceptorEvents, AcceptorSettings } from "./acceptor.ts";
import { noteHandshake } from "./handshake.ts";
import type { TlsOrder, TlsReport, TlsThreadData } from "./tls-thread-messages.ts";

export type TlsThreadsOptions = {
  /** Maximum number of threads; they start on demand. */
  readonly threads: number;
  readonly logger: Logger;
  /** After a close, how long the client may stall on the remaining data. */
  readonly lingerMs?: number;
};

/** The connections of one port. */
export type ThreadListener = {
  /**
   * Moves a connection, of which only `greeting` has been read, to a thread and destroys `socket`. Returns false and
   * leaves the socket untouched if no thread is available.
   */
  accept(socket: net.Socket, greeting: Uint8Array, settings: AcceptorSettings): boolean;
  /** Connections on threads, including those still in their handshake. */
  readonly connectionCount: () => number;
};

type Thread = {
  readonly worker: Worker;
  readonly taken: Int32Array;
  /** The most recent of the `givenCount` sockets sent to it, which it may not have adopted yet. */
  readonly given: number[];
  givenCount: number;
  /** Connections per listener. */
  readonly loads: number[];
  load: number;
};

const lingerMsDefault = 30_000;

export class TlsThreads {
  readonly #calls: SystemCalls;
  readonly #options: TlsThreadsOptions;
  readonly #listeners: AcceptorEvents[] = [];
  readonly #threads: Thread[] = [];
  /** Lowered if a thread fails to start. */
  #threadsMax: number;
  #isClosed = false;
  #onIdle: () => void = () => {};

  private constructor(calls: SystemCalls, options: TlsThreadsOptions) {
    this.#calls = calls;
    this.#options = options;
    this.#threadsMax = options.threads;
  }

  /** Undefined if the system calls are unavailable. */
  static async open(options: TlsThreadsOptions): Promise<TlsThreads | undefined> {
    const calls = await systemCalls();
    return calls === undefined ? undefined : new TlsThreads(calls, options);
  }

  /** Over all listeners. */
  get connectionCount(): number {
    return this.#threads.reduce((count, { load }) => count + load, 0);
  }

  addListener(events: AcceptorEvents): ThreadListener {
    const listener = this.#listeners.push(events) - 1;
    return {
      accept: (socket, greeting, settings) => this.#accept(listener, socket, greeting, settings),
      connectionCount: () => this.#threads.reduce((count, { loads }) => count + (loads[listener] ?? 0), 0),
    };
  }

  /** Call after closing the servers; their last responses get `graceMs` to be sent. */
  async close(graceMs: number): Promise<void> {
    this.#isClosed = true;
    if (this.connectionCount > 0) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const timer = setTimeout(resolve, graceMs);
      this.#onIdle = resolve;
      await promise;
      clearTimeout(timer);
    }
    await Promise.all(this.#threads.map(({ worker }) => worker.terminate()));
  }

  #accept(listener: number, socket: net.Socket, greeting: Uint8Array, settings: AcceptorSettings): boolean {
    const descriptor = this.#isClosed ? undefined : descriptorOf(socket);
    const thread = descriptor === undefined ? undefined : this.#pickThread();
    const duplicate = descriptor === undefined || thread === undefined ? -1 : this.#calls.duplicate(descriptor);
    if (thread === undefined || duplicate < 0) return false;
    // Destroy it in this tick, so that this thread reads nothing more.
    socket.destroy();
    forgetTaken(thread).push(duplicate);
    thread.givenCount++;
    count(thread, listener, 1);
    // Copy it, or its whole backing buffer would be posted.
    tell(thread, { kind: "accept", listener, settings, socket: duplicate, greeting: Uint8Array.from(greeting) });
    return true;
  }

  #pickThread(): Thread | undefined {
    const idle = this.#threads.find(({ load }) => load === 0);
    return idle ?? (this.#threads.length < this.#threadsMax ? this.#start() : undefined) ?? leastBusy(this.#threads);
  }

  /** Undefined if the thread cannot be created. */
  #start(): Thread | undefined {
    const taken = new Int32Array(new SharedArrayBuffer(4));
    const data: TlsThreadData = { taken, lingerMs: this.#options.lingerMs ?? lingerMsDefault };
    // The thread's entry file has the same extension as this one: .ts, or .js when built.
    const suffix = import.meta.url.slice(import.meta.url.lastIndexOf("."));
    let worker: Worker;
    try {
      worker = new Worker(new URL(`./tls-thread${suffix}`, import.meta.url), { workerData: data });
    } catch (error) {
      this.#noteFailure(error, false);
      return undefined;
    }
    const thread: Thread = { worker, taken, given: [], givenCount: 0, loads: [], load: 0 };
    let failure: unknown;
    worker.on("message", (report: TlsReport) => this.#hear(thread, report));
    worker.on("error", (error) => (failure = error));
    // Only at "exit" has the thread stopped and delivered all its messages.
    worker.on("exit", () => {
      this.#threads.splice(this.#threads.indexOf(thread), 1);
      for (const socket of forgetTaken(thread)) this.#calls.close(socket);
      this.#noteFailure(failure, Atomics.load(taken, 0) !== 0);
      if (this.connectionCount === 0) this.#onIdle();
    });
    worker.unref();
    this.#threads.push(thread);
    return thread;
  }

  #noteFailure(error: unknown, wasStarted: boolean): void {
    if (this.#isClosed) return;
    // The machine may be at its thread limit. Stop trying, or every connection would fail.
    if (!wasStarted) this.#threadsMax = this.#threads.length;
    const threads = this.#threadsMax;
    this.#options.logger.error("a TLS thread has failed: other threads take over", { error, threads });
  }

  #hear(thread: Thread, report: TlsReport): void {
    const events = this.#listeners[report.listener] as AcceptorEvents;
    switch (report.kind) {
      case "secure": {
        const socket = new net.Socket({ fd: report.socket });
        for (const [name, value] of Object.entries(report.ends)) Object.defineProperty(socket, name, { value });
        noteHandshake(socket, report.handshake);
        socket.once("close", () => tell(thread, { kind: "left", id: report.id }));
        events.onSecure(socket);
        break;
      }
      case "failed":
        events.onFailed(report.remote, report.reason);
        break;
      case "ended":
        count(thread, report.listener, -1);
        if (this.connectionCount === 0) this.#onIdle();
        break;
      default:
        report satisfies never;
    }
  }
}

function tell({ worker }: Thread, order: TlsOrder): void {
  worker.postMessage(order);
}

function count(thread: Thread, listener: number, change: number): void {
  thread.load += change;
  thread.loads[listener] = (thread.loads[listener] ?? 0) + change;
}

/** Returns the sockets that the thread has not adopted yet. */
function forgetTaken({ given, givenCount, taken }: Thread): number[] {
  // The thread's count has 32 bits.
  const leftCount = (givenCount - Atomics.load(taken, 0)) | 0;
  given.splice(0, given.length - leftCount);
  return given;
}
