/**
 * One transfer of a run: consecutive blocks from one source, by one request, under one slot. The bytes stream through a
 * ring (`io/ring/ring.ts`), usually on an I/O thread, and the main thread only learns which blocks are done. A reader's
 * miss is a run of one block.
 *
 * The last blocks of the run own the ring's buffers and the slot. They are stored from memory and stay readable there.
 * If the transfer ends early, the first missing block takes over its bytes and continues alone.
 */

import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { Slots } from "../../base/slots.ts";
import { aheadOfReaderPriority, type Priority, readerPriority } from "../../base/urgency.ts";
import type { DiskFile } from "../../io/disk/disk.ts";
import type { OwnWrites } from "../../io/disk/own-writes.ts";
import type { CrcAlgorithm } from "../../io/hash/crc-combine.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import { receiveBody, receiveRange } from "../../io/http/receive-body.ts";
import type { ReceivedFrames } from "../../io/ring/frame-reader.ts";
import type { FileRange } from "../../io/ring/receive-file.ts";
import type { ReceiveOrder, ReceiveOutcome, ReceiveUpdate } from "../../io/ring/receive-run.ts";
import { Ring } from "../../io/ring/ring.ts";
import type { Valve } from "../../io/ring/valve.ts";
import { RingWriter, type WriteFailure, type WriteOrder } from "../../io/ring/writer.ts";
import { BlockDiffers } from "../cache/block-differs.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ShapedTransfer } from "../traffic-shaper.ts";
import type { Fill } from "./fill.ts";
import type { FillResources } from "./resources.ts";

/** Called for each verified block, in order. `stored` resolves when it is present in the cache. */
export type OnBlock = (resources: FillResources, stored: Promise<void>) => void;

export type ReceiveOptions = Pick<
  ReceiveOrder,
  "checksums" | "endsBody" | "stepBytes" | "frames" | "digests" | "blockCount"
> & {
  readonly signal: AbortSignal;
  /** Counts received bytes. With `stepBytes`, a returned promise pauses the transfer. */
  readonly onBytes: (bytes: number) => Promise<void> | undefined;
  /** With `frames.isPassedOn`. It is called before the block counts as done. */
  readonly onFrames?: ((frames: ReceivedFrames) => Promise<void>) | undefined;
};

/** A range of the file for a source that delivers chunks on this thread. */
export type RunPart = {
  readonly position: number;
  readonly length: number;
  /** The rest of the current block; the source may receive into it. */
  readonly into: Uint8Array;
  /** Takes the next chunk, which must stay valid until a returned promise resolves. */
  readonly append: (chunk: Uint8Array) => Promise<void> | undefined;
};

type ReadPart = (part: RunPart) => Promise<void>;

/** Where a ring is written. */
type Target = {
  readonly order: (isPosted: boolean) => WriteOrder;
  /** Call when no write is in progress. Releases the file and collects the finished blocks. */
  readonly close: () => Promise<void>;
};

type LentFile = {
  readonly handle: DiskFile;
  readonly writes: OwnWrites | undefined;
  readonly isDirect: boolean;
  giveBack(): Promise<void>;
};

/** The interval between the progress reports of an I/O thread. */
const progressMs = 250;

export class Run {
  readonly file: CachedFile;
  /** The first block, and the bytes of all. */
  readonly block: BlockIndex;
  readonly length: number;
  /** The disk did not take a block. The source is not at fault, so it is not asked again for this run. */
  hasDiskFailed = false;
  readonly #blocks: readonly FillResources[];
  readonly #last: FillResources;
  readonly #onBlock: OnBlock;
  readonly #crc: CrcAlgorithm | undefined;
  /** The number of blocks that were passed to `onBlock`. */
  #doneCount = 0;
  #ring: Ring | undefined;
  /** The index in `#blocks` of the ring's first block. */
  #ringFrom = 0;
  /** Work that still uses the ring although its source may have been abandoned; never rejects. */
  #pending: Promise<unknown> | undefined;
  #transfer: ShapedTransfer | undefined;

