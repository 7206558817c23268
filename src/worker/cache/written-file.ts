/**
 * A file version that is written to its under store, through this worker or another one, on its way into the cache: a data file without an
 * index, which no reader gets and no restart trusts. The masters are told that it is here before its writer makes it complete, so that nobody
 * looks for it elsewhere. Once a master says which content the version has, and it is this one, the cache takes it in (`BlockCache.adopt`);
 * else it is dropped. Other workers that are to keep it take its bytes while they arrive (`follow`).
 *
 * Where an under store takes the file, the write does not depend on it: a disk that is full or fails only means that the version is not kept. A file that is
 * nowhere else is taken in by its workers as soon as it is whole, before its writer makes it complete (`BlockCache.keep`).
 */

import { BlockBitmap, blockCount, blockRange } from "../../base/blocks.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { KiB } from "../../base/units.ts";
import { type DiskFile, unlinkIfThere } from "../../io/disk/disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { type BufferPool, directAlignmentBytes } from "../../io/system/aligned-buffer.ts";
import { checksumBytes, emptyIndexState, type IndexState } from "./block-index.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import { equalBytes } from "./cached-file.ts";

/** What was written where, as the under store answered. */
export type WrittenContent = Pick<FileDescriptor, "mountId" | "key" | "etag"> & { readonly sha256: string };

export type WrittenFileOptions = {
  readonly id: FileVersionId;
  readonly sizeBytes: number;
  readonly blockSizeBytes: number;
  /** Where room was made for it. */
  readonly directory: CacheDirectory;
  /** Buffers of one block. */
  readonly pool: Pick<BufferPool, "give">;
  /** One is filled while the other is written. */
  readonly buffers: readonly [Buffer, Buffer];
  /** It is written through another worker. */
  readonly isCopy: boolean;
};

type Handles = { readonly buffered: DiskFile; readonly direct: DiskFile };

/** Whoever follows a file is not woken for less, unless it ends. */
const pieceBytes = 256 * KiB;

/** The bytes of a file from its beginning on, while they arrive. To be closed. */
export type Following = {
  /** Resolves with how many bytes can be read: more than `position`. Throws `not-found` when no more will come here. */
  readonly arrived: (position: number) => Promise<number>;
  /** Of bytes that have arrived. */
  readonly read: (buffer: Uint8Array, position: number) => Promise<number>;
  readonly close: () => Promise<void>;
};

export class WrittenFile {
  readonly id: FileVersionId;
  readonly sizeBytes: number;
  readonly blockSizeBytes: number;
  readonly directory: CacheDirectory;
  readonly isCopy: boolean;
  readonly #pool: Pick<BufferPool, "give">;
  #buffers: readonly [Buffer, Buffer] | undefined;
  readonly #checksums: Uint8Array;
  /** Bytes that came. */
  #count = 0;
  /** Of them, on the disk. */
  #storedBytes = 0;
  #files: Handles | undefined;
  /** The block that goes to the disk, or went last. Never rejects. */
  #writing: Promise<void> = Promise.resolve();
  /** Nothing of it is kept. */
  #isGivenUp = false;
  /** The cache has taken it in. */
  #isTaken = false;
  /** No more bytes are taken. */
  #isEnded = false;
  #content: WrittenContent | undefined;
  /** Of its blocks, as the worker has them that it is written through; undefined: this is that one. */
  #expected: Uint8Array | undefined;
  /** Every block is durable, and as it was written. */
  #isDurable = false;
  readonly #followers = new Set<{ readonly fromBytes: number; readonly wake: () => void }>();
  #followerCount = 0;

  constructor(options: WrittenFileOptions) {
    const { id, sizeBytes, blockSizeBytes, directory, pool, buffers, isCopy } = options;
    this.id = id;
    this.sizeBytes = sizeBytes;
    this.blockSizeBytes = blockSizeBytes;
    this.directory = directory;
    this.isCopy = isCopy;
    this.#pool = pool;
    this.#buffers = buffers;
    this.#checksums = new Uint8Array(Math.ceil(sizeBytes / blockSizeBytes) * checksumBytes);
  }

