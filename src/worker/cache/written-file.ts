/**
 * A staged file version: one that is being written through this worker or another one. It is a data file without an
 * index, so readers do not see it and recovery drops it. The masters learn of it before the writer completes the file,
 * so that no reader fetches it elsewhere. It enters the cache once a master confirms its content (`Staging.adopt`);
 * otherwise it is dropped. Workers that replicate it read its bytes as they arrive (`follow`).
 *
 * A body that is a file on the same file system (`BodyFile`) becomes the data file by a hard link. Its bytes are then
 * added only for their checksums and for followers, or not at all (`linkWhole`).
 *
 * A write to an under store does not depend on staging: a full or failing disk only means that the version is not
 * cached. A `workers://` file enters the cache as soon as it is whole, before the writer completes it (`Staging.keep`).
 */

import { BlockBitmap, blockCount, blockRange } from "../../base/blocks.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { KiB } from "../../base/units.ts";
import type { BodyFile } from "../../io/disk/body-file.ts";
import { type DiskFile, type FileStat, unlinkIfThere } from "../../io/disk/disk.ts";
import { blockChecksumsOnThread, copyOnThread } from "../../io/hash/upload-operations.ts";
import { IoThreads } from "../../io/io-threads.ts";
import { type BufferPool, directAlignmentBytes } from "../../io/system/aligned-buffer.ts";
import { copy, isShared } from "../../io/system/shared-buffers.ts";
import { checksumBytes, emptyIndexState, type IndexState } from "./block-index.ts";
import type { CacheDirectory } from "./cache-directory.ts";

/** The written object, as the under store reported it. A staged object has no `etag` yet, and is matched by its digest. */
export type WrittenContent = Pick<FileDescriptor, "mountId" | "key" | "etag"> & { readonly sha256: string };

export type WrittenFileOptions = {
  readonly id: FileVersionId;
  readonly sizeBytes: number;
  readonly blockSizeBytes: number;
  /** Holds the reservation. */
  readonly directory: CacheDirectory;
  /** Takes the block-sized `buffers` back. */
  readonly pool: Pick<BufferPool, "give">;
  /** One is filled while the other is written. */
  readonly buffers: readonly [Buffer, Buffer];
  /** It is written through another worker. */
  readonly isCopy: boolean;
  readonly bodyFile?: Pick<BodyFile, "link"> | undefined;
};

type Handles =
  | { readonly buffered: DiskFile; readonly direct: DiskFile }
  /** A linked file has all of its bytes, so it is synced while they are uploaded. */
  | { readonly buffered: DiskFile; readonly synced: Promise<void> };

/** Followers are woken only for at least this many bytes, or at the end. */
const pieceBytes = 256 * KiB;

/** Reads a file from its start while it arrives. Must be closed. */
export type Following = {
  /** Resolves with the number of readable bytes, once above `position`. Throws `not-found` if no more will arrive. */
  readonly arrived: (position: number) => Promise<number>;
  /** Reads bytes that have arrived. */
  readonly read: (buffer: Uint8Array, position: number) => Promise<number>;
  readonly close: () => Promise<void>;
};

export class WrittenFile {
  readonly id: FileVersionId;
  readonly sizeBytes: number;
  readonly blockSizeBytes: number;
  readonly directory: CacheDirectory;
  readonly isCopy: boolean;
  /** Set before the first byte: it is written through the page cache, and enters the cache without a sync. */
  hasUnsyncedBlocks = false;
  /** Of a data file that only this worker has written, after its last block. */
  finalStat: FileStat | undefined;
  readonly #pool: Pick<BufferPool, "give">;
  readonly #bodyFile: WrittenFileOptions["bodyFile"];
  #buffers: readonly [Buffer, Buffer] | undefined;
  readonly #checksums: Uint8Array;
  /** Bytes received. */
  #count = 0;
  /** Bytes on disk. */
  #storedBytes = 0;
  /** Bytes before this position are in neither buffer. */
  #bypassedBytes = 0;
  #files: Handles | undefined;
  /** The running block write and copy, which use the buffers. Never rejects. */
  #writing: Promise<void> = Promise.resolve();
  #isAbandoned = false;
  /** It has entered the cache. */
  #isTaken = false;
  #isEnded = false;
  #content: WrittenContent | undefined;
  /** Block checksums from the worker that the file is written through; undefined on that worker. */
  #expected: Uint8Array | undefined;
  /** Every block matches what was written, and is durable unless it `hasUnsyncedBlocks`. */
  #isStored = false;
  readonly #followers = new Set<{ readonly fromBytes: number; readonly wake: () => void }>();
  #followerCount = 0;
  /** No write or sync needs the handles any more, so the last follower closes them. */
  #isReleased = false;

