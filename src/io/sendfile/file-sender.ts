/**
 * Sends response bodies to sockets on sender threads. File ranges use sendfile(2), with no copy and no buffer in this
 * process. Blocks that are still arriving are sent from their receive buffer as it fills. The main thread decides what
 * to send and does no work per piece.
 *
 * Needs Linux, the optional package `koffi`, and a plain-text socket (for TLS, see `tls/tls-threads.ts`).
 * docs/internals/worker.md describes the hazards and their mitigations.
 */

import { Worker } from "node:worker_threads";
import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import { KiB, MiB } from "../../base/units.ts";
import { leastBusy } from "../least-busy.ts";
import type { Logger } from "../logger.ts";
import { addBell, type SharedMemory, sharedMemoryOf } from "../system/shared-buffers.ts";
import { type SystemCalls, systemCalls } from "../system/system-calls.ts";
import type { SenderBell, SenderReport, SenderRequest, SenderThreadData } from "./file-sender-messages.ts";

type Send = {
  /** The socket's descriptor. It must have no queued data and no other writer until the send ends. */
  readonly socket: number;
  /** How long the reader may accept no bytes. */
  readonly stallTimeoutMs: number;
  readonly signal?: AbortSignal;
  /** Reports sent bytes a few times per second, and all of them by the end of the send. */
  readonly onSent: (bytes: number) => void;
};

export type FileSenderOptions = {
  readonly threads: number;
  readonly logger: Logger;
  /** The threads have CPUs of their own, so offload more from the main thread. */
  readonly haveProcessors?: boolean;
};

export type FileSend = Send & {
  /** The file's descriptor; must stay open until the send ends. */
  readonly file: number;
  readonly position: number;
  readonly lengthBytes: number;
};

/** Bytes of a shared buffer (`io/system/shared-buffers.ts`), which must not be reused until the send ends. */
export type SharedSend = Send & { readonly bytes: Uint8Array };

type Pending = {
  readonly thread: SenderThread;
  /** The duplicated descriptor, which the thread closes unless it dies. */
  readonly socket: number;
  readonly file: number | undefined;
  readonly onSent: (bytes: number) => void;
  readonly settle: (report: SenderReport & { readonly kind: "done" }) => void;
  readonly fail: (error: Error) => void;
  countedBytes: number;
};

type SenderThread = {
  readonly worker: Worker;
  readonly bell: SenderBell;
  readonly memories: Map<SharedMemory, number>;
  readonly endBell: () => void;
  /** Active sends. */
  load: number;
};

/** Concurrent sends over all threads. More are refused, not queued: readers are limited earlier. */
const sendsMax = 16_384;

/** Shorter ranges are first tried inline, which saves a round trip that is slow when threads compete for CPUs. */
const atOnceBytesMax = 4 * MiB;
const atOnceBytesMaxWithProcessors = 512 * KiB;
const atOncePieceBytes = MiB;
/** Inline sends may use `atOnceShareMs` of the main thread per window. */
const atOnceWindowMs = 100;
const atOnceShareMs = 40;

export class FileSender {
  readonly #calls: SystemCalls;
  readonly #logger: Logger;
  readonly #atOnceBytesMax: number;
  readonly #threads: SenderThread[] = [];
  readonly #pending = new Map<number, Pending>();
  /** Ids are also epoll keys, and start at 1 because 0 is the wake-up. */
  #lastId = 0;
  #failure: Error | undefined;
  #windowBeganMs = 0;
  #windowUsedMs = 0;
  #onIdle: () => void = () => {};

  private constructor(calls: SystemCalls, { logger, haveProcessors }: FileSenderOptions) {
    this.#atOnceBytesMax = haveProcessors === true ? atOnceBytesMaxWithProcessors : atOnceBytesMax;
    this.#calls = calls;
    this.#logger = logger;
  }

  /** Undefined if the system calls are unavailable. */
  static async open(options: FileSenderOptions): Promise<FileSender | undefined> {
    const calls = await systemCalls();
    if (calls === undefined) return undefined;
    const sender = new FileSender(calls, options);
    for (let i = 0; i < options.threads; i++) sender.#start();
    return sender;
  }

