/**
 * TLS of incoming connections, on threads of their own: one processor encrypts about 1 GB/s. A door hands a connection over before its handshake, and gets a
 * local socket back that carries the plain text. So all that serves plain connections serves these, too: files leave by `sendfile`, and no byte of them passes
 * the owner's thread.
 *
 * Promises: the socket tells the client's address, and `handshakeOf` who it is. What was written before the socket was closed reaches a client that
 * reads. A thread that dies takes down its connections, and another one takes its place.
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
  /** At most: they are started when connections come. */
  readonly threads: number;
  readonly logger: Logger;
  /** How long a client may take nothing of what is left for it when its socket has been closed. */
  readonly lingerMs?: number;
};

/** The connections of one port. */
export type ThreadListener = {
  /**
   * Takes a connection of which `greeting` has been read and nothing else, and destroys `socket`. False: no thread is to be had, and the socket is as it
   * was.
   */
  accept(socket: net.Socket, greeting: Uint8Array, settings: AcceptorSettings): boolean;
  /** Those that threads have, in their handshakes or behind them. */
  readonly connectionCount: () => number;
};

type Thread = {
  readonly worker: Worker;
  readonly taken: Int32Array;
  /** The last sockets that it was given, of `givenCount` in all: it may not have taken them yet. */
  readonly given: number[];
  givenCount: number;
  /** Connections of each door. */
  readonly loads: number[];
  load: number;
};

const lingerMsDefault = 30_000;

export class TlsThreads {
  readonly #calls: SystemCalls;
  readonly #options: TlsThreadsOptions;
  readonly #listeners: AcceptorEvents[] = [];
  readonly #threads: Thread[] = [];
  /** No more than could be started. */
  #threadsMax: number;
  #isClosed = false;
  #onIdle: () => void = () => {};

  private constructor(calls: SystemCalls, options: TlsThreadsOptions) {
    this.#calls = calls;
    this.#options = options;
    this.#threadsMax = options.threads;
  }

  /** Undefined where the system calls are not there. */
  static async open(options: TlsThreadsOptions): Promise<TlsThreads | undefined> {
    const calls = await systemCalls();
    return calls === undefined ? undefined : new TlsThreads(calls, options);
  }

  /** Of all doors. */
  get connectionCount(): number {
    return this.#threads.reduce((count, { load }) => count + load, 0);
  }

  addListener(events: AcceptorEvents): ThreadListener {
    const door = this.#listeners.push(events) - 1;
    return {
      accept: (socket, greeting, settings) => this.#accept(door, socket, greeting, settings),
      connectionCount: () => this.#threads.reduce((count, { loads }) => count + (loads[door] ?? 0), 0),
    };
  }

  /** After the servers: their last answers have `graceMs` to leave. */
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

  #accept(door: number, socket: net.Socket, greeting: Uint8Array, settings: AcceptorSettings): boolean {
    const descriptor = this.#isClosed ? undefined : descriptorOf(socket);
    const thread = descriptor === undefined ? undefined : this.#pickThread();
    const duplicate = descriptor === undefined || thread === undefined ? -1 : this.#calls.duplicate(descriptor);
    if (thread === undefined || duplicate < 0) return false;
    // In this turn: nothing more is read here.
    socket.destroy();
    forgetTaken(thread).push(duplicate);
    thread.givenCount++;
    count(thread, door, 1);
    // A copy: all the memory that it lies in would be posted.
    tell(thread, { kind: "accept", door, settings, socket: duplicate, greeting: Uint8Array.from(greeting) });
    return true;
  }

  #pickThread(): Thread | undefined {
    const idle = this.#threads.find(({ load }) => load === 0);
    return idle ?? (this.#threads.length < this.#threadsMax ? this.#start() : undefined) ?? leastBusy(this.#threads);
  }

  /** Undefined: the system gives no thread. */
  #start(): Thread | undefined {
    const taken = new Int32Array(new SharedArrayBuffer(4));
    const data: TlsThreadData = { taken, lingerMs: this.#options.lingerMs ?? lingerMsDefault };
    // The file that runs lies beside this one, in the same language: TypeScript, or what was built of it.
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
    // Only then it has stopped, and everything that it said has been heard.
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
    // A machine may have no room for one more: who tried again and again would let nobody in.
    if (!wasStarted) this.#threadsMax = this.#threads.length;
    const threads = this.#threadsMax;
    this.#options.logger.error("a thread that speaks TLS has failed: others take its place", { error, threads });
  }

  #hear(thread: Thread, report: TlsReport): void {
    const events = this.#listeners[report.door] as AcceptorEvents;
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
        count(thread, report.door, -1);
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

function count(thread: Thread, door: number, change: number): void {
  thread.load += change;
  thread.loads[door] = (thread.loads[door] ?? 0) + change;
}

/** Returns the sockets that are left: those that the thread has not taken over. */
function forgetTaken({ given, givenCount, taken }: Thread): number[] {
  // The thread's count has 32 bits.
  const leftCount = (givenCount - Atomics.load(taken, 0)) | 0;
  given.splice(0, given.length - leftCount);
  return given;
}
