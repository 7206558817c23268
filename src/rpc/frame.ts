/**
 * Framing of a connection's byte stream: `u32 length | u8 kind | u32 request id | payload`, big-endian. `length` counts
 * the bytes after it. Like the preface and the hello (hello.ts), this layout never changes.
 *
 * The parser returns payloads inside the chunk that they arrived in. Only a frame that spans chunks is copied, once. It
 * does not interpret payloads.
 */

import { HeadpondError } from "../base/errors.ts";

export const frameKinds = {
  /** The sender's identity; from the server, also its methods. */
  hello: 1,
  /** A unary request: method id, timeout, message. */
  request: 2,
  reply: 3,
  /** Ends a unary request or a stream: an error document. */
  error: 4,
  /** Opens a stream: method id, timeout, first credit, message. */
  open: 5,
  item: 6,
  /** The stream has ended successfully. */
  end: 7,
  /** Flow control credit for a stream: items, bytes. */
  credit: 8,
  /** The client no longer wants the answer. */
  cancel: 9,
  ping: 10,
  pong: 11,
  /** The server is closing: it finishes pending requests and refuses new ones. */
  farewell: 12,
  /** The `traceparent` of the request that follows. Sent only to a server whose hello has `takesTraces`. */
  trace: 13,
} as const;

export type FrameKind = (typeof frameKinds)[keyof typeof frameKinds];

/** The part of the header that `length` covers: kind and request id. */
export const headAfterLengthBytes = 5;
export const frameHeadBytes = 4 + headAfterLengthBytes;

/** The bytes are valid only during the call. Return false to pause parsing. */
export type OnFrame = (kind: number, id: number, buffer: Buffer, start: number, end: number) => boolean;

export class FrameParser {
  readonly #onFrame: OnFrame;
  /** Larger frames are refused. Small until the peer's hello has arrived. */
  maxFrameBytes: number;
  /** An incomplete frame or, while paused, complete ones. Contains `#heldBytes` bytes. */
  #held: Buffer | undefined;
  /** The previous frame's buffer, reusable because `onFrame` consumes frames synchronously. */
  #scratch: Buffer | undefined;
  #heldBytes = 0;
  #stopped = false;

  constructor(options: { readonly onFrame: OnFrame; readonly maxFrameBytes: number }) {
    this.#onFrame = options.onFrame;
    this.maxFrameBytes = options.maxFrameBytes;
  }

  /** Bytes buffered because their frame is incomplete or parsing is paused. */
  get heldBytes(): number {
    return this.#heldBytes;
  }

  /** Throws `invalid` for a malformed stream, after which the connection is unusable. */
  push(chunk: Uint8Array): void {
    let bytes = Buffer.isBuffer(chunk) ? chunk : Buffer.from(chunk.buffer, chunk.byteOffset, chunk.byteLength);
    if (this.#stopped) {
      this.#hold(bytes);
      return;
    }
    while (this.#held !== undefined) {
      const missing = this.#missingBytes(this.#held);
      const part = bytes.subarray(0, missing);
      this.#hold(part);
      bytes = bytes.subarray(part.length);
      if (part.length < missing) return;
      if (this.#missingBytes(this.#held) > 0) continue;
      const frame = this.#held.subarray(0, this.#heldBytes);
      this.#release();
      this.#parse(frame);
      if (this.#stopped) {
        this.#hold(bytes);
        return;
      }
    }
    this.#parse(bytes);
  }

  /** Continues with the buffered bytes after `onFrame` returned false. */
  resume(): void {
    if (!this.#stopped) return;
    this.#stopped = false;
    const held = this.#held?.subarray(0, this.#heldBytes);
    this.#release();
    if (held !== undefined) this.#parse(held);
  }

  /** Frees the buffer of an idle connection. */
  trim(): void {
    this.#scratch = undefined;
  }

  #release(): void {
    if (this.#held !== undefined && this.#held.length <= scratchBytesMax) this.#scratch = this.#held;
    this.#held = undefined;
    this.#heldBytes = 0;
  }

  #parse(bytes: Buffer): void {
    let position = 0;
    while (bytes.length - position >= 4) {
      const length = this.#frameLength(bytes, position);
      const end = position + 4 + length;
      if (end > bytes.length) break;
      const goOn = this.#onFrame(
        bytes[position + 4] as number,
        bytes.readUInt32BE(position + 5),
        bytes,
        position + frameHeadBytes,
        end,
      );
      position = end;
      if (!goOn) {
        this.#stopped = true;
        break;
      }
    }
    if (position < bytes.length) this.#hold(bytes.subarray(position));
  }

  #frameLength(bytes: Buffer, position: number): number {
    const length = bytes.readUInt32BE(position);
    if (length < headAfterLengthBytes)
      throw new HeadpondError("invalid", `a frame of ${length} bytes is too short for its header`);
    if (length > this.maxFrameBytes) {
      throw new HeadpondError(
        "invalid",
        `a frame of ${length} bytes is larger than the limit of ${this.maxFrameBytes} bytes`,
      );
    }
    return length;
  }

  /** How many bytes to add until the length, and then the frame, is complete. */
  #missingBytes(held: Buffer): number {
    if (this.#heldBytes < 4) return 4 - this.#heldBytes;
    return 4 + this.#frameLength(held, 0) - this.#heldBytes;
  }

  /** Allocates a small frame at once. A large one grows with the data received, because its length is untrusted. */
  #hold(bytes: Buffer): void {
    const needed = this.#heldBytes + bytes.length;
    if (this.#held === undefined && this.#scratch !== undefined && this.#scratch.length >= needed) {
      this.#held = this.#scratch;
    }
    if (this.#held === undefined || this.#held.length < needed) {
      const frameBytes = needed >= 4 && !this.#stopped ? this.#announcedBytes(bytes) : 0;
      const wanted = Math.min(frameBytes, trustedFrameBytes);
      const larger = Buffer.allocUnsafeSlow(Math.max(64, needed, wanted, 2 * (this.#held?.length ?? 0)));
      this.#held?.copy(larger, 0, 0, this.#heldBytes);
      this.#held = larger;
    }
    bytes.copy(this.#held, this.#heldBytes);
    this.#heldBytes = needed;
  }

  /** The size of the buffered frame, or of the one that begins with `bytes`. */
  #announcedBytes(bytes: Buffer): number {
    const head = this.#heldBytes >= 4 ? this.#held : bytes;
    return head === undefined || head.length < 4 ? 0 : 4 + head.readUInt32BE(0);
  }
}

/** Larger buffers are not reused. */
const scratchBytesMax = 1024 * 1024;
/** Maximum allocation based only on an announced length. */
const trustedFrameBytes = 256 * 1024;
