/**
 * Sends a cached or arriving block to a peer: its bytes from a given offset, then its checksum if requested. The caller
 * writes the head and whatever follows the block. Sends without copying, from memory or disk, where possible.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import type { BufferPool } from "../../io/system/aligned-buffer.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FillBuffers, Loan } from "../fill/buffers.ts";
import type { Fill } from "../fill/fill.ts";
import type { Priority } from "../slots.ts";
import { PiecesUnderWay } from "./pieces.ts";

export type BlockSenderDependencies = {
  readonly fetcher: Pick<Fetcher, "current" | "readPiece">;
  /** Blocks are sent from their fill buffers if those can be lent, else copied into pooled buffers. */
  readonly buffers: Pick<FillBuffers, "lend" | "lendAll">;
  readonly pool: BufferPool;
  readonly clock: Clock;
  /** Absent: the main thread sends all bytes. */
  readonly sender?: FileSender | undefined;
  readonly onSent: (bytes: number) => void;
};

/** Arriving bytes are batched for this long, or up to `gatherBytes`. */
const gatherMs = 10;
const gatherBytes = 64 * 1024;
/** When no pooled buffer is free. */
const privatePieceBytes = 64 * 1024;
/** Largest single write; progress is monitored per piece. */
const pieceBytesMax = 1024 * 1024;
/** Double buffering. */
const piecesMax = 2;

/** Interval between checks whether the requester of an arriving block should go elsewhere. */
const checkEveryMs = 250;
const bufferLeft = new Error("the buffer is needed elsewhere");

export type BlockSink = {
  readonly response: HttpResponse;
  /** Aborted when the requester disconnects. */
  readonly signal: AbortSignal;
  /** Offset of the first requested byte. */
  readonly from: number;
  /** The checksum of the whole block follows its last byte. */
  readonly hasTail: boolean;
};

export class BlockSender {
  readonly #deps: BlockSenderDependencies;

  constructor(dependencies: BlockSenderDependencies) {
    this.#deps = dependencies;
  }

