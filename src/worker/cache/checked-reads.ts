/**
 * Reads the blocks of a cached file from the disk. A block that does not count as verified is compared with its checksum
 * first, and one that differs is dropped and reported, never returned.
 */

import { blockRange } from "../../base/blocks.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { type DiskFile, readFully } from "../../io/disk/disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import type { BlockStates } from "./block-states.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { FileHandles } from "./file-handles.ts";

/** Computes xxh64. */
export type Checksummer = (bytes: Uint8Array) => Uint8Array | Promise<Uint8Array>;

/** The cached file. */
type Owner = {
  readonly id: FileVersionId;
  readonly descriptor: FileDescriptor;
  readonly directory: CacheDirectory;
  readonly hasDataFile: boolean;
  readonly isPacked: boolean;
  readonly isGone: boolean;
  readonly recentBytes: Uint8Array | undefined;
  isChecked(block: BlockIndex): boolean;
  checksum(block: BlockIndex): Uint8Array;
  withSource<T>(use: (source: Pick<DiskFile, "read" | "descriptor">) => Promise<T>): Promise<T>;
  distrustBlock(block: BlockIndex): void;
  drop(block: BlockIndex): void;
  goneError(): HeadpondError;
};

type Listener = {
  /** Every block of a suspect file has been verified again. */
  readonly onCleared: () => void;
  readonly onDamaged: (block: BlockIndex) => void;
};

export class CheckedReads {
  readonly #file: Owner;
  readonly #blocks: BlockStates;
  readonly #handles: FileHandles;
  readonly #listener: Listener;

  constructor(file: Owner, blocks: BlockStates, handles: FileHandles, listener: Listener) {
    this.#file = file;
    this.#blocks = blocks;
    this.#handles = handles;
    this.#listener = listener;
  }

  /** Reads checked blocks. Returns the byte count: 0 if the disk fails or a block in the range is not checked. */
  async readAt(buffer: Uint8Array, position: number): Promise<number> {
    if (this.#file.isPacked) return this.#readPacked(buffer, position);
    return this.#file
      .withSource(async (source) => {
        if (!this.areChecked(position, buffer.length)) return 0;
        return source.read(buffer, position);
      })
      .catch((error: unknown) => this.readFailed(error));
  }

  /** A pack changes with each of its files, and these are small, so every read from the disk is verified. */
  async #readPacked(buffer: Uint8Array, position: number): Promise<number> {
    let bytes = this.#file.recentBytes;
    if (bytes === undefined) {
      const whole = Buffer.allocUnsafe(this.#file.descriptor.sizeBytes);
      const expected = Uint8Array.from(this.#file.checksum(0 as BlockIndex));
      const read = this.#file.withSource((source) => readFully(source, whole, 0));
      const count = await read.catch((error: unknown) => this.readFailed(error));
      if (count < whole.length || Buffer.compare(xxh64(whole), expected) !== 0) {
        this.#file.distrustBlock(0 as BlockIndex);
        return 0;
      }
      bytes = whole;
    }
    const part = bytes.subarray(position, position + buffer.length);
    buffer.set(part);
    return part.length;
  }

  /** A disk error counts against the directory, and makes the read a short one. */
  readFailed(error: unknown): number {
    if (error instanceof HeadpondError) throw error;
    this.#file.directory.readFailed(error);
    return 0;
  }

  areChecked(position: number, lengthBytes: number): boolean {
    const { blockSizeBytes } = this.#file.descriptor;
    for (let block = Math.floor(position / blockSizeBytes); block * blockSizeBytes < position + lengthBytes; block++) {
      if (!this.#file.isChecked(block as BlockIndex)) return false;
    }
    return true;
  }

  /**
   * Verifies consecutive present blocks without reading them on this thread. `hash` gets the data file's descriptor and
   * returns the xxh64 of each block. Resolves with the first block that differs, which `readBlock` can then drop.
   */
  async checkBlocks(
    first: BlockIndex,
    count: number,
    hash: (descriptor: number) => Promise<readonly Uint8Array[]>,
  ): Promise<BlockIndex | "intact" | "no-descriptor"> {
    if (!this.#file.hasDataFile) return "no-descriptor";
    if (this.#file.isGone) throw this.#file.goneError();
    return this.#handles.use(async ({ buffered }) => {
      if (buffered.descriptor === undefined) return "no-descriptor";
      await this.#handles.detectForeignWrite(buffered);
      const { epoch } = this.#blocks.verified;
      const drops = Array.from({ length: count }, (_, i) => this.#blocks.dropCount((first + i) as BlockIndex));
      const checksums = await hash(buffered.descriptor);
      for (const [i, dropCount] of drops.entries()) {
        const block = (first + i) as BlockIndex;
        const isSame = this.#blocks.present.has(block) && this.#blocks.dropCount(block) === dropCount;
        if (!isSame || Buffer.compare(checksums[i] ?? new Uint8Array(), this.#file.checksum(block)) !== 0) return block;
        this.#noteVerified(block, epoch);
      }
      return "intact";
    });
  }

  /** Reads and verifies a present block; `sum` computes xxh64. Drops a damaged block and throws `corrupt`. */
  async readBlock(block: BlockIndex, buffer: Uint8Array, sum: Checksummer = xxh64): Promise<Uint8Array> {
    const { position, length } = blockRange(
      block,
      this.#file.descriptor.sizeBytes,
      this.#file.descriptor.blockSizeBytes,
    );
    const expected = Uint8Array.from(this.#file.checksum(block));
    const bytes = buffer.subarray(0, length);
    const drops = this.#blocks.dropCount(block);
    let { epoch } = this.#blocks.verified;
    const count = await this.#file
      .withSource((source) => {
        epoch = this.#blocks.verified.epoch;
        return readFully(source, bytes, position);
      })
      .catch((error: unknown) => this.readFailed(error));
    const isRight = count === length && Buffer.compare(await sum(bytes), expected) === 0;
    if (this.#file.isGone) throw this.#file.goneError();
    if (isRight) {
      if (this.#blocks.present.has(block)) this.#noteVerified(block, epoch);
      return bytes;
    }
    if (this.#blocks.dropCount(block) !== drops && this.#blocks.present.has(block)) {
      // Another reader found the damage and the block was fetched again, so the bytes read here are outdated.
      return this.readBlock(block, buffer, sum);
    }
    this.#blocks.isSuspect = true;
    this.#file.drop(block);
    this.#listener.onDamaged(block);
    const { descriptor, id } = this.#file;
    throw new HeadpondError("corrupt", `${descriptor.path} (${id}): block ${block} on disk is damaged`);
  }

  #noteVerified(block: BlockIndex, epoch: number): void {
    if (this.#blocks.noteVerified(block, epoch)) this.#listener.onCleared();
  }
}
