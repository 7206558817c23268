/**
 * The space that one cached file takes from its directory. Data is reserved by block, before it is fetched, and counts
 * in whole pages as on disk. Blocks that were reserved but never written are given back when the file is unused.
 */

import { BlockBitmap } from "../../base/blocks.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { CachedFile } from "./cached-file.ts";
import { wholePages } from "./pack-format.ts";

/** An upper estimate of an index file: the header with the descriptor, and a number and a checksum per block. */
const indexHeaderBytes = 1024;
const indexBytesPerBlock = 12;

export class Reservation {
  /** No load and no bulk reader has asked for the file. */
  isIncidental = false;
  isReleased = false;
  readonly #file: CachedFile;
  /** Undefined once every block has been written. A dropped block stays in `written`: its bytes are still on disk. */
  #blocks: { reserved: BlockBitmap; readonly written: BlockBitmap } | undefined;
  #bytes = 0;
  #indexBytes = 0;

  /** Reserves the blocks that the file already has. */
  constructor(file: CachedFile) {
    this.#file = file;
    const present = (): BlockBitmap => BlockBitmap.fromBytes(file.bitmap(), file.blockCount);
    if (!file.isFull) this.#blocks = { reserved: present(), written: present() };
    this.#charge();
  }

  /** Reserved for data. */
  get bytes(): number {
    return this.#bytes;
  }

  /** Whether it has reserved blocks that are not written. */
  get hasSurplus(): boolean {
    return this.#blocks !== undefined && this.#blocks.reserved.count > this.#blocks.written.count;
  }

  /** The further space that these blocks need; by default, all blocks. */
  bytesLacking(blocks?: Iterable<BlockIndex>): number {
    const reserved = this.#blocks?.reserved;
    if (reserved === undefined || reserved.isFull) return 0;
    if (blocks === undefined) return wholePages(this.#file.descriptor.sizeBytes) - this.#bytes;
    let bytes = 0;
    for (const block of blocks) if (!reserved.has(block)) bytes += wholePages(this.#file.blockLength(block));
    return reserved.count === 0 ? Math.max(0, bytes - this.#bytes) : bytes;
  }

  /** The caller has made the space. */
  extend(blocks?: Iterable<BlockIndex>): void {
    if (this.#blocks === undefined) return;
    if (blocks === undefined) this.#blocks.reserved = BlockBitmap.full(this.#file.blockCount);
    else for (const block of blocks) this.#blocks.reserved.add(block);
    this.#charge();
  }

  /** A block without a reservation gets one now. If that exceeds the capacity, the next admission evicts for it. */
  noteWritten(block: BlockIndex): void {
    this.#blocks?.reserved.add(block);
    this.#blocks?.written.add(block);
    if (this.#blocks?.written.isFull === true) this.#blocks = undefined;
    this.#charge();
  }

  releaseSurplus(): void {
    if (this.#blocks === undefined) return;
    this.#blocks.reserved = BlockBitmap.fromBytes(this.#blocks.written.toBytes(), this.#file.blockCount);
    this.#charge();
  }

  /** The file has been deleted. */
  release(): void {
    this.isReleased = true;
    this.#file.directory.release(this.#bytes);
    this.#file.directory.countIndex(-this.#indexBytes);
  }

  #charge(): void {
    const { directory, descriptor, blockCount, hasDataFile } = this.#file;
    const { sizeBytes, blockSizeBytes } = descriptor;
    const dataBytes = this.#blocks?.reserved.coveredBytes(sizeBytes, blockSizeBytes) ?? sizeBytes;
    // A file without a block still takes a page, so that the capacity bounds the number of files.
    const bytes = wholePages(Math.max(dataBytes, Math.min(1, sizeBytes)));
    const hasIndex = blockCount === 0 || (hasDataFile && this.#file.heldBytes > 0);
    const indexBytes = hasIndex ? wholePages(indexHeaderBytes + indexBytesPerBlock * blockCount) : 0;
    directory.reserve(bytes - this.#bytes);
    directory.countIndex(indexBytes - this.#indexBytes);
    [this.#bytes, this.#indexBytes] = [bytes, indexBytes];
  }
}
