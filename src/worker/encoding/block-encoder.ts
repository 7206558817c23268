/** Encodes and hashes whole blocks on I/O threads (docs/formats/encoded-blocks.md), once for all receivers. */

import { blockRange } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { Slots } from "../../base/slots.ts";
import type { Priority } from "../../base/urgency.ts";
import { type IoThreads, runInline } from "../../io/io-threads.ts";
import {
  type BlockInput,
  type BufferLayout,
  bufferLayout,
  checkFrames,
  digestBlock,
  encodeBlock,
} from "../../io/ring/encode-block.ts";
import type { ReceivedFrames } from "../../io/ring/frame-reader.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";
import { refOf } from "../../io/system/shared-buffers.ts";
import { BaseMatcher, type BaseMatcherDependencies, type Bases } from "./base-matcher.ts";
import type { FrameStore, StoredFrames } from "./frame-store.ts";
import { withDeadline } from "./limits.ts";
import { cacheBlock, type FetchOptions, type PlainRange, readRange, withReads } from "./plain-reads.ts";

export type BlockEncoderDependencies = BaseMatcherDependencies & {
  readonly threads: IoThreads;
  readonly store: FrameStore;
  readonly blockBytesMax: number;
};

export type BlockOrder = { readonly file: FileDescriptor; readonly block: BlockIndex; readonly priority: Priority };

export type FramesOrder = BlockOrder & {
  /** Offset of the first plain byte in the block. */
  readonly from: number;
  /** Only files that the requester may read. */
  readonly bases: Bases<FileVersionId>;
};

type Encoded = { readonly frames: StoredFrames; readonly crc: number; readonly untilMs: number };
/** `checksum` is undefined if the block is not cached. */
type Work = FetchOptions & { readonly key: string; readonly checksum: Uint8Array | undefined };

/** Results of each kind that are remembered: 1 TiB in blocks of 4 MiB. */
const resultsMax = 262_144;

export class BlockEncoder {
  readonly #deps: BlockEncoderDependencies;
  readonly #matcher: BaseMatcher;
  readonly #layout: BufferLayout;
  readonly #buffers: BufferPool;
  /** One for each buffer, so that blocks get them in the order of their priorities. */
  readonly #slots: Slots;
  readonly #encoded: BoundedMap<string, Promise<Encoded>>;
  readonly #digests: BoundedMap<string, Promise<string>>;

