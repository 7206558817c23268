/**
 * Receives an encoded block (docs/formats/encoded-blocks.md) frame by frame, and decodes each on an I/O thread. The plain
 * bytes are unverified: the caller compares the block's checksum.
 */

import {
  basePositionOf,
  type FrameHead,
  frameBytesMax,
  frameHeadBytes,
  parseFrameHead,
} from "../../base/codec/frames.ts";
import { malformed } from "../../base/codec/streams.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { KiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { readFully } from "../../io/disk/disk.ts";
import { decodeOperation } from "../../io/frame-operations.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { BufferPool } from "../../io/system/aligned-buffer.ts";
import { refOf } from "../../io/system/shared-buffers.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { type Deadlines, frameBuffers, withDeadline } from "./limits.ts";

export type BlockDecoderDependencies = Deadlines & {
  readonly threads: IoThreads;
  readonly onUnusableBase: (base: CachedFile) => void;
  /** A response has ended, also if it failed. */
  readonly onReceived: (wireBytes: number, plainBytes: number) => void;
};

export type BlockDecode = {
  /** The plain bytes that were requested, up to the end of the block. */
  readonly lengthBytes: number;
  /** In the order of the request. */
  readonly bases: readonly CachedFile[];
  /** Takes the next plain bytes, which are valid until it returns or its promise resolves. */
  readonly onChunk: (bytes: Uint8Array) => void | Promise<void>;
  /** Counts bytes on the wire as they arrive, and those of the HTTP framing at the end. */
  readonly onWireBytes: (bytes: number) => void;
  /** Called with the wire bytes of each frame. A returned promise pauses the transfer. */
  readonly limitRate: (bytes: number) => Promise<void> | undefined;
  /** Called before `decode` settles, if fewer bytes crossed the wire than were delivered. */
  readonly onSaved: (bytes: number) => void;
};

/** This worker's base is not the sender's. Neither the sender nor the delivered bytes are at fault: ask again. */
export class UnusableBase extends HeadpondError {
  constructor(base: CachedFile) {
    super("cancelled", `${base.descriptor.path} (${base.id}) cannot be used as the base of a delta`);
  }
}

type BaseRange = { readonly base: CachedFile; readonly position: number; readonly bytes: Uint8Array };

/** A response may exceed twice its plain size by this much, which allows for hours of wait frames. */
const surplusBytesMax = 128 * KiB;

export class BlockDecoder {
  readonly #deps: BlockDecoderDependencies;
  readonly #buffers: BufferPool;

  constructor(dependencies: BlockDecoderDependencies) {
    this.#deps = dependencies;
    this.#buffers = frameBuffers(dependencies.threads);
  }

  /** Delivers `lengthBytes` and returns the block's xxh64. Throws `corrupt`, `UnusableBase` or the response's error. */
  async decode(
    response: Pick<HttpClientResponse, "readInto" | "framingBytes">,
    order: BlockDecode,
  ): Promise<Uint8Array> {
    const { lengthBytes, onChunk, limitRate } = order;
    const buffer = Buffer.allocUnsafe(Math.max(frameHeadBytes, Math.min(frameBytesMax, lengthBytes)));
    let wireBytes = 0;
    let plainBytes = 0;
    const count = ({ length }: { readonly length: number }): void => {
      wireBytes += length;
      order.onWireBytes(length);
    };
    const read = async (length: number): Promise<Uint8Array> => {
      const bytes = buffer.subarray(0, length);
      if ((await response.readInto(bytes, count)) < length) throw malformed("the response ends early");
      return bytes;
    };
    try {
      for (;;) {
        const head = parseFrameHead(await read(frameHeadBytes));
        if (head.plainBytes > lengthBytes - plainBytes || wireBytes > 2 * lengthBytes + surplusBytesMax) {
          throw malformed("the response is longer than the block");
        }
        const payload = await read(head.payloadBytes);
        if (head.kind === "end") {
          const checksum = Uint8Array.from(payload);
          if (plainBytes < lengthBytes) throw malformed("the response is shorter than the block");
          if ((await response.readInto(buffer.subarray(0, 1), count)) > 0) throw malformed("bytes follow the last one");
          count({ length: response.framingBytes });
          return checksum;
        }
        if (head.kind === "planes" || head.kind === "delta") await this.#expand(head.kind, head, buffer, order.bases);
        plainBytes += head.plainBytes;
        if (head.plainBytes > 0) await onChunk(buffer.subarray(0, head.plainBytes));
        await limitRate(frameHeadBytes + head.payloadBytes);
      }
    } finally {
      this.#deps.onReceived(wireBytes, plainBytes);
      if (plainBytes > wireBytes) order.onSaved(plainBytes - wireBytes);
    }
  }

  /** Replaces the payload in `bytes` with the plain bytes. No shared buffer is held while the network or a disk is awaited. */
  async #expand(
    kind: "planes" | "delta",
    { plainBytes, payloadBytes }: FrameHead,
    bytes: Uint8Array,
    bases: readonly CachedFile[],
  ): Promise<void> {
    const earlier =
      kind === "delta" ? await this.#readBase(bytes.subarray(0, payloadBytes), plainBytes, bases) : undefined;
    const buffer = await this.#buffers.take();
    try {
      const target = buffer.subarray(0, plainBytes);
      const payload = buffer.subarray(frameBytesMax, frameBytesMax + payloadBytes);
      payload.set(bytes.subarray(0, payloadBytes));
      if (earlier !== undefined) target.set(earlier.bytes);
      const isDecoded = await this.#deps.threads.run(decodeOperation, {
        kind,
        payload: refOf(payload),
        target: refOf(target),
      });
      if (!isDecoded && earlier !== undefined) throw this.#unusable(earlier.base, earlier.position, plainBytes);
      bytes.set(target);
    } finally {
      this.#buffers.give(buffer);
    }
  }

  /** The bytes that a delta refers to. Its frame has their checksum, so the base's blocks need not be verified first. */
  async #readBase(payload: Uint8Array, length: number, bases: readonly CachedFile[]): Promise<BaseRange> {
    const { base: index, basePosition: position } = basePositionOf(payload);
    const base = bases[index];
    if (base === undefined || position + length > base.descriptor.sizeBytes) {
      throw malformed("its base is not in the files that were offered");
    }
    // Not a pooled buffer: a read that is abandoned may still write into it.
    const bytes = Buffer.allocUnsafe(length);
    const reading = base.withSource((source) => readFully(source, bytes, position));
    const read = await withDeadline(this.#deps, (signal) => untilAborted(reading, signal)).catch(() => 0);
    if (read < length) throw this.#unusable(base, position, length);
    return { base, position, bytes };
  }

  #unusable(base: CachedFile, position: number, length: number): UnusableBase {
    const { blockSizeBytes } = base.descriptor;
    for (let block = Math.floor(position / blockSizeBytes); block * blockSizeBytes < position + length; block++) {
      base.distrustBlock(block as BlockIndex);
    }
    this.#deps.onUnusableBase(base);
    return new UnusableBase(base);
  }
}