  /**
   * Sends a block that is verified on disk or still in memory. Throws `corrupt` on a disk error, or the socket's error.
   */
  async sendHeld(
    { file, block, checksum, priority }: HeldBlock,
    { response, signal, from, hasTail }: BlockSink,
  ): Promise<void> {
    const { fetcher, buffers } = this.#deps;
    const end = file.blockLength(block);
    if (!(await this.#sendFile(file, block, response, from))) {
      const inMemory = fetcher.current(file, block);
      const begin = inMemory?.isReadable === true ? await this.#sendShared(inMemory, { response, signal, from }) : from;
      await this.#send(response, begin, end, (offset) => {
        const fill = fetcher.current(file, block);
        const lent = fill?.isReadable === true ? buffers.lend(fill, offset, pieceBytesMax) : undefined;
        return lent ?? this.#copied(file, block, offset, end, { priority, signal });
      });
    }
    if (hasTail) await this.#sendTail(response, checksum);
  }

  /**
   * Sends a block while it arrives and resolves with its checksum. Throws the fetch's error. `check` is called whenever
   * there is nothing to send, and throws if the requester should stop waiting.
   */
  async sendGrowing(
    fill: Fill,
    { response, signal, from, hasTail }: BlockSink,
    check: () => void = () => {},
  ): Promise<Uint8Array> {
    const { buffers, clock } = this.#deps;
    const begin = await this.#sendShared(fill, { response, signal, from }, check);
    await this.#send(response, begin, fill.length, async (offset) => {
      for (;;) {
        const isGone = fill.buffer === undefined;
        if (!isGone && fill.filledBytes > offset) {
          const end = Math.min(fill.filledBytes, fill.length);
          return (
            buffers.lend(fill, offset, Math.min(pieceBytesMax, end - offset)) ?? this.#copiedNow(fill, offset, end)
          );
        }
        fill.throwIfFailed();
        check();
        if (isGone && fill.phase !== "filling") {
          return this.#copied(fill.file, fill.block, offset, fill.length, { priority: fill.priority, signal });
        }
        await fill.progress(offset);
        // Forwarding packet by packet costs several times the CPU time.
        const isLittle = fill.filledBytes - offset < gatherBytes && fill.filledBytes < fill.length;
        if (isLittle && fill.phase === "filling") await clock.sleep(gatherMs, signal);
        signal.throwIfAborted();
      }
    });
    await fill.verified;
    const checksum = fill.checksum ?? new Uint8Array(0);
    if (hasTail) await this.#sendTail(response, checksum);
    return checksum;
  }

  /** Bypasses Node's streams if the kernel accepts the bytes at once. */
  async #sendTail(response: HttpResponse, checksum: Uint8Array): Promise<void> {
    const { sender } = this.#deps;
    const now = sender?.isUsable === true ? response.writeNow(sender, checksum) : 0;
    if (now < checksum.length) await response.write(checksum.subarray(now));
  }

  /**
   * Sends from the fill's buffer on a thread. Resolves with the offset reached, which is short of the end if the buffer
   * was reclaimed.
   */
  async #sendShared(
    fill: Fill,
    { response, signal, from }: Pick<BlockSink, "response" | "signal" | "from">,
    check: () => void = () => {},
  ): Promise<number> {
    const { sender, buffers, onSent, clock } = this.#deps;
    const loan = sender?.isUsable === true && response.canSendFile ? buffers.lendAll(fill) : undefined;
    if (sender === undefined || loan === undefined) return from;
    const stop = new AbortController();
    const onAbort = (): void => stop.abort(signal.reason);
    signal.addEventListener("abort", onAbort, { once: true });
    const endListening = fill.onLeft(() => stop.abort(bufferLeft));
    const look = (): void => {
      try {
        check();
        timer = clock.timer(checkEveryMs, look);
      } catch (error) {
        stop.abort(error);
      }
    };
    let timer = clock.timer(checkEveryMs, look);
    let at = from;
    try {
      await response.sendShared(sender, loan.bytes.subarray(from), {
        signal: stop.signal,
        onSent: (bytes) => {
          at += bytes;
          onSent(bytes);
        },
      });
    } catch (error) {
      if (error !== bufferLeft) throw error;
    } finally {
      timer.clear();
      endListening();
      signal.removeEventListener("abort", onAbort);
      loan.giveBack();
    }
    return at;
  }

  /** Uses `sendfile`. False if that is not possible; nothing was sent then. */
  async #sendFile(file: CachedFile, block: BlockIndex, response: HttpResponse, from: number): Promise<boolean> {
    const { sender, onSent } = this.#deps;
    if (sender?.isUsable !== true || !response.canSendFile || !file.has(block) || !file.isChecked(block)) return false;
    const position = block * file.descriptor.blockSizeBytes + from;
    const lengthBytes = file.blockLength(block) - from;
    const sent = await file.withDescriptor({ position, lengthBytes }, (descriptor) =>
      response.sendFile(sender, { descriptor, position, lengthBytes }, onSent),
    );
    if (sent === undefined || sent === lengthBytes) return sent !== undefined;
    // Short read from disk: the requester fetches the block elsewhere.
    throw new HeadpondError("corrupt", `block ${block} of ${file.id} cannot be read here`);
  }

  async #send(
    response: HttpResponse,
    from: number,
    end: number,
    next: (offset: number) => Loan | Promise<Loan>,
  ): Promise<void> {
    const { sender, onSent } = this.#deps;
    const pieces = new PiecesUnderWay();
    try {
      for (let offset = from; offset < end && !pieces.hasFailed; ) {
        const piece = await next(offset);
        offset += piece.bytes.length;
        onSent(piece.bytes.length);
        const now = sender?.isUsable !== true ? 0 : response.writeNow(sender, piece.bytes);
        if (now === piece.bytes.length) {
          piece.giveBack();
          continue;
        }
        pieces.add(piece, response.write(now === 0 ? piece.bytes : piece.bytes.subarray(now)));
        if (pieces.count >= piecesMax) await pieces.fewerThan(piecesMax);
      }
    } finally {
      await pieces.all();
    }
    pieces.throwIfFailed();
  }

  /** Copies in-memory bytes of a block whose buffer cannot be lent. */
  #copiedNow(fill: Fill, offset: number, end: number): Loan {
    const { buffer, giveBack } = this.#room();
    const count = fill.copyTo(buffer.subarray(0, end - offset), offset) ?? 0;
    return { bytes: buffer.subarray(0, count), giveBack };
  }

  /** Copies verified bytes from memory or disk. */
  async #copied(
    file: CachedFile,
    block: BlockIndex,
    offset: number,
    end: number,
    options: { readonly priority: Priority; readonly signal: AbortSignal },
  ): Promise<Loan> {
    const { buffer, giveBack } = this.#room();
    const bytes = buffer.subarray(0, end - offset);
    try {
      await this.#deps.fetcher.readPiece(file, block, offset, bytes, options);
      return { bytes, giveBack };
    } catch (error) {
      giveBack();
      throw error;
    }
  }

  #room(): { readonly buffer: Uint8Array; readonly giveBack: () => void } {
    const { pool } = this.#deps;
    const pooled = pool.tryTake();
    if (pooled === undefined) return { buffer: Buffer.allocUnsafe(privatePieceBytes), giveBack: () => {} };
    return { buffer: pooled, giveBack: () => pool.give(pooled) };
  }
}

export type HeldBlock = {
  readonly file: CachedFile;
  readonly block: BlockIndex;
  readonly checksum: Uint8Array;
  readonly priority: Priority;
};