  constructor(options: WrittenFileOptions) {
    const { id, sizeBytes, blockSizeBytes, directory, pool, buffers, isCopy } = options;
    this.id = id;
    this.sizeBytes = sizeBytes;
    this.blockSizeBytes = blockSizeBytes;
    this.directory = directory;
    this.isCopy = isCopy;
    this.#pool = pool;
    this.#bodyFile = options.bodyFile;
    this.#buffers = buffers;
    this.#checksums = new Uint8Array(Math.ceil(sizeBytes / blockSizeBytes) * checksumBytes);
  }

  /** Copies the next bytes of the body. Resolves when it can take more; never rejects. */
  async add(bytes: Uint8Array, threads: IoThreads = IoThreads.none): Promise<void> {
    if (this.#count + bytes.length > this.sizeBytes) this.#abandon();
    for (let at = 0; at < bytes.length && !this.isOver;) {
      const block = Math.floor(this.#count / this.blockSizeBytes) as BlockIndex;
      const buffer = this.#buffers?.[block % 2];
      if (buffer === undefined) return;
      const whole = this.#wholeBlocksOf(bytes.subarray(at));
      if (whole.length > 0) {
        await this.#write(block, whole, threads);
        await this.#writing;
        at += whole.length;
        this.#bypassedBytes = this.#count += whole.length;
        this.#wakeFollowers();
        continue;
      }
      const { position, length } = blockRange(block, this.sizeBytes, this.blockSizeBytes);
      const taken = bytes.subarray(at, at + position + length - this.#count);
      const copying = copyOnThread(threads, taken, buffer.subarray(this.#count - position));
      if (copying !== undefined) {
        this.#writing = Promise.all([this.#writing, copying]).then(() => {});
        await copying;
      }
      at += taken.length;
      this.#count += taken.length;
      this.#wakeFollowers();
      if (this.#count === position + length) await this.#write(block, buffer.subarray(0, length), threads);
    }
  }

  /** Instead of `add`, for a `BodyFile` whose checksums are known. False if it cannot be linked. Never rejects. */
  async linkWhole(checksums: Uint8Array): Promise<boolean> {
    if (this.isOver) return false;
    const link = async (): Promise<void> => {
      this.#files = await this.#link();
      if (this.#files === undefined) return;
      this.#giveBuffers();
      this.#checksums.set(checksums);
      this.#count = this.#storedBytes = this.sizeBytes;
      this.directory.hold(this.sizeBytes);
      this.#wakeFollowers();
    };
    await (this.#writing = link().catch((error: unknown) => this.#writeFailed(error)));
    return this.#storedBytes > 0;
  }

  get arrivedBytes(): number {
    return this.#count;
  }

  /** It accepts no more bytes. */
  get isOver(): boolean {
    return this.#isAbandoned || this.#isEnded;
  }

  /** It has been dropped, or has entered the cache. */
  get isGone(): boolean {
    return this.#isAbandoned || this.#isTaken;
  }

  /** The under store has all of it. */
  get isConfirmed(): boolean {
    return this.#content !== undefined;
  }

  /** Complete both here and in the under store. */
  get isWhole(): boolean {
    return this.#isStored && !this.#isAbandoned && this.#content !== undefined && this.directory.state !== "failed";
  }

  /** Checksums of the blocks stored so far. */
  get checksums(): Uint8Array {
    return this.#checksums;
  }

  /** A bitmap with every block set. */
  bitmap(): BlockBitmap {
    return BlockBitmap.full(blockCount(this.sizeBytes, this.blockSizeBytes));
  }

  /**
   * Records that the under store has the whole file. A copy is verified against `checksums`, which come from the worker
   * that the file was written through; some of its bytes may still be in transit.
   */
  confirm(content: WrittenContent, checksums?: Uint8Array): void {
    this.#content = content;
    this.#expected = checksums;
  }

  /** Ends the body and resolves when the received bytes are durable. False if nothing is kept. Never rejects. */
  async end(): Promise<boolean> {
    this.#isEnded = true;
    await this.#writing;
    if (this.#isAbandoned || this.#isTaken) return this.#isTaken;
    this.#giveBuffers();
    const blocks = this.#storedBlocks();
    if (blocks.count === 0 || !(await this.#sync())) return false;
    this.#isStored = blocks.isFull;
    // It may have been dropped meanwhile.
    return !this.#isAbandoned;
  }

  /** The index state to cache the file with; undefined if the descriptor names different content. */
  async seal(descriptor: FileDescriptor): Promise<IndexState | undefined> {
    const { sizeBytes, blockSizeBytes, mountId, key, etag, digest } = descriptor;
    const content = this.#content;
    if (content === undefined || this.#isAbandoned || this.directory.state === "failed") return undefined;
    if (mountId !== content.mountId || key !== content.key) return undefined;
    if (content.etag === "" ? digest?.algorithm !== "sha256" : etag !== content.etag) return undefined;
    if (sizeBytes !== this.sizeBytes || blockSizeBytes !== this.blockSizeBytes) return undefined;
    const isSame = digest?.algorithm === "sha256" && digest.value === content.sha256;
    if (digest?.algorithm === "sha256" && !isSame) return undefined;
    this.#isTaken = true;
    this.#isEnded = true;
    await this.#writing;
    const durable = this.#storedBlocks();
    if (durable.count === 0 || !(this.#isStored || (await this.#sync()))) return undefined;
    this.#giveBuffers();
    this.#wakeFollowers();
    this.#isReleased = true;
    await this.#closeUnused();
    // Its drive has hung meanwhile, so `drop` releases the space.
    if (this.#isAbandoned) return undefined;
    const state = { ...emptyIndexState(descriptor), durable };
    state.checksums.set(this.#checksums);
    // The digest was computed while the bytes streamed through.
    state.digestVerified = isSame && durable.isFull;
    this.directory.hold(-this.#storedBytes);
    this.directory.release(this.sizeBytes);
    return state;
  }

  /** For workers that replicate the file. */
  follow(): Following {
    this.#followerCount++;
    return {
      arrived: (position) => this.#arrived(position),
      read: (buffer, position) => this.#read(buffer, position),
      close: async () => {
        this.#followerCount--;
        await this.#closeUnused();
      },
    };
  }

  /** Deletes the staged data. Never rejects. */
  async drop(): Promise<void> {
    this.#abandon();
    await this.#writing;
    this.#giveBuffers();
    this.#isReleased = true;
    await this.#closeUnused();
    if (this.directory.state !== "failed") {
      await unlinkIfThere(this.directory.disk, this.directory.dataPath(this.id)).catch((error: unknown) =>
        this.directory.fail(error),
      );
    }
    this.directory.noteDeleted(this.#storedBytes);
    this.directory.release(this.sizeBytes);
  }

  /** The next blocks, if they can be written from where they are. Followers need them in the buffers or the page cache. */
  #wholeBlocksOf(bytes: Uint8Array): Uint8Array {
    const isAligned = this.#count % this.blockSizeBytes === 0 && bytes.byteOffset % directAlignmentBytes === 0;
    const mayBypass = isAligned && isShared(bytes) && (this.#followerCount === 0 || this.hasUnsyncedBlocks);
    return bytes.subarray(0, mayBypass ? bytes.length - (bytes.length % this.blockSizeBytes) : 0);
  }

  async #write(block: BlockIndex, bytes: Uint8Array, threads: IoThreads): Promise<void> {
    // This frees the other buffer.
    await this.#writing;
    if (this.isOver) return;
    this.#writing = this.#store(block, bytes, threads).catch((error: unknown) => this.#writeFailed(error));
  }

  #writeFailed(error: unknown): void {
    this.#abandon();
    // Running out of file descriptors is not a disk fault.
    if (errnoOf(error) !== "EMFILE" && errnoOf(error) !== "ENFILE") this.directory.writeFailed(error);
  }

  async #store(block: BlockIndex, bytes: Uint8Array, threads: IoThreads): Promise<void> {
    this.#checksums.set(await blockChecksumsOnThread(threads, bytes, this.blockSizeBytes), block * checksumBytes);
    const files = (this.#files ??= (await this.#link()) ?? (await this.#create()));
    if ("direct" in files) {
      // The unaligned end of a file goes through the page cache.
      const file = !this.hasUnsyncedBlocks && bytes.length % directAlignmentBytes === 0 ? files.direct : files.buffered;
      await file.write(bytes, block * this.blockSizeBytes);
      if (this.#storedBytes + bytes.length === this.sizeBytes) this.finalStat = await files.buffered.stat();
    }
    this.#storedBytes += bytes.length;
    this.directory.hold(bytes.length);
  }

  /** Undefined if the bytes must be written, for example because the body is on another file system. */
  async #link(): Promise<Handles | undefined> {
    if (this.#bodyFile === undefined) return undefined;
    const path = this.directory.dataPath(this.id);
    try {
      await this.#bodyFile.link(path);
    } catch {
      return undefined;
    }
    const buffered = await this.directory.disk.open(path, "write");
    const synced = buffered.datasync();
    // A file that is dropped never waits for it.
    synced.catch(() => {});
    return { buffered, synced };
  }

  async #create(): Promise<Handles> {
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

  #abandon(): void {
    this.#isAbandoned = true;
    this.#wakeFollowers();
  }

  /** False if the disk failed. */
  async #sync(): Promise<boolean> {
    const files = this.#files;
    if (this.hasUnsyncedBlocks) return true;
    try {
      await (files !== undefined && "synced" in files ? files.synced : files?.buffered.datasync());
      return true;
    } catch (error) {
      this.directory.writeFailed(error);
      return false;
    }
  }

  /** The blocks that match what was written. A file written through this worker has all or none. */
  #storedBlocks(): BlockBitmap {
    const expected = this.#expected;
    if (expected === undefined && this.#storedBytes === this.sizeBytes) return this.bitmap();
    const blocks = new BlockBitmap(blockCount(this.sizeBytes, this.blockSizeBytes));
    if (expected?.length !== this.#checksums.length) return blocks;
    for (let block = 0 as BlockIndex; block < blocks.length; block++) {
      const { position, length } = blockRange(block, this.sizeBytes, this.blockSizeBytes);
      if (position + length > this.#storedBytes) break;
      const from = block * checksumBytes;
      const to = (block + 1) * checksumBytes;
      if (Buffer.compare(this.#checksums.subarray(from, to), expected.subarray(from, to)) === 0) blocks.add(block);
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
    // After the file has entered the cache, existing followers can still read it here.
    if (this.#isAbandoned || this.#readableBytes <= position) throw overError(this.id);
    return this.#readableBytes;
  }

  get #readableBytes(): number {
    return this.#buffers === undefined ? this.#storedBytes : this.#count;
  }

  async #read(buffer: Uint8Array, position: number): Promise<number> {
    if (this.#isAbandoned) throw overError(this.id);
    const block = Math.floor(position / this.blockSizeBytes);
    const memory = this.#buffers?.[block % 2];
    // The last full block stays in its buffer until the second next one starts; any block stays until it is on disk.
    const isInMemory = position >= this.#storedBytes || block >= Math.floor(this.#count / this.blockSizeBytes) - 1;
    if (memory === undefined || !isInMemory || position < this.#bypassedBytes) {
      const length = Math.min(buffer.length, this.#storedBytes - position);
      return length > 0 ? ((await this.#files?.buffered.read(buffer.subarray(0, length), position)) ?? 0) : 0;
    }
    const first = block * this.blockSizeBytes;
    const end = Math.min(position + buffer.length, first + this.blockSizeBytes, this.#count);
    copy(memory.subarray(position - first, end - first), buffer);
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
    if (!this.#isReleased || this.#followerCount > 0) return;
    const files = this.#files;
    this.#files = undefined;
    if (files === undefined) return;
    await Promise.all([files.buffered.close(), "direct" in files ? files.direct.close() : undefined]).catch(() => {});
  }
}

function overError(id: FileVersionId): HeadpondError {
  return new HeadpondError("not-found", `no more bytes of ${id} will arrive on this worker`);
}
