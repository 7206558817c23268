/** The sender's work on whole blocks (docs/formats/encoded-blocks.md), as operations for I/O threads. */

import { encodeFrames, endFrame, frameBytesMax, type Match } from "../../base/codec/frames.ts";
import { matchesWithin } from "../../base/codec/tensor-matches.ts";
import { HeadpondError } from "../../base/errors.ts";
import { readFully } from "../disk/disk.ts";
import { type FileRef, fileAt } from "../disk/node-disk.ts";
import { frameTools } from "../frame-tools.ts";
import { crc32, digestHex, xxh64 } from "../hash/hash.ts";
import type { Operation } from "../io-threads.ts";
import { directAlignmentBytes } from "../system/aligned-buffer.ts";
import { type BytesRef, bytesAt } from "../system/shared-buffers.ts";

/** `length` bytes at `position` of an open file belong at `offset` of the buffer. */
export type BufferRead = {
  readonly descriptor: number;
  readonly position: number;
  readonly offset: number;
  readonly length: number;
};

/** Where a buffer has the block, and the bytes of each match's base. */
export type BufferLayout = { readonly blockOffset: number; readonly baseOffset: number; readonly bufferBytes: number };

export type BlockInput = {
  readonly buffer: BytesRef;
  readonly layout: BufferLayout;
  readonly reads: readonly BufferRead[];
  readonly lengthBytes: number;
};

type EncodeOrder = BlockInput & {
  /** The first byte to encode. */
  readonly from: number;
  /** By position in the block. */
  readonly matches: readonly Match[];
};

/**
 * The frames begin at offset 0 and overwrite the block. They stay behind the piece that is being encoded, because their
 * heads add less than an eighth even with the shortest matches.
 */
export function bufferLayout(blockBytesMax: number): BufferLayout {
  const aligned = (bytes: number): number => Math.ceil(bytes / directAlignmentBytes) * directAlignmentBytes;
  const blockOffset = aligned(frameBytesMax + blockBytesMax / 8);
  const baseOffset = blockOffset + aligned(blockBytesMax);
  return { blockOffset, baseOffset, bufferBytes: baseOffset + aligned(blockBytesMax) };
}

/** `checksum` is the xxh64 of the plain block, and `crc` the CRC-32 of the frames. */
export const encodeBlock: Operation<EncodeOrder, { lengthBytes: number; checksum: Uint8Array; crc: number }> = {
  name: "encode-block",
  run: async (order) => {
    const { layout, lengthBytes, from, matches } = order;
    const frames = await filledBuffer(order);
    const block = frames.subarray(layout.blockOffset);
    const baseBytes = frames.subarray(layout.baseOffset);
    const checksum = Uint8Array.from(xxh64(block.subarray(0, lengthBytes)));
    let frameBytes = 0;
    const append = (part: Uint8Array): void => {
      // Unlike `set`, `fill` is a plain memory copy also for unaligned shared memory.
      frames.fill(part, frameBytes, frameBytes + part.length);
      frameBytes += part.length;
    };
    for (let at = from; at < lengthBytes;) {
      const end = Math.min(lengthBytes, at - (at % frameBytesMax) + frameBytesMax);
      // The codec reads whole words, so a piece that starts inside one is copied.
      const cut = (bytes: Uint8Array) =>
        at % 4 === 0 ? bytes.subarray(at, end) : new Uint8Array(bytes.subarray(at, end));
      const parts = encodeFrames(cut(block), matchesWithin(matches, at, end, at), cut(baseBytes), frameTools);
      for (const part of parts) append(part);
      at = end;
      // The connections of this thread must not wait for a whole block.
      await new Promise((resolve) => setImmediate(resolve));
    }
    append(endFrame(checksum));
    return { lengthBytes: frameBytes, checksum, crc: crc32(frames.subarray(0, frameBytes)) };
  },
};

export const digestBlock: Operation<BlockInput, { sha256: string; checksum: Uint8Array }> = {
  name: "digest-block",
  run: async (input) => {
    const bytes = (await filledBuffer(input)).subarray(input.layout.blockOffset).subarray(0, input.lengthBytes);
    return { sha256: digestHex("sha256", bytes), checksum: Uint8Array.from(xxh64(bytes)) };
  },
};

/** The CRC-32 of stored frames. */
export const checkFrames: Operation<{ file: FileRef<"read">; position: number; lengthBytes: number }, number> = {
  name: "check-frames",
  run: async ({ file, position, lengthBytes }) => {
    const bytes = Buffer.allocUnsafe(lengthBytes);
    return crc32(bytes.subarray(0, await readFully(fileAt(file), bytes, position)));
  },
};

async function filledBuffer({ buffer: ref, reads }: BlockInput): Promise<Buffer> {
  const bytes = bytesAt(ref);
  for (const { descriptor, position, offset, length } of reads) {
    const count = await readFully(fileAt<"read">(descriptor), bytes.subarray(offset, offset + length), position);
    if (count < length) throw new HeadpondError("corrupt", `a cached file ends at byte ${position + count}`);
  }
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}
