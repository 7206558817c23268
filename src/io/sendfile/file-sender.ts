/**
 * Hands response bodies to I/O threads (`send.ts`). The main thread decides what to send and does no work per piece.
 * Needs Linux and the optional package `koffi`. docs/internals/worker.md describes the hazards.
 */

import { HeadpondError } from "../../base/errors.ts";
import { KiB, MiB } from "../../base/units.ts";
import { type CallOptions, type IoThreads, runInline } from "../io-threads.ts";
import { Valve } from "../ring/valve.ts";
import { type SystemCalls, systemCalls } from "../system/system-calls.ts";
import type { ThreadSocket } from "../tls/thread-socket.ts";
import { type FileBody, type SendOrder, sendBody } from "./send.ts";

/** Shorter ranges are sent by the main thread, which saves a round trip that is slow when threads compete for CPUs. */
const inlineBytesMax = 4 * MiB;
const inlineBytesMaxWithThreads = 512 * KiB;
const inlinePieceBytes = MiB;
/** Inline sends may use `inlineShareMs` of the main thread per window. */
const inlineWindowMs = 100;
const inlineShareMs = 40;
/** The cost that is charged for the part of a range that must wait for its socket. */
const inlineMsPerByte = 0.2 / MiB;

export class FileSender {
  readonly #calls: SystemCalls;
  readonly #threads: IoThreads;
  #windowBeganMs = 0;
  #windowUsedMs = 0;

  private constructor(calls: SystemCalls, threads: IoThreads) {
    this.#calls = calls;
    this.#threads = threads;
  }

  /** Undefined if the system calls are unavailable. */
  static async open(threads: IoThreads): Promise<FileSender | undefined> {
    const calls = await systemCalls();
    return calls === undefined ? undefined : new FileSender(calls, threads);
  }

  /**
   * Runs `sendBody` for a plain socket's descriptor, or for a TLS connection on the thread that owns it. `write` writes
   * to the same socket through its stream.
   */
  async send(
    socket: number | ThreadSocket,
    order: Omit<SendOrder, "to">,
    options: CallOptions<number, unknown>,
    write: (bytes: Uint8Array) => Promise<void>,
  ): Promise<number> {
    if (typeof socket !== "number") {
      return socket.thread.run(sendBody, { ...order, to: { connection: socket.id } }, options);
    }
    let { body } = order;
    let inlineBytes = 0;
    const valve = order.valve && new Valve(order.valve);
    const isPaced = order.stepBytes !== undefined || valve?.isLimited === true;
    const isInline = !isPaced && body.kind === "file" && this.#mayInline(body);
    if (isInline && body.kind === "file") {
      inlineBytes = this.#sendInline(socket, body);
      valve?.count(inlineBytes);
      if (inlineBytes > 0) options.onUpdate?.(inlineBytes);
      if (inlineBytes === body.lengthBytes) return inlineBytes;
      body = { ...body, position: body.position + inlineBytes, lengthBytes: body.lengthBytes - inlineBytes };
      this.#windowUsedMs += body.lengthBytes * inlineMsPerByte;
    }
    // The caller may close the socket meanwhile, and its descriptor could then be reused.
    const descriptor = this.#calls.duplicate(socket);
    if (descriptor < 0) throw new HeadpondError("overloaded", "too many open files: raise the limit (ulimit -n)");
    try {
      const sending = isInline
        ? runInline(sendBody, { ...order, body, to: { descriptor, write } }, options)
        : this.#threads.run(sendBody, { ...order, body, to: { descriptor } }, options);
      return inlineBytes + (await sending);
    } finally {
      this.#calls.close(descriptor);
    }
  }

  #mayInline({ file, lengthBytes, tails }: FileBody): boolean {
    const bytesMax = this.#threads.countMax > 1 ? inlineBytesMaxWithThreads : inlineBytesMax;
    if (lengthBytes > bytesMax || typeof file !== "number" || tails !== undefined) return false;
    const nowMs = performance.now();
    if (nowMs - this.#windowBeganMs > inlineWindowMs) {
      this.#windowBeganMs = nowMs;
      this.#windowUsedMs = 0;
    }
    return this.#windowUsedMs <= inlineShareMs;
  }

  /** Sends as much as needs no wait for the socket or the disk. Returns the byte count. */
  #sendInline(socket: number, body: FileBody): number {
    const { position, lengthBytes } = body;
    const file = body.file as number;
    const beganMs = performance.now();
    let done = 0;
    while (done < lengthBytes) {
      const count = Math.min(inlinePieceBytes, lengthBytes - done);
      if (!this.#calls.isInMemory(file, position + done + count - 1)) break;
      const sent = this.#calls.sendFile(socket, file, position + done, count);
      if (sent <= 0) break;
      done += sent;
    }
    this.#windowUsedMs += performance.now() - beganMs;
    return done;
  }
}
