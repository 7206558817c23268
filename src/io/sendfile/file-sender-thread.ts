/**
 * The thread behind `file-sender.ts`: sends many file ranges and filling buffers concurrently, each at its reader's
 * speed. It blocks in epoll while it has streams, and otherwise waits for messages in Node's event loop. Threads that
 * fill buffers wake it through an eventfd.
 *
 * It avoids blocking on the disk: if the end of a piece is not in the page cache, it asks the main thread to prefetch
 * it and serves other streams meanwhile.
 */

import { type MessagePort, parentPort, receiveMessageOnPort, workerData } from "node:worker_threads";
import { present } from "../../base/assert.ts";
import { MiB } from "../../base/units.ts";
import { joinMemory, SharedBuffer } from "../system/shared-buffers.ts";
import { epollIn, epollOut, errorNumbers, type SystemCalls, systemCalls } from "../system/system-calls.ts";
import type { SenderBell, SenderReport, SenderRequest, SenderThreadData, SendOutcome } from "./file-sender-messages.ts";

/** Bytes per system call before the next socket is served. */
const pieceBytes = MiB;
/** The same for a file that has been in the page cache so far, which needs no copy. */
const warmPieceBytes = 4 * MiB;
/** Read-ahead for a file that is not in the page cache. */
const readAheadBytes = 8 * MiB;
const coldRetryMs = 1;
/** After this many checks the thread blocks on the disk, because some file systems never report a cached page. */
const coldRetriesMax = 300;
const progressEveryMs = 200;
const waitMs = 200;
/** Time to stay in epoll after the last stream, where a new request is noticed sooner than in the event loop. */
const lingerMs = 20;
const wakeKey = 0;

/** Offsets are relative to the start of the file or buffer. */
type Source = { readonly file: number } | { readonly buffer: SharedBuffer };

type Stream = Source & {
  readonly id: number;
  readonly socket: number;
  readonly end: number;
  readonly begin: number;
  readonly stallTimeoutMs: number;
  at: number;
  reportedAt: number;
  reportedMs: number;
  progressMs: number;
  advisedTo: number;
  coldRetries: number;
};

type FileStream = Stream & { readonly file: number };
type SharedStream = Stream & { readonly buffer: SharedBuffer };

class SenderLoop {
  readonly #calls: SystemCalls;
  readonly #bell: SenderBell;
  readonly #port: MessagePort;
  readonly #epoll: number;
  /** By id, which is also the key for epoll. */
  readonly #streams = new Map<number, Stream>();
  readonly #cold = new Set<FileStream>();
  /** Streams that have sent everything available and wait for their buffer to grow. */
  readonly #hungry = new Set<SharedStream>();
  readonly #memories = new Map<number, Uint8Array>();
  readonly #keys = new Uint32Array(64);
  #checkedMs = 0;

