/**
 * Write side of a connection. Frames are batched in one buffer and written once per microtask, which triples throughput
 * over a write per frame. While the connection is full, frames stay here and producers check `queuedBytes`.
 *
 * It counts the bytes handed over, so a caller can distinguish an unsent request from one that may have been sent.
 */

import type { Connection } from "../io/network.ts";
import { type FrameKind, frameHeadBytes } from "./frame.ts";
import { Writer } from "./message-writer.ts";

/** Buffers grow with the traffic of their connection: ten thousand idle ones must be cheap. */
const smallestSlabBytes = 1024;
const largestSlabBytes = 64 * 1024;
/** Extra space after a message that outgrows its slab. */
const spareBytesMax = 1024 * 1024;
/** Larger buffers are not reused. */
const reusableBytesMax = 4 * 1024 * 1024;
/** A batch of this many bytes or frames is flushed at once, so that the peer can work on it while the next is built. */
const flushAtBytes = 256 * 1024;
/** Without this limit, two peers with hundreds of requests in flight alternate, and one of two cores is idle. */
const flushAtFrames = 64;

export class Outbox extends Writer {
  readonly #connection: Connection;
  /** Start of the unflushed frames. The buffer before it belongs to the connection. */
  #gatheredFrom = 0;
  #frameStart = 0;
  /** Number of unflushed frames. */
  #gatheredFrames = 0;
  #flushScheduled = false;
  #full = false;
  #closed = false;
  #nextSlabBytes = smallestSlabBytes;
  /** Bytes of complete frames written so far, and how many of them were handed to the connection. */
  #writtenBytes = 0;
  #handedOverBytes = 0;

  constructor(connection: Connection) {
    super(0);
    this.#connection = connection;
    connection.onDrain = () => this.#drained();
  }

  /** Called when a full connection accepts bytes again. */
  onDrain: () => void = () => {};

  /** Whether the connection is applying backpressure. */
  get full(): boolean {
    return this.#full;
  }

  /** Bytes queued here or in the connection. */
  get queuedBytes(): number {
    return this.position - this.#gatheredFrom + this.#connection.pendingBytes;
  }

  get writtenBytes(): number {
    return this.#writtenBytes;
  }

  get handedOverBytes(): number {
    return this.#handedOverBytes;
  }

  beginFrame(kind: FrameKind, id: number): void {
    this.ensure(frameHeadBytes);
    const { buffer, position } = this;
    this.#frameStart = position;
    buffer[position + 4] = kind;
    buffer.writeUInt32BE(id, position + 5);
    this.position = position + frameHeadBytes;
  }

  /** Size of the current frame, including its header. */
  get frameBytes(): number {
    return this.position - this.#frameStart;
  }

  endFrame(): void {
    const bytes = this.position - this.#frameStart;
    this.buffer.writeUInt32BE(bytes - 4, this.#frameStart);
    this.#writtenBytes += bytes;
    if (this.#closed) {
      this.position = this.#gatheredFrom;
    } else if (++this.#gatheredFrames >= flushAtFrames || this.position - this.#gatheredFrom >= flushAtBytes) {
      this.flush();
    } else if (!this.#flushScheduled) {
      this.#flushScheduled = true;
      queueMicrotask(this.#flushLater);
    }
  }

  /** Discards the current frame after an encoding error. */
  abandonFrame(): void {
    this.position = this.#frameStart;
  }

  emptyFrame(kind: FrameKind, id: number): void {
    this.beginFrame(kind, id);
    this.endFrame();
  }

  readonly #flushLater = (): void => {
    this.#flushScheduled = false;
    this.flush();
  };

  /** Hands over complete frames, unless the connection is full. Must not be called within a frame. */
  flush(): void {
    const from = this.#gatheredFrom;
    const until = this.position;
    if (this.#full || this.#closed || from === until) return;
    this.#gatheredFrom = until;
    this.#gatheredFrames = 0;
    this.#handedOverBytes = this.#writtenBytes;
    this.#full = !this.#connection.write(this.buffer.subarray(from, until));
  }

  /** Flushes, then ends the connection. */
  end(): void {
    if (this.#closed) return;
    this.#full = false;
    this.flush();
    this.close();
    this.#connection.end();
  }

  /** Discards unflushed frames after the connection is lost. */
  close(): void {
    this.#closed = true;
    this.position = this.#gatheredFrom;
  }

  /** Frees the buffer of an idle connection. */
  trim(): void {
    if (this.position !== this.#gatheredFrom) return;
    this.buffer = emptyBuffer;
    this.position = 0;
    this.#gatheredFrom = 0;
    this.#nextSlabBytes = smallestSlabBytes;
  }

  /** Bytes before `#gatheredFrom` belong to the connection, and are left alone until it has none pending. */
  override ensure(bytes: number): void {
    if (this.position + bytes <= this.buffer.length) return;
    if (this.#reuse(bytes)) return;
    const unflushed = this.position - this.#gatheredFrom;
    const needed = unflushed + bytes;
    const slab = Buffer.allocUnsafeSlow(Math.max(this.#nextSlabBytes, needed + Math.min(needed, spareBytesMax)));
    this.#nextSlabBytes = Math.min(largestSlabBytes, 2 * this.#nextSlabBytes);
    this.buffer.copy(slab, 0, this.#gatheredFrom, this.position);
    this.#frameStart -= this.#gatheredFrom;
    this.buffer = slab;
    this.position = unflushed;
    this.#gatheredFrom = 0;
  }

  /**
   * Moves unflushed bytes to the front of the buffer once the connection has released it. Allocating a buffer per large
   * reply would cost more in garbage collection than the reply itself.
   */
  #reuse(bytes: number): boolean {
    const { buffer, position } = this;
    const from = this.#gatheredFrom;
    if (from === 0 || buffer.length > reusableBytesMax || position - from + bytes > buffer.length) return false;
    if (this.#connection.pendingBytes > 0) return false;
    buffer.copyWithin(0, from, position);
    this.position = position - from;
    this.#gatheredFrom = 0;
    this.#frameStart -= from;
    return true;
  }

  #drained(): void {
    this.#full = false;
    this.flush();
    if (!this.#full) this.onDrain();
  }
}

const emptyBuffer = Buffer.alloc(0);