  /** False after a thread has failed (a bug); files are then copied through the main thread. */
  get isUsable(): boolean {
    return this.#failure === undefined;
  }

  get activeSends(): number {
    return this.#pending.size;
  }

  /**
   * Returns the number of bytes sent, which is short if the file is. Rejects with `cancelled` (the reader
   * disconnected), `timeout` (it stalled), `overloaded`, or the signal's reason.
   */
  async send(request: FileSend): Promise<number> {
    request.signal?.throwIfAborted();
    if (this.#failure !== undefined) throw this.#failure;
    const atOnceBytes = this.#sendAtOnce(request);
    if (atOnceBytes > 0) request.onSent(atOnceBytes);
    if (atOnceBytes === request.lengthBytes) return atOnceBytes;
    const { file } = request;
    const position = request.position + atOnceBytes;
    const lengthBytes = request.lengthBytes - atOnceBytes;
    const sentBytes = await this.#begin(request, (_thread, send) => {
      return { ...send, kind: "send", file, position, lengthBytes };
    });
    return atOnceBytes + sentBytes;
  }

  /** Like `send`, for a buffer that may still be filling. Resolves when its last byte is sent. */
  sendShared(request: SharedSend): Promise<number> {
    const { bytes } = request;
    return this.#begin(request, (thread, send) => {
      const memory = this.#memoryIn(thread, bytes);
      return { ...send, kind: "send-shared", memory, offset: bytes.byteOffset, lengthBytes: bytes.length };
    });
  }

  /** A non-blocking send. Returns the bytes sent; 0 also for a broken socket, which the next write reports. */
  sendNow(socket: number, bytes: Uint8Array): number {
    return Math.max(0, this.#calls.send(socket, bytes));
  }

  /** Wake-ups for the threads that fill buffers. */
  get bells(): readonly SenderBell[] {
    return this.#threads.map(({ bell }) => bell);
  }

  /** Aborts active sends. */
  async close(): Promise<void> {
    this.#failure ??= new HeadpondError("cancelled", "the worker is stopping");
    for (const [id, { thread }] of this.#pending) this.#tell(thread, { kind: "cancel", id });
    while (this.#pending.size > 0) await new Promise<void>((resolve) => (this.#onIdle = resolve));
    await Promise.all(this.#threads.map(({ worker }) => worker.terminate()));
    for (const { bell, endBell } of this.#threads.splice(0)) {
      endBell();
      this.#calls.close(bell.counter);
    }
  }

  #begin(
    request: Send & { readonly file?: number },
    orderOf: (
      thread: SenderThread,
      send: { readonly id: number; readonly socket: number; readonly stallTimeoutMs: number },
    ) => SenderRequest,
  ): Promise<number> {
    const { signal, stallTimeoutMs } = request;
    return new Promise((resolve, reject) => {
      if (signal?.aborted) return reject(signal.reason as Error);
      if (this.#failure !== undefined) return reject(this.#failure);
      if (this.#pending.size >= sendsMax) {
        return reject(new HeadpondError("overloaded", `${sendsMax} bodies are being sent already`));
      }
      const thread = present(leastBusy(this.#threads), "a thread");
      // Duplicate it: the caller may close the socket, and its descriptor could then be reused.
      const socket = this.#calls.duplicate(request.socket);
      if (socket < 0) return reject(new HeadpondError("cancelled", "the reader's connection is closed"));
      const id = this.#nextId();
      const onAbort = (): void => this.#tell(thread, { kind: "cancel", id });
      const ended = (): void => {
        this.#pending.delete(id);
        thread.load--;
        signal?.removeEventListener("abort", onAbort);
      };
      this.#pending.set(id, {
        thread,
        socket,
        file: request.file,
        onSent: request.onSent,
        countedBytes: 0,
        fail: (error) => {
          ended();
          reject(error);
        },
        settle: ({ outcome, sentBytes }) => {
          ended();
          if (outcome === "sent") resolve(sentBytes);
          else if (signal?.aborted) reject(signal.reason as Error);
          else if (outcome === "stalled") {
            const message = `the reader took no bytes for ${stallTimeoutMs} ms`;
            reject(new HeadpondError("timeout", message));
          } else reject(new HeadpondError("cancelled", "the reader left before the end"));
        },
      });
      thread.load++;
      signal?.addEventListener("abort", onAbort, { once: true });
      this.#tell(thread, orderOf(thread, { id, socket, stallTimeoutMs }));
      return undefined;
    });
  }

  #memoryIn(thread: SenderThread, bytes: Uint8Array): number {
    const shared = present(sharedMemoryOf(bytes), "shared memory");
    let memory = thread.memories.get(shared);
    if (memory === undefined) {
      memory = thread.memories.size;
      thread.memories.set(shared, memory);
      this.#tell(thread, { kind: "memory", memory, shared });
    }
    return memory;
  }

  #start(): void {
    const counter = this.#calls.eventCounter();
    const bell = { counter, flag: new Int32Array(new SharedArrayBuffer(4)) };
    const data: SenderThreadData = { bell };
    // The thread's entry file has the same extension as this one: .ts, or .js when built.
    const suffix = import.meta.url.slice(import.meta.url.lastIndexOf("."));
    const worker = new Worker(new URL(`./file-sender-thread${suffix}`, import.meta.url), { workerData: data });
    worker.unref();
    worker.on("message", (report: SenderReport) => this.#take(report));
    worker.on("error", (error) => this.#fail(error as Error));
    const endBell = addBell({ flag: bell.flag, ring: () => this.#calls.raise(counter) });
    const thread = { worker, bell, memories: new Map(), endBell, load: 0 };
    // Only at "exit" has the thread stopped and delivered all its messages.
    worker.on("exit", () => this.#cut(thread));
    this.#threads.push(thread);
  }

  #take(report: SenderReport): void {
    const pending = this.#pending.get(report.id);
    if (pending === undefined) return;
    if (report.kind === "cold") {
      if (pending.file !== undefined) this.#calls.willNeed(pending.file, report.position, report.lengthBytes);
      return;
    }
    if (report.sentBytes > pending.countedBytes) {
      pending.onSent(report.sentBytes - pending.countedBytes);
      pending.countedBytes = report.sentBytes;
    }
    if (report.kind === "done") pending.settle(report);
    if (this.#pending.size === 0) this.#onIdle();
  }

  #fail(error: Error): void {
    this.#logger.error("a thread that sends files has failed: falling back to sending from the main thread", { error });
    this.#failure ??= new HeadpondError("internal", "a thread that sends files has failed", { cause: error });
  }

  /** Fails the sends of a thread that has exited. Other threads keep their files and buffers until they finish. */
  #cut(gone: SenderThread): void {
    for (const { thread, socket, fail } of this.#pending.values()) {
      if (thread !== gone) continue;
      this.#calls.close(socket);
      fail(this.#failure ?? new HeadpondError("internal", "a thread that sends files has ended"));
    }
    this.#onIdle();
  }

  /** Sends inline as much as needs no wait for the socket or the disk. Returns the byte count. */
  #sendAtOnce({ socket, file, position, lengthBytes }: FileSend): number {
    if (lengthBytes > this.#atOnceBytesMax) return 0;
    const beganMs = performance.now();
    if (beganMs - this.#windowBeganMs > atOnceWindowMs) {
      this.#windowBeganMs = beganMs;
      this.#windowUsedMs = 0;
    }
    if (this.#windowUsedMs > atOnceShareMs) return 0;
    let done = 0;
    while (done < lengthBytes) {
      const count = Math.min(atOncePieceBytes, lengthBytes - done);
      if (!this.#calls.isInMemory(file, position + done + count - 1)) break;
      const sent = this.#calls.sendFile(socket, file, position + done, count);
      if (sent <= 0) break;
      done += sent;
    }
    this.#windowUsedMs += performance.now() - beganMs;
    return done;
  }

  #tell(thread: SenderThread, request: SenderRequest): void {
    thread.worker.postMessage(request);
    this.#calls.raise(thread.bell.counter);
  }

  #nextId(): number {
    do this.#lastId = (this.#lastId % 0x7fff_ffff) + 1;
    while (this.#pending.has(this.#lastId));
    return this.#lastId;
  }
}
