/**
 * Bytes on their way to sockets, on threads of their own. Ranges of files go by `sendfile`: no copy passes through this process, and a stream costs no memory
 * here. Blocks that are still arriving go out of the buffer that they arrive in, as soon as there is more of them. The thread of the caller does nothing per
 * piece; what decides who gets what stays with it.
 *
 * Only for sockets that carry plain text (of TLS: `tls/tls-threads.ts`), on Linux, with the optional package `koffi` (`FileSender.open` says whether).
 * docs/worker.md has the hazards and how each is met.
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
  /** Of the socket, which must have nothing queued; nobody writes to it until the send has ended. */
  readonly socket: number;
  /** How long the reader may take no bytes. */
  readonly stallTimeoutMs: number;
  readonly signal?: AbortSignal;
  /** Of bytes that have left, a few times a second; all of them have been told when the send ends. */
  readonly onSent: (bytes: number) => void;
};

export type FileSenderOptions = {
  readonly threads: number;
  readonly logger: Logger;
  /** The threads have processors of their own, so the caller's thread is what has to be spared. */
  readonly haveProcessors?: boolean;
};

export type FileSend = Send & {
  /** Of the file; stays open until the send has ended. */
  readonly file: number;
  readonly position: number;
  readonly lengthBytes: number;
};

/** Bytes in a shared buffer (`io/system/shared-buffers.ts`), which leave as soon as they are there. They stay as they are until the send has ended. */
export type SharedSend = Send & { readonly bytes: Uint8Array };

type Pending = {
  readonly thread: SenderThread;
  /** The duplicate, which the thread closes if it lives. */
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
  /** Its sends. */
  load: number;
};

/** Sends at once, over all threads; more wait for none, they are refused: readers are bounded before they come here. */
const sendsMax = 16_384;

/** A short range that a socket takes at once is not worth the way to another thread and back. That is long where the other thread waits for a processor. */
const atOnceBytesMax = 4 * MiB;
const atOnceBytesMaxWithProcessors = 512 * KiB;
const atOncePieceBytes = MiB;
/** The share of the caller's thread that may go there: of each window so much. */
const atOnceWindowMs = 100;
const atOnceShareMs = 40;

export class FileSender {
  readonly #calls: SystemCalls;
  readonly #logger: Logger;
  readonly #atOnceBytesMax: number;
  readonly #threads: SenderThread[] = [];
  readonly #pending = new Map<number, Pending>();
  /** Keys of epoll: from 1, because 0 is the wake-up. */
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

  /** Undefined where the system, or the package, is not there. */
  static async open(options: FileSenderOptions): Promise<FileSender | undefined> {
    const calls = await systemCalls();
    if (calls === undefined) return undefined;
    const sender = new FileSender(calls, options);
    for (let i = 0; i < options.threads; i++) sender.#start();
    return sender;
  }

  /** False after a thread has failed, which is a defect: files then go the long way. */
  get isUsable(): boolean {
    return this.#failure === undefined;
  }

  get activeSends(): number {
    return this.#pending.size;
  }

  /**
   * Resolves with how many bytes were sent: fewer than asked for if the file did not give more. Rejects with `cancelled` (the reader has
   * left), `timeout` (it takes nothing), `overloaded`, or the signal's reason.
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

  /** The same for bytes that may still be on their way into their buffer: it ends when the last of them has left. Rejects as `send`. */
  sendShared(request: SharedSend): Promise<number> {
    const { bytes } = request;
    return this.#begin(request, (thread, send) => {
      const memory = this.#memoryIn(thread, bytes);
      return { ...send, kind: "send-shared", memory, offset: bytes.byteOffset, lengthBytes: bytes.length };
    });
  }

  /** What the socket takes of bytes in memory, now; returns how many: 0 also when it is broken, which whoever writes next hears. */
  sendNow(socket: number, bytes: Uint8Array): number {
    return Math.max(0, this.#calls.send(socket, bytes));
  }

  /** For threads that fill buffers. */
  get bells(): readonly SenderBell[] {
    return this.#threads.map(({ bell }) => bell);
  }

  /** Cuts what is still being sent. */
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
      // A number of our own: the owner may close the socket meanwhile, and its number would be somebody else's.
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
    // The file that runs lies beside this one, in the same language: TypeScript, or what was built of it.
    const suffix = import.meta.url.slice(import.meta.url.lastIndexOf("."));
    const worker = new Worker(new URL(`./file-sender-thread${suffix}`, import.meta.url), { workerData: data });
    worker.unref();
    worker.on("message", (report: SenderReport) => this.#take(report));
    worker.on("error", (error) => this.#fail(error as Error));
    const endBell = addBell({ flag: bell.flag, ring: () => this.#calls.raise(counter) });
    const thread = { worker, bell, memories: new Map(), endBell, load: 0 };
    // Only then it has stopped, and everything that it said has been heard.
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
    this.#logger.error("a thread that sends files has failed: files go the long way now", { error });
    this.#failure ??= new HeadpondError("internal", "a thread that sends files has failed", { cause: error });
  }

  /** What a thread was sending that is gone. The others go on: their files and buffers stay theirs until they are done. */
  #cut(gone: SenderThread): void {
    for (const { thread, socket, fail } of this.#pending.values()) {
      if (thread !== gone) continue;
      this.#calls.close(socket);
      fail(this.#failure ?? new HeadpondError("internal", "a thread that sends files has ended"));
    }
    this.#onIdle();
  }

  /** What the socket takes without anybody waiting, neither for it nor for the disk. Returns how many bytes. */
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
