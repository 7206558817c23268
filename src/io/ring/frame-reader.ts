/** Decodes the blocks of a response (docs/formats/encoded-blocks.md) on the thread that receives it. */

import { joinBytes } from "../../base/bytes.ts";
import { basePositionOf, decodeFrame, frameBytesMax, frameHeadBytes, parseFrameHead } from "../../base/codec/frames.ts";
import { malformed } from "../../base/codec/streams.ts";
import type { ErrorDetails } from "../../base/error-details.ts";
import { HeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import { readFully } from "../disk/disk.ts";
import { type FileRef, fileAt } from "../disk/node-disk.ts";
import { frameTools } from "../frame-tools.ts";
import type { Progress } from "./progress.ts";

export type FrameOrder = {
  /** In the order of the request. They stay open until the transfer has ended. */
  readonly bases: readonly { readonly file: FileRef<"read">; readonly sizeBytes: number }[];
  readonly baseWaitMs: number;
  /** Hand each verified block's frames to the caller, which passes them on to other sites. */
  readonly isPassedOn: boolean;
};

/** The frames of a whole block as they arrived, without wait frames. `index` counts the blocks of the response. */
export type ReceivedFrames = {
  readonly kind: "frames";
  readonly index: number;
  readonly bytes: Uint8Array<ArrayBuffer>;
  readonly crc: number;
  readonly checksum: Uint8Array;
  readonly usesBases: boolean;
};

type FrameSource = { readInto(target: Uint8Array, onBytes: (bytes: Uint8Array) => void): Promise<number> };

/** A block's frames may exceed twice its plain size by this much, which allows for hours of wait frames. */
const surplusBytesMax = 128 * KiB;

export class FrameReader {
  readonly #source: FrameSource;
  readonly #order: FrameOrder;
  readonly #progress: Progress;
  readonly #payload = Buffer.allocUnsafeSlow(frameBytesMax);
  /** Not part of the ring: the codec needs alignment, and a read of a base that is abandoned may still write here. */
  readonly #plain = Buffer.allocUnsafeSlow(frameBytesMax);
  /** The heads and payloads of the current block, if it is passed on. */
  #pieces: Uint8Array[] = [];
  #usesBases = false;

  /** `progress` gets the bytes on the wire. */
  constructor(source: FrameSource, order: FrameOrder, progress: Progress) {
    this.#source = source;
    this.#order = order;
    this.#progress = progress;
  }

  /**
   * Fills `target`, the rest of a block, and returns the xxh64 that the sender claims. Throws `corrupt`, the source's
   * error, or `cancelled` with `details.unusableBase` and the range if a base here is not the sender's.
   */
  async readBlock(target: Buffer, onBytes: (bytes: Uint8Array) => void): Promise<Uint8Array> {
    [this.#pieces, this.#usesBases] = [[], false];
    for (let at = 0, wireBytes = 0; ;) {
      const head = new Uint8Array(await this.#read(frameHeadBytes));
      const { kind, plainBytes, payloadBytes } = parseFrameHead(head);
      wireBytes += frameHeadBytes + payloadBytes;
      if (plainBytes > target.length - at || wireBytes > 2 * target.length + surplusBytesMax) {
        throw malformed("the response is longer than the block");
      }
      const payload = await this.#read(payloadBytes);
      if (kind === "wait") continue;
      if (this.#order.isPassedOn) this.#pieces.push(head, new Uint8Array(payload));
      this.#usesBases ||= kind === "delta";
      if (kind === "end") {
        if (at < target.length) throw malformed("the response is shorter than the block");
        return Uint8Array.from(payload);
      }
      const plain = kind === "raw" ? payload : this.#plain.subarray(0, plainBytes);
      if (kind === "planes") decodeFrame(kind, payload, plain, frameTools);
      if (kind === "delta") await this.#applyDelta(payload, plain);
      // Unlike `set`, `fill` is a plain memory copy also for unaligned shared memory.
      onBytes(target.subarray(at, at + plainBytes).fill(plain));
      at += plainBytes;
    }
  }

  /** The frames of the last `readBlock`, in a buffer of their own. */
  frames(index: number, checksum: Uint8Array): ReceivedFrames {
    const bytes = joinBytes(this.#pieces.splice(0));
    return { kind: "frames", index, bytes, crc: frameTools.crc32(bytes), checksum, usesBases: this.#usesBases };
  }

  async #read(length: number): Promise<Uint8Array> {
    const bytes = this.#payload.subarray(0, length);
    for (let at = 0; at < length;) {
      await this.#progress.backpressure();
      const part = bytes.subarray(at, Math.min(length, at + this.#progress.allowedBytes));
      const count = await this.#source.readInto(part, (piece) => this.#progress.add(piece.length));
      if (count < part.length) throw malformed("the response ends early");
      at += count;
    }
    return bytes;
  }

  /** The frame has the checksum of the base's bytes, so the base's blocks need not be verified first. */
  async #applyDelta(payload: Uint8Array, plain: Uint8Array): Promise<void> {
    const { base: index, basePosition: position } = basePositionOf(payload);
    const base = this.#order.bases[index];
    const { length } = plain;
    if (base === undefined || position + length > base.sizeBytes) {
      throw malformed("its base is not in the files that were offered");
    }
    const read = Promise.withResolvers<number>();
    const timer = setTimeout(() => read.resolve(0), this.#order.baseWaitMs);
    readFully(fileAt(base.file), plain, position).then(read.resolve, () => read.resolve(0));
    const count = await read.promise;
    clearTimeout(timer);
    if (count === length && decodeFrame("delta", payload, plain, frameTools)) return;
    const details: ErrorDetails = { unusableBase: index, position, length };
    throw new HeadpondError("cancelled", "a base cannot be read, or differs from the sender's", { details });
  }
}