  constructor(calls: SystemCalls, port: MessagePort, bell: SenderBell) {
    this.#calls = calls;
    this.#port = port;
    this.#bell = bell;
    this.#epoll = calls.epoll();
    calls.watch(this.#epoll, "add", bell.counter, epollIn, wakeKey);
  }

  /** Handles a request, and returns after the thread has been idle for `lingerMs`. */
  run(request: SenderRequest): void {
    this.#obey(request);
    for (;;) {
      const isIdle = this.#streams.size === 0;
      const mayNotSleep = this.#hungry.size > 0 && this.#hasGrown();
      const timeoutMs = mayNotSleep ? 0 : this.#cold.size > 0 ? coldRetryMs : isIdle ? lingerMs : waitMs;
      const count = this.#calls.wait(this.#epoll, this.#keys, timeoutMs);
      if (isIdle && count === 0) return;
      const nowMs = performance.now();
      for (let i = 0; i < count; i++) {
        const key = this.#keys[i] as number;
        const stream = this.#streams.get(key);
        if (key === wakeKey) this.#receive();
        // A waiting stream subscribes to no events, so this one means that its reader disconnected.
        else if (stream !== undefined && this.#hungry.has(stream as SharedStream)) this.#end(stream, "gone");
        else if (stream !== undefined) this.#advance(stream, nowMs);
      }
      for (const stream of this.#cold) this.#advance(stream, nowMs);
      for (const stream of this.#hungry) this.#feed(stream, nowMs);
      if (nowMs - this.#checkedMs > waitMs) this.#check(nowMs);
    }
  }

  #receive(): void {
    this.#calls.reset(this.#bell.counter);
    for (;;) {
      const received = receiveMessageOnPort(this.#port) as { message: SenderRequest } | undefined;
      if (received === undefined) return;
      this.#obey(received.message);
    }
  }

  #obey(request: SenderRequest): void {
    switch (request.kind) {
      case "cancel": {
        const stream = this.#streams.get(request.id);
        if (stream !== undefined) this.#end(stream, "cancelled");
        break;
      }
      case "memory":
        joinMemory(request.memory, request.shared);
        this.#memories.set(request.memory, new Uint8Array(request.shared.memory.buffer));
        break;
      case "send":
        this.#begin(request, { file: request.file }, request.position);
        break;
      case "send-shared": {
        const memory = present(this.#memories.get(request.memory), "the memory of a buffer");
        const buffer = new SharedBuffer(memory.subarray(request.offset));
        this.#begin(request, { buffer }, request.offset - buffer.bytes.byteOffset);
        break;
      }
      default:
        request satisfies never;
    }
  }

  #begin(
    request: {
      readonly id: number;
      readonly socket: number;
      readonly lengthBytes: number;
      readonly stallTimeoutMs: number;
    },
    source: Source,
    begin: number,
  ): void {
    const { id, socket, lengthBytes, stallTimeoutMs } = request;
    const nowMs = performance.now();
    const stream: Stream = {
      ...source,
      id,
      socket,
      begin,
      end: begin + lengthBytes,
      stallTimeoutMs,
      at: begin,
      reportedAt: begin,
      reportedMs: nowMs,
      progressMs: nowMs,
      advisedTo: -1,
      coldRetries: 0,
    };
    this.#streams.set(id, stream);
    if (this.#calls.watch(this.#epoll, "add", socket, epollOut, id) < 0) this.#end(stream, "gone");
  }

  #advance(stream: Stream, nowMs: number): void {
    const sent = "file" in stream ? this.#sendFile(stream) : this.#sendShared(stream);
    if (sent === undefined) return;
    if (sent > 0) {
      stream.at += sent;
      stream.progressMs = nowMs;
      if (stream.at === stream.end) this.#end(stream, "sent");
      else if (nowMs - stream.reportedMs > progressEveryMs) this.#report(stream, nowMs);
      return;
    }
    if (sent === -errorNumbers.EAGAIN || sent === -errorNumbers.EINTR) return;
    const isFiles = "file" in stream && (sent === 0 || sent === -errorNumbers.EIO || sent === -errorNumbers.EINVAL);
    this.#end(stream, isFiles ? "sent" : "gone");
  }

  /** Undefined if the stream must wait for the disk. */
  #sendFile(stream: FileStream): number | undefined {
    const count = Math.min(stream.advisedTo < 0 ? warmPieceBytes : pieceBytes, stream.end - stream.at);
    return this.#isWarm(stream, count) ? this.#calls.sendFile(stream.socket, stream.file, stream.at, count) : undefined;
  }

  /** Undefined if the stream must wait for more bytes. */
  #sendShared(stream: SharedStream): number | undefined {
    const { buffer, at, end, socket } = stream;
    const ready = Math.min(buffer.filledBytes, end, at + pieceBytes);
    if (ready > at) return this.#calls.send(socket, buffer.bytes.subarray(at, ready));
    this.#hungry.add(stream);
    this.#calls.watch(this.#epoll, "modify", socket, 0, stream.id);
    return undefined;
  }

  /** Requests a wake-up. Returns true if a buffer has already grown. */
  #hasGrown(): boolean {
    Atomics.store(this.#bell.flag, 0, 1);
    for (const { buffer, at } of this.#hungry) if (buffer.filledBytes > at) return true;
    return false;
  }

  #feed(stream: SharedStream, nowMs: number): void {
    // Waiting for the source does not count as a stalled reader.
    stream.progressMs = nowMs;
    if (stream.buffer.filledBytes <= stream.at) return;
    this.#hungry.delete(stream);
    this.#calls.watch(this.#epoll, "modify", stream.socket, epollOut, stream.id);
    this.#advance(stream, nowMs);
  }

  /** Returns false, and starts a prefetch, if the next piece is not in the page cache. */
  #isWarm(stream: FileStream, count: number): boolean {
    const calls = this.#calls;
    const { file, at, end } = stream;
    // After the first miss, read ahead for the rest of the range.
    if (stream.advisedTo >= 0 && stream.advisedTo < end && stream.advisedTo - at < readAheadBytes / 2) {
      const from = Math.max(at, stream.advisedTo);
      stream.advisedTo = Math.min(end, from + readAheadBytes);
      this.#tell({ kind: "cold", id: stream.id, position: from, lengthBytes: stream.advisedTo - from });
    }
    const isWarm = calls.isInMemory(file, at + count - 1);
    if (isWarm || stream.coldRetries >= coldRetriesMax) {
      stream.coldRetries = 0;
      if (this.#cold.delete(stream)) calls.watch(this.#epoll, "modify", stream.socket, epollOut, stream.id);
      return true;
    }
    stream.coldRetries++;
    if (stream.advisedTo < at + count) {
      stream.advisedTo = Math.min(end, at + readAheadBytes);
      this.#tell({ kind: "cold", id: stream.id, position: at, lengthBytes: stream.advisedTo - at });
    }
    if (!this.#cold.has(stream)) {
      this.#cold.add(stream);
      calls.watch(this.#epoll, "modify", stream.socket, 0, stream.id);
    }
    return false;
  }

  #check(nowMs: number): void {
    this.#checkedMs = nowMs;
    for (const stream of this.#streams.values()) {
      if (nowMs - stream.progressMs > stream.stallTimeoutMs) this.#end(stream, "stalled");
    }
  }

  #report(stream: Stream, nowMs: number): void {
    stream.reportedMs = nowMs;
    this.#tell({ kind: "progress", id: stream.id, sentBytes: stream.at - stream.begin });
  }

  #end(stream: Stream, outcome: SendOutcome): void {
    this.#streams.delete(stream.id);
    this.#cold.delete(stream as FileStream);
    this.#hungry.delete(stream as SharedStream);
    // Remove it explicitly: the main thread's descriptor would keep the epoll registration alive.
    this.#calls.watch(this.#epoll, "delete", stream.socket, 0, 0);
    this.#calls.close(stream.socket);
    this.#tell({ kind: "done", id: stream.id, sentBytes: stream.at - stream.begin, outcome });
  }

  #tell(report: SenderReport): void {
    this.#port.postMessage(report);
  }
}

const port = present(parentPort, "the main thread");
const calls = present(await systemCalls(), "system calls, which the main thread has found");
const { bell } = workerData as SenderThreadData;
const loop = new SenderLoop(calls, port, bell);
port.on("message", (request: SenderRequest) => loop.run(request));