  /** Copies the next bytes of the body. Resolves when there is room for more; never rejects. */
  async add(bytes: Uint8Array): Promise<void> {
    if (this.#count + bytes.length > this.sizeBytes) this.#giveUp();
    for (let at = 0; at < bytes.length && !this.isOver; ) {
      const block = Math.floor(this.#count / this.blockSizeBytes) as BlockIndex;
      const buffer = this.#buffers?.[block % 2];
      if (buffer === undefined) return;
      const { position, length } = blockRange(block, this.sizeBytes, this.blockSizeBytes);
      const taken = bytes.subarray(at, at + position + length - this.#count);
      buffer.set(taken, this.#count - position);
      at += taken.length;
      this.#count += taken.length;
      this.#wakeFollowers();
      if (this.#count === position + length) await this.#write(block, buffer.subarray(0, length));
    }
  }

  /** Bytes that came. */
  get arrivedBytes(): number {
    return this.#count;
  }

  /** It takes no more bytes. */
  get isOver(): boolean {
    return this.#isGivenUp || this.#isEnded;
  }

  /** The under store has all of it. */
  get isConfirmed(): boolean {
    return this.#content !== undefined;
  }

  /** All of it is here and in its under store. */
  get isWhole(): boolean {
    return this.#isDurable && !this.#isGivenUp && this.#content !== undefined && this.directory.state !== "failed";
  }

  /** Of its blocks, as far as they are stored. */
  get checksums(): Uint8Array {
    return this.#checksums;
  }

  /** Every block. */
  bitmap(): BlockBitmap {
    return BlockBitmap.full(blockCount(this.sizeBytes, this.blockSizeBytes));
  }

  /**
   * The under store has all of it. `checksums`: of its blocks, from the worker that it was written through; what is here is compared with
   * them. Some of it may still be on its way from there.
   */
  confirm(content: WrittenContent, checksums?: Uint8Array): void {
    this.#content = content;
    this.#expected = checksums;
  }

  /** No more bytes come. Resolves when those that came are durable. False: nothing is kept. Never rejects. */
  async end(): Promise<boolean> {
    this.#isEnded = true;
    await this.#writing;
    if (this.#isGivenUp || this.#isTaken) return this.#isTaken;
    this.#giveBuffers();
    const blocks = this.#storedBlocks();
    if (blocks.count === 0 || !(await this.#sync())) return false;
    this.#isDurable = blocks.isFull;
    // Somebody may have dropped it meanwhile.
    return !this.#isGivenUp;
  }

  /** What the cache goes on with, if the version has these bytes, or a part of them; undefined: it has not. */
  async seal(descriptor: FileDescriptor): Promise<IndexState | undefined> {
    const { sizeBytes, blockSizeBytes, mountId, key, etag, digest } = descriptor;
    const content = this.#content;
    if (content === undefined || this.#isGivenUp || this.directory.state === "failed") return undefined;
    if (mountId !== content.mountId || key !== content.key || etag !== content.etag) return undefined;
    if (sizeBytes !== this.sizeBytes || blockSizeBytes !== this.blockSizeBytes) return undefined;
    const isSame = digest?.algorithm === "sha256" && digest.value === content.sha256;
    if (digest?.algorithm === "sha256" && !isSame) return undefined;
    this.#isTaken = true;
    this.#isEnded = true;
    await this.#writing;
    const durable = this.#storedBlocks();
    if (durable.count === 0 || !(this.#isDurable || (await this.#sync()))) return undefined;
    this.#giveBuffers();
    this.#wakeFollowers();
    await this.#closeUnused();
    const state = { ...emptyIndexState(descriptor), durable };
    state.checksums.set(this.#checksums);
    // It was taken from the bytes as they passed.
    state.digestVerified = isSame && durable.isFull;
    this.directory.hold(-this.#storedBytes);
    this.directory.release(this.sizeBytes);
    return state;
  }

  /** For other workers that are to keep it, too. */
  follow(): Following {
    this.#followerCount++;
    return {
      arrived: (position) => this.#arrived(position),
      read: (buffer, position) => this.#read(buffer, position),
      close: async () => {
        this.#followerCount--;
        if (this.#isGivenUp || this.#isTaken) await this.#closeUnused();
      },
    };
  }

  /** Nothing of it is kept. Never rejects. */
  async drop(): Promise<void> {
    this.#giveUp();
    await this.#writing;
    this.#giveBuffers();
    await this.#closeUnused();
    if (this.directory.state !== "failed") {
      await unlinkIfThere(this.directory.disk, this.directory.dataPath(this.id)).catch((error: unknown) =>
        this.directory.fail(error),
      );
    }
    this.directory.letGo(this.#storedBytes);
    this.directory.release(this.sizeBytes);
  }

  async #write(block: BlockIndex, bytes: Uint8Array): Promise<void> {
    // The other buffer is free again then.
    await this.#writing;
    if (this.isOver) return;
    this.#writing = this.#store(block, bytes).catch((error: unknown) => {
      this.#giveUp();
      // Too many open files say nothing of the disk.
      if (errnoOf(error) !== "EMFILE" && errnoOf(error) !== "ENFILE") this.directory.writeFailed(error);
    });
  }

  async #store(block: BlockIndex, bytes: Uint8Array): Promise<void> {
    this.#checksums.set(xxh64(bytes), block * checksumBytes);
    this.#files ??= await this.#open();
    const { buffered, direct } = this.#files;
    // As in cached-file.ts: the end of a file is no multiple of the alignment.
    const file = bytes.length % directAlignmentBytes === 0 ? direct : buffered;
    await file.write(bytes, block * this.blockSizeBytes);
    this.#storedBytes += bytes.length;
    this.directory.hold(bytes.length);
  }

  async #open(): Promise<Handles> {
    const { disk } = this.directory;
    const path = this.directory.dataPath(this.id);
    const buffered = await disk.open(path, "open-or-create");
    try {
      await buffered.truncate(this.sizeBytes);
      return { buffered, direct: await disk.open(path, "write", { direct: true }) };
    } catch (error) {
      await buffered.close();
      throw error;
    }
  }

  #giveBuffers(): void {
    for (const buffer of this.#buffers ?? []) this.#pool.give(buffer);
    this.#buffers = undefined;
  }

  #giveUp(): void {
    this.#isGivenUp = true;
    this.#wakeFollowers();
  }

  /** False: the disk has failed. */
  async #sync(): Promise<boolean> {
    try {
      await this.#files?.buffered.datasync();
      return true;
    } catch (error) {
      this.directory.writeFailed(error);
      return false;
    }
  }

  /** Those that are as they were written. Of what was written here it is all or nothing. */
  #storedBlocks(): BlockBitmap {
    const expected = this.#expected;
    if (expected === undefined && this.#storedBytes === this.sizeBytes) return this.bitmap();
    const blocks = new BlockBitmap(blockCount(this.sizeBytes, this.blockSizeBytes));
    if (expected?.length !== this.#checksums.length) return blocks;
    for (let block = 0 as BlockIndex; block < blocks.length; block++) {
      const { position, length } = blockRange(block, this.sizeBytes, this.blockSizeBytes);
      if (position + length > this.#storedBytes) break;
      const [from, to] = [block * checksumBytes, (block + 1) * checksumBytes];
      if (equalBytes(this.#checksums.subarray(from, to), expected.subarray(from, to))) blocks.add(block);
    }
    return blocks;
  }

  async #arrived(position: number): Promise<number> {
    const fromBytes = Math.min(position + pieceBytes, this.sizeBytes);
    while (this.#count < fromBytes && !this.isOver) {
      const { promise, resolve } = Promise.withResolvers<void>();
      this.#followers.add({ fromBytes, wake: resolve });
      await promise;
    }
    // What the cache has taken in can be read here for as long as somebody does.
    if (this.#isGivenUp || this.#readableBytes <= position) throw overError(this.id);
    return this.#readableBytes;
  }

  get #readableBytes(): number {
    return this.#buffers === undefined ? this.#storedBytes : this.#count;
  }

  async #read(buffer: Uint8Array, position: number): Promise<number> {
    if (this.#isGivenUp) throw overError(this.id);
    const block = Math.floor(position / this.blockSizeBytes);
    const memory = this.#buffers?.[block % 2];
    // The last block that is whole lies there until the one after the next begins, and any for as long as the disk does not have it.
    const isInMemory = position >= this.#storedBytes || block >= Math.floor(this.#count / this.blockSizeBytes) - 1;
    if (memory === undefined || !isInMemory) {
      const length = Math.min(buffer.length, this.#storedBytes - position);
      return length > 0 ? ((await this.#files?.buffered.read(buffer.subarray(0, length), position)) ?? 0) : 0;
    }
    const first = block * this.blockSizeBytes;
    const end = Math.min(position + buffer.length, first + this.blockSizeBytes, this.#count);
    buffer.set(memory.subarray(position - first, end - first));
    return end - position;
  }

  #wakeFollowers(): void {
    for (const follower of this.#followers) {
      if (this.#count < follower.fromBytes && !this.isOver) continue;
      this.#followers.delete(follower);
      follower.wake();
    }
  }

  async #closeUnused(): Promise<void> {
    if (this.#followerCount > 0) return;
    const files = this.#files;
    this.#files = undefined;
    if (files !== undefined) await Promise.all([files.buffered.close(), files.direct.close()]).catch(() => {});
  }
}

function overError(id: FileVersionId): HeadpondError {
  return new HeadpondError("not-found", `no more of ${id} comes here`);
}
