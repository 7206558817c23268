/**
 * Sends a verified block as frames (docs/formats/encoded-blocks.md). It encodes one piece at a time on an I/O thread, so
 * a slow receiver holds one piece and no shared buffer. Recent pieces are kept for other regions that want the block.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { encodingName, endFrame, frameBytesMax, type Match, waitFrame } from "../../base/codec/frames.ts";
import { matchesWithin } from "../../base/codec/tensor-matches.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { encodeOperation } from "../../io/frame-operations.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { BufferPool } from "../../io/system/aligned-buffer.ts";
import { refOf } from "../../io/system/shared-buffers.ts";
import { encodingHeader } from "../../rpc/worker-service.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fill } from "../fill/fill.ts";
import type { PeerBandwidth } from "../peers/bandwidth.ts";
import type { Priority } from "../slots.ts";
import { BaseMatcher, type BaseMatcherDependencies, type Bases, readRange } from "./base-matcher.ts";
import { frameBuffers, withDeadline } from "./limits.ts";
import type { EncodingMetrics } from "./metrics.ts";

export type BlockEncoderDependencies = BaseMatcherDependencies & {
  readonly threads: IoThreads;
  readonly bandwidth: PeerBandwidth;
  readonly metrics: EncodingMetrics;
};

export type EncodedSend = {
  readonly file: CachedFile;
  readonly block: BlockIndex;
  /** Offset of the first plain byte in the block. */
  readonly from: number;
  /** Only files that the requester may read. */
  readonly bases: Bases<FileVersionId>;
  readonly priority: Priority;
  /** Aborted when the requester disconnects. */
  readonly signal: AbortSignal;
  /** Counts bytes on the wire. */
  readonly onSent: (bytes: number) => void;
};

/** The bytes [start, end) of the file, with matches by position in the piece. */
type Piece = { readonly start: number; readonly end: number; readonly matches: readonly Match[] };

export class BlockEncoder {
  readonly #deps: BlockEncoderDependencies;
  readonly #matcher: BaseMatcher;
  readonly #buffers: BufferPool;
  readonly #recent: BoundedMap<string, Promise<Uint8Array>>;

  constructor(dependencies: BlockEncoderDependencies) {
    const { clock, limits, threads } = dependencies;
    this.#deps = dependencies;
    this.#matcher = new BaseMatcher(dependencies);
    this.#buffers = frameBuffers(threads);
    const expiry = { afterMs: limits.rememberMs, nowMs: () => clock.monotonicMs() };
    this.#recent = new BoundedMap({ entriesMax: limits.cachedPiecesMax, expiry });
  }

  /** Sends the whole response. `source` is the block's checksum, or the fill in which the block is arriving. */
  async send(response: HttpResponse, order: EncodedSend, source: Uint8Array | Fill): Promise<void> {
    const { file, block, from, priority, signal } = order;
    response.head(200, { "content-type": "application/octet-stream", [encodingHeader]: encodingName });
    const checksum =
      source instanceof Uint8Array ? Uint8Array.from(source) : await this.#verified(response, order, source);
    const matching = this.#matcher.match(file, block, order.bases, priority);
    const { matches, bases, release } = await this.#showProgress(response, order, matching, () => true);
    try {
      const blockStart = block * file.descriptor.blockSizeBytes;
      const length = file.blockLength(block);
      for (let at = from; at < length; ) {
        const next = Math.min(length, at - (at % frameBytesMax) + frameBytesMax);
        const [start, end] = [blockStart + at, blockStart + next];
        const piece = { start, end, matches: matchesWithin(matches, start, end, start) };
        const frames = await untilAborted(this.#frames(order, checksum, piece, bases), signal);
        await this.#write(response, order, frames, next - at);
        at = next;
      }
    } finally {
      release();
    }
    await this.#write(response, order, endFrame(checksum), 0);
    response.end();
  }

  /** A receiver got a damaged block, so pieces that were encoded from the same read must not be sent again. */
  forget(id: FileVersionId): void {
    for (const [key] of [...this.#recent]) if (key.startsWith(`${id} `)) this.#recent.delete(key);
  }

  async #verified(response: HttpResponse, order: EncodedSend, fill: Fill): Promise<Uint8Array> {
    let shownBytes = 0;
    const hasProgress = (): boolean => {
      const before = shownBytes;
      shownBytes = fill.filledBytes + fill.encodedBytes;
      return shownBytes !== before;
    };
    await this.#showProgress(response, order, untilAborted(fill.verified, order.signal), hasProgress);
    return fill.checksum as Uint8Array;
  }

  /** Sends wait frames while `work` makes progress, because the receiver would give up on a silent sender. */
  async #showProgress<T>(
    response: HttpResponse,
    order: EncodedSend,
    work: Promise<T>,
    hasProgress: () => boolean,
  ): Promise<T> {
    const { clock, limits } = this.#deps;
    const show = (): void => {
      timer = clock.timer(limits.waitFrameMs, show);
      if (!hasProgress()) return;
      // The next piece finds out that the receiver is gone.
      this.#write(response, order, waitFrame(), 0).catch(() => {});
    };
    let timer = clock.timer(limits.waitFrameMs, show);
    try {
      return await work;
    } finally {
      timer.clear();
    }
  }

  async #write(response: HttpResponse, order: EncodedSend, frames: Uint8Array, plainBytes: number): Promise<void> {
    const { bandwidth, metrics } = this.#deps;
    // A wait frame must not be held back, or it could be written after the last frame.
    if (plainBytes > 0) await bandwidth.sending.take(frames.length, () => order.priority, order.signal);
    await response.write(frames);
    order.onSent(frames.length);
    metrics.transferred("sent", frames.length, plainBytes);
  }

  #frames(order: EncodedSend, checksum: Uint8Array, piece: Piece, bases: Bases<CachedFile>): Promise<Uint8Array> {
    const used = piece.matches.map(({ position, base }) => `${position}:${base}:${bases[base]?.id}`);
    const key = `${order.file.id} ${checksum.join()} ${piece.start} ${used.join()}`;
    const known = this.#recent.touch(key);
    if (known !== undefined) return known;
    const encoding = withDeadline(this.#deps, (signal) => this.#encode({ ...order, signal }, piece, bases));
    this.#recent.set(key, encoding);
    encoding.catch(() => this.#recent.delete(key));
    return encoding;
  }

  async #encode({ file, priority, signal }: EncodedSend, piece: Piece, bases: Bases<CachedFile>): Promise<Uint8Array> {
    const { fetcher, threads, metrics } = this.#deps;
    const options = { priority, signal };
    const length = piece.end - piece.start;
    const buffer = await this.#buffers.take(signal);
    try {
      const bytes = await readRange(fetcher, file, piece.start, buffer.subarray(0, length), options);
      const baseBytes = buffer.subarray(frameBytesMax, frameBytesMax + length);
      const matches: Match[] = [];
      for (const match of piece.matches) {
        const target = baseBytes.subarray(match.position, match.position + match.length);
        await readRange(fetcher, bases[match.base] as CachedFile, match.basePosition, target, options).then(
          () => matches.push(match),
          // The bytes are compressed without a base instead.
          () => {},
        );
      }
      metrics.encoded(length);
      return await threads.run(encodeOperation, { bytes: refOf(bytes), matches, baseBytes: refOf(baseBytes) });
    } finally {
      this.#buffers.give(buffer);
    }
  }
}