  /** Only a run of one block may already have bytes. */
  constructor(blocks: readonly FillResources[], onBlock: OnBlock) {
    const { file, block } = present(blocks[0], "a block").fill;
    this.file = file;
    this.block = block;
    this.length = blocks.reduce((sum, { fill }) => sum + fill.length, 0);
    this.#blocks = blocks;
    this.#last = blocks.at(-1) as FillResources;
    this.#onBlock = onBlock;
    this.#crc = this.#last.capacity.digests.crcFor(file);
  }

  get isComplete(): boolean {
    return this.#doneCount === this.#blocks.length;
  }

  get filledBytes(): number {
    return this.#blocks.reduce((sum, { fill }) => sum + fill.filledBytes, 0);
  }

  /** The first block that is not done, or the last one. */
  get current(): Fill {
    return (this.#blocks[this.#doneCount] ?? this.#last).fill;
  }

  /** The number of blocks that are not done. */
  get missingCount(): number {
    return this.#blocks.length - this.#doneCount;
  }

  /** The priority of the most urgent block. */
  get priority(): Priority {
    return this.#blocks.reduce((best, { fill }) => Math.min(best, fill.priority), this.#last.fill.priority);
  }

  get team(): string | undefined {
    return this.#last.fill.team;
  }

  get isOvertaken(): boolean {
    return this.current.isOvertaken;
  }

  get awaitsResources(): boolean {
    return this.current.awaitsResources;
  }

  set awaitsResources(awaits: boolean) {
    for (const { fill } of this.#blocks) fill.awaitsResources = awaits;
  }

  get isBlockingOthers(): boolean {
    return this.#last.isBlockingOthers;
  }

  /** Waits for a slot of this kind and for the ring, unless the run has them. */
  async begin(slots: Slots): Promise<void> {
    await this.#last.takeSlot(slots, () => this.priority);
    if (this.#ring === undefined) await this.#makeRing();
    this.current.keepLastByteMissing();
  }

  /** Receives missing bytes from a response body or a file. Rejects if reading them or writing to the disk fails. */
  async receive(
    source: HttpClientResponse | FileRange,
    { signal, onBytes, onFrames, ...options }: ReceiveOptions,
  ): Promise<Exclude<ReceiveOutcome, WriteFailure>> {
    signal.throwIfAborted();
    const isUrgent = this.priority <= aheadOfReaderPriority;
    const onUpdate = (update: ReceiveUpdate): Promise<void> | undefined => {
      const paced = typeof update === "object" ? onFrames?.(update) : update > 0 ? onBytes(update) : undefined;
      this.#collect();
      return paced;
    };
    const receiving = this.shaped(async (valve) => {
      const target = await this.#openTarget();
      const order = (isPosted: boolean): ReceiveOrder => {
        return {
          isUrgent,
          progressMs: isPosted ? progressMs : 0,
          valve: valve.ref,
          ...options,
          ...target.order(isPosted),
        };
      };
      try {
        const outcome = await ("file" in source
          ? receiveRange(source, order, this.#last.capacity.threads, { signal, onUpdate })
          : receiveBody(source, order, { signal, onUpdate }));
        if (typeof outcome === "object") throw this.#writeFailed(outcome);
        return outcome;
      } finally {
        await target.close();
      }
    });
    this.#pending = receiving.catch(() => {});
    return receiving;
  }

  /**
   * Receives the missing bytes through `read`: all at once if `isOneRead`, and else block by block. `read` may instead
   * call `receive`.
   */
  readFrom(isOneRead: boolean, read: ReadPart): Promise<"complete" | "short"> {
    return this.shaped((valve) => this.#readFrom(isOneRead, read, valve));
  }

  /** Counts the run as a transfer during `move`, which may include the wait for a response. */
  async shaped<T>(move: (valve: Valve) => Promise<T>): Promise<T> {
    if (this.#transfer !== undefined) return move(this.#transfer.valve);
    const transfer = this.#last.capacity.shaper.begin({
      work: () => this,
      mountId: this.file.descriptor.mountId,
      isFromOutside: this.current.readsOrigin,
    });
    this.#transfer = transfer;
    for (const { fill } of this.#blocks) fill.valve = transfer.valve;
    try {
      return await move(transfer.valve);
    } finally {
      this.#transfer = undefined;
      transfer.end();
    }
  }

  async #readFrom(isOneRead: boolean, read: ReadPart, valve: Valve): Promise<"complete" | "short"> {
    const target = await this.#openTarget();
    const writer = new RingWriter(target.order(false), () => this.#collect());
    const { ring } = writer;
    let space: Uint8Array = new Uint8Array(0);
    let isOpen = true;
    const nextSpace = async (): Promise<void> => {
      const next = await writer.nextBuffer();
      if (next === undefined) throw this.#writeFailed(writer.failure as WriteFailure);
      space = next;
    };
    const endBlock = (): void => {
      if (writer.endBlock(undefined)) return;
      throw new BlockDiffers(this.file, (this.block + this.#ringFrom + writer.block) as BlockIndex);
    };
    const append = (chunk: Uint8Array): Promise<void> | undefined => {
      if (!isOpen) throw new HeadpondError("cancelled", "the read is over");
      const placed = space.subarray(0, chunk.length);
      if (placed.buffer !== chunk.buffer || placed.byteOffset !== chunk.byteOffset)
        placed.set(chunk.subarray(0, placed.length));
      writer.advance(placed);
      space = space.subarray(placed.length);
      if (placed.length === chunk.length) return undefined;
      if (!isOneRead || writer.block === ring.blockCount - 1) {
        throw new HeadpondError("under-store", `${this.file.descriptor.path}: the under store returned too many bytes`);
      }
      endBlock();
      const appended = nextSpace().then(() => append(chunk.subarray(placed.length)));
      this.#pending = appended.catch(() => {});
      return appended;
    };
    const appendInTurn = (chunk: Uint8Array): Promise<void> | undefined => {
      const passage = (): Promise<void> | undefined => valve.passage(this.#last.capacity.signal);
      valve.count(chunk.length);
      return append(chunk)?.then(passage) ?? passage();
    };
    try {
      while (writer.block < ring.blockCount) {
        await nextSpace();
        const from = ring.get("received");
        const length = isOneRead ? ring.ref.lengthBytes - from : space.length;
        await read({ position: this.#ringPosition() + from, length, into: space, append: appendInTurn });
        if (ring.get("received") !== from + length) return "short";
        if (writer.block < ring.blockCount) endBlock();
        this.#collect();
      }
    } finally {
      isOpen = false;
      await this.#pending;
      await writer.settled();
      await target.close();
    }
    if (writer.failure !== undefined) throw this.#writeFailed(writer.failure);
    return "complete";
  }

  /** Releases the slot and the ring, with the bytes of unfinished blocks. `begin` starts again. */
  giveUp(): void {
    this.#ring = undefined;
    for (const resources of this.#blocks.slice(this.#doneCount)) {
      resources.giveUp();
      void resources.fill.detach();
    }
  }

  /** Must follow `begin`. Each block that is not done can then be fetched alone. */
  end(): void {
    const ring = this.#ring;
    const [first, ...others] = this.#blocks.slice(this.#doneCount);
    if (first === undefined || this.#blocks.length === 1) return;
    const at = this.#doneCount - this.#ringFrom;
    const bytes = ring?.get("verified") === at && ring.holds(at) ? ring.receivedOf(at) : 0;
    if (ring === undefined || bytes === 0) return this.giveUp();
    const owner = this.#blocks[this.#ringFrom + ring.keptFrom + ring.slotOf(at)] as FillResources;
    first.takeOver(owner, this.#last, bytes);
    for (const resources of others) {
      resources.giveUp();
      void resources.fill.detach();
    }
  }

  async #makeRing(): Promise<void> {
    const rest = this.#blocks.slice(this.#doneCount);
    const buffers = [await this.#last.takeBuffer(() => this.priority)];
    this.#ringFrom = this.#doneCount;
    this.#ring = this.#last.fill.ring;
    if (rest.length === 1) return;
    // Readers are served from memory, so their blocks keep their buffers if possible.
    const isForReader = this.priority === readerPriority;
    const countMax = isForReader ? rest.length : this.#last.capacity.limits.ringBlocks;
    for (const resources of rest.slice(-countMax, -1).reverse()) {
      const buffer = resources.tryTakeBuffer(isForReader);
      if (buffer === undefined) break;
      buffers.unshift(buffer);
    }
    const lengthBytes = rest.reduce((sum, { fill }) => sum + fill.length, 0);
    const ring = Ring.create(buffers, this.file.descriptor.blockSizeBytes, lengthBytes);
    for (const [at, { fill }] of rest.entries()) fill.join(ring, at);
    this.#ring = ring;
  }

  #ringPosition(): number {
    return (this.block + this.#ringFrom) * this.file.descriptor.blockSizeBytes;
  }

  /** Opens the data file, unless every block of the ring has a buffer of its own. */
  async #openTarget(): Promise<Target> {
    const ring = present(this.#ring, "a run that has begun");
    const { holdMs, holdShare, originHoldShare } = this.#last.capacity.limits;
    const hold = { firstMs: holdMs, share: this.current.readsOrigin ? originHoldShare : holdShare };
    const knownChecksums = this.#blocks.slice(this.#ringFrom).map(({ fill }) => this.file.knownChecksum(fill.block));
    let lent: LentFile | undefined;
    try {
      if (ring.keptFrom > 0) lent = await borrowFile(this.file, ring.keptFrom * ring.ref.blockBytes);
    } catch (error) {
      this.hasDiskFailed = true;
      throw error;
    }
    return {
      order: (isPosted) => {
        const target = lent && {
          file: (isPosted ? lent.handle.descriptor : undefined) ?? lent.handle,
          position: this.#ringPosition(),
          isDirect: lent.isDirect,
          writes: lent.writes?.buffer,
        };
        return { ring: ring.ref, target, knownChecksums, crc: this.#crc, hold };
      },
      close: async () => {
        try {
          await lent?.giveBack();
        } finally {
          this.#collect();
          // Verified blocks were not written: their writer has failed or its thread has ended.
          if (ring.get("written") < Math.min(ring.get("verified"), ring.keptFrom)) this.hasDiskFailed = true;
        }
      },
    };
  }

  /** Passes on the blocks that the ring has finished. */
  #collect(): void {
    for (const ring = this.#ring; ring !== undefined && !this.isComplete;) {
      const at = this.#doneCount - this.#ringFrom;
      const isKept = at >= ring.keptFrom;
      if (at >= ring.get(isKept ? "verified" : "written")) return;
      const resources = this.#blocks[this.#doneCount++] as FillResources;
      const checksum = Uint8Array.from(ring.checksumOf(at));
      if (this.#crc !== undefined) {
        const crc = Buffer.from(ring.crcOf(at).subarray(0, this.#crc === "crc64nvme" ? 8 : 4)).toString("hex");
        resources.capacity.digests.onCrc(this.file, resources.fill.block, crc, checksum);
      }
      const stored = isKept ? resources.store(checksum) : resources.adopt(checksum);
      // The caller may still be busy with the response.
      stored.catch(() => {});
      this.#onBlock(resources, stored);
    }
  }

  #writeFailed({ message, code }: WriteFailure): HeadpondError {
    this.hasDiskFailed = true;
    return this.file.directory.writeFailed(Object.assign(new Error(message), { code }));
  }
}

/** Keeps the file's write handle open until `giveBack`. */
function borrowFile(file: CachedFile, lengthBytes: number): Promise<LentFile> {
  return new Promise((resolve, reject) => {
    const returned = Promise.withResolvers<void>();
    const giveBack = (): Promise<void> => {
      returned.resolve();
      return lending;
    };
    const lending = file.withWriteHandle(lengthBytes, (handle, writes, isDirect) => {
      resolve({ handle, writes, isDirect, giveBack });
      return returned.promise;
    });
    lending.catch(reject);
  });
}