  constructor(dependencies: BlockEncoderDependencies) {
    const { clock, limits, threads, blockBytesMax } = dependencies;
    this.#deps = dependencies;
    this.#matcher = new BaseMatcher(dependencies);
    this.#layout = bufferLayout(blockBytesMax);
    this.#buffers = new BufferPool({
      bufferBytes: this.#layout.bufferBytes,
      countMax: limits.blocksMax,
      isShared: threads.countMax > 0,
    });
    this.#slots = new Slots({ name: "blocks being encoded", limit: limits.blocksMax });
    const options = { entriesMax: resultsMax, expiry: { afterMs: limits.keptMs, nowMs: () => clock.monotonicMs() } };
    this.#encoded = new BoundedMap(options);
    this.#digests = new BoundedMap(options);
  }

  /** Fetches the block if necessary, and throws the error of that. The caller must release the frames. */
  frames(order: FramesOrder): Promise<StoredFrames> {
    return this.#withBlock(order, async (work) => {
      const key = framesKey(work.key, order);
      for (let known = this.#encoded.get(key); known !== undefined; known = this.#encoded.get(key)) {
        const encoded = await known;
        if (await this.#retainIfIntact(encoded)) return encoded.frames;
        if (this.#encoded.get(key) === known) break;
      }
      return (await remember(this.#encoded, key, this.#encode(order, work))).frames;
    });
  }

  /** Keeps frames that have arrived, so that `frames` returns them instead of encoding the block. Never rejects. */
  async adopt(
    { file, block, bases }: Pick<FramesOrder, "file" | "block" | "bases">,
    { bytes, crc, checksum, usesBases }: ReceivedFrames,
  ): Promise<void> {
    const { store, clock, limits } = this.#deps;
    const key = framesKey(this.#keyOf(file, block, checksum), { from: 0, bases: usesBases ? bases : [] });
    const storing = store
      .put(bytes, [file.id])
      .then((frames) => ({ frames, crc, untilMs: clock.monotonicMs() + limits.keptMs }));
    (await remember(this.#encoded, key, storing)).frames.release();
    // Frees the memory without waiting for a garbage collection.
    bytes.buffer.transfer(0);
  }

  /** Only fetches the block. Throws like `frames`. */
  prefetch(order: BlockOrder): Promise<void> {
    return this.#withBlock(order, async () => {});
  }

  /** The block's SHA-256. Throws like `frames`. */
  digest(order: BlockOrder): Promise<string> {
    const hash = (input: BlockInput) => this.#deps.threads.run(digestBlock, input);
    return this.#withBlock(
      order,
      (work) =>
        this.#digests.get(work.key) ??
        remember(
          this.#digests,
          work.key,
          this.#inBuffer(order, work, [], hash, async ({ sha256 }) => sha256),
        ),
    );
  }

  /** The key has the checksum, so that a block that was repaired has new results. */
  #keyOf({ id }: FileDescriptor, block: BlockIndex, checksum: Uint8Array | undefined): string {
    return [this.#deps.cache.clusterId, id, block, checksum?.join()].join(" ");
  }

  #withBlock<T>({ file, block, priority }: BlockOrder, use: (work: Work) => Promise<T>): Promise<T> {
    const { limits } = this.#deps;
    const run = async (signal: AbortSignal): Promise<T> => {
      const checksum = await cacheBlock(this.#deps, file, block, { priority, signal });
      return use({ priority, signal, checksum, key: this.#keyOf(file, block, checksum) });
    };
    return withDeadline(this.#deps, run, limits.blockWaitMs);
  }

  /** Other clusters do not report damage, so a disk's fault would otherwise be repeated until the frames expire. */
  async #retainIfIntact({ frames, crc, untilMs }: Encoded): Promise<boolean> {
    const { clock, threads } = this.#deps;
    const { body } = frames;
    if (body.kind !== "file" || clock.monotonicMs() > untilMs || !frames.retain()) return false;
    const file = typeof body.file === "number" ? body.file : body.file.descriptor;
    const check = file === undefined ? runInline(checkFrames, body, {}) : threads.run(checkFrames, { ...body, file });
    if ((await check.catch(() => undefined)) === crc) return true;
    frames.release();
    return false;
  }

  async #encode(order: FramesOrder, work: Work): Promise<Encoded> {
    const { threads, store, metrics, clock, limits } = this.#deps;
    const { file, block, from, priority } = order;
    const { matches: wanted, bases, miss } = await this.#matcher.match(file, block, order.bases, priority);
    let lacksBase = miss === "base-unreadable" || miss === "base-not-free";
    const baseRanges = wanted.map(({ base, basePosition, position, length }) => ({
      file: bases[base] as FileDescriptor,
      position: basePosition,
      offset: this.#layout.baseOffset + position,
      length,
    }));
    const encode = (input: BlockInput, hasBases: boolean) => {
      if (!hasBases) this.#matcher.noteMiss(file, "base-unreadable");
      lacksBase ||= !hasBases;
      metrics.encoded(input.lengthBytes - from);
      return threads.run(encodeBlock, { from, matches: hasBases ? wanted : [], ...input });
    };
    return this.#inBuffer(order, work, baseRanges, encode, async ({ lengthBytes, crc }, buffer) => {
      // The base may be available for the next receiver.
      const untilMs = clock.monotonicMs() + (lacksBase ? limits.rememberMs : limits.keptMs);
      return { frames: await store.put(buffer.subarray(0, lengthBytes), [file.id]), crc, untilMs };
    });
  }

  #readBases(ranges: readonly PlainRange[], buffer: Uint8Array, priority: Priority): Promise<boolean> {
    return withDeadline(this.#deps, async (signal) => {
      // Concurrent, so that tensors in one block of a base that is not cached share one fetch.
      const reads = ranges.map(({ file, position, offset, length }) =>
        readRange(this.#deps, file, position, buffer.subarray(offset, offset + length), { priority, signal }),
      );
      return (await Promise.allSettled(reads)).every(({ status }) => status === "fulfilled");
    });
  }

  /** Provides the block and its bases to `compute`. The result goes to `keep` only if those were the right bytes. */
  async #inBuffer<Result extends { readonly checksum: Uint8Array }, T>(
    { file, block }: BlockOrder,
    work: Work,
    baseRanges: readonly PlainRange[],
    compute: (input: BlockInput, hasBases: boolean) => Promise<Result>,
    keep: (result: Result, buffer: Uint8Array) => Promise<T>,
  ): Promise<T> {
    const { position, length } = blockRange(block, file.sizeBytes, file.blockSizeBytes);
    using slot = new DisposableStack();
    slot.defer(await this.#slots.take({ priority: () => work.priority, signal: work.signal }));
    const buffer = await this.#buffers.take(work.signal);
    try {
      const offset = this.#layout.blockOffset;
      const input = { buffer: refOf(buffer), layout: this.#layout, lengthBytes: length };
      const ranges = [{ file, position, offset, length }, ...baseRanges];
      const onThread = withReads(this.#deps.cache, ranges, (reads) => compute({ reads, ...input }, true));
      let result = await onThread.catch(() => undefined);
      if (result === undefined) {
        // These reads also find bytes in memory, report a failing disk, and fetch what it has lost.
        await readRange(this.#deps, file, position, buffer.subarray(offset, offset + length), work);
        result = await compute({ reads: [], ...input }, await this.#readBases(baseRanges, buffer, work.priority));
      }
      if (Buffer.compare(result.checksum, work.checksum ?? result.checksum) === 0) return await keep(result, buffer);
      this.#deps.cache.get(file.id)?.distrustBlock(block);
      throw new HeadpondError("corrupt", `block ${block} of ${file.id} is damaged on this worker`);
    } finally {
      this.#buffers.give(buffer);
    }
  }
}

function framesKey(blockKey: string, { from, bases }: Pick<FramesOrder, "from" | "bases">): string {
  return `${blockKey} ${from} ${bases.join()}`;
}

function remember<T>(results: BoundedMap<string, Promise<T>>, key: string, result: Promise<T>): Promise<T> {
  results.set(key, result);
  result.catch(() => results.delete(key));
  return result;
}
