/**
 * One file version in a cache directory: a sparse data file and an index of its trusted blocks. A block is present once
 * its verified bytes are written, and durable once the data is synced and the index records it; many blocks share one
 * sync. A block that does not count as verified (verified-blocks.ts) is read back and checked before it is served. A
 * block that fails is dropped and reported, never served.
 *
 * While memory allows, blocks are written through the page cache, and the file is complete before it is durable. That
 * needs an under store from which a lost block can be fetched again.
 *
 * Its parts: block-states.ts, file-handles.ts, checked-reads.ts, and file-records.ts for every change of its state.
 */

import { assert } from "../../base/assert.ts";
import { blockRange } from "../../base/blocks.ts";
import { HeadpondError, isMissingFile } from "../../base/errors.ts";
import type { ContentDigest, FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import type { PublishedFile } from "../../base/models/published-files.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { DiskFile, FileStat } from "../../io/disk/disk.ts";
import type { OwnWrites } from "../../io/disk/own-writes.ts";
import { directAlignmentBytes } from "../../io/system/aligned-buffer.ts";
import { BackgroundUses } from "./background-uses.ts";
import { BlockDiffers } from "./block-differs.ts";
import { checksumOf, type IndexState } from "./block-index.ts";
import { BlockStates } from "./block-states.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import { CheckedReads, type Checksummer } from "./checked-reads.ts";
import { DiscardedData } from "./discarded-data.ts";
import type { FileDependencies } from "./file-dependencies.ts";
import { FileHandles } from "./file-handles.ts";
import { FileRecords } from "./file-records.ts";
import { type IndexFilePosition, smallBytes } from "./index-file.ts";
import { PackEntry } from "./pack-entry.ts";
import type { PackMarks } from "./pack-format.ts";
import { commitTogether } from "./packed-files.ts";
import type { PackPlace } from "./packs.ts";

/** The monotonic time of the oldest check of a block, and the attributes of the data file that was checked. */
type Verification = { readonly atMs: number; readonly stat: FileStat };

export type CachedFileDependencies = FileDependencies<CachedFile>;

export class CachedFile {
  readonly id: FileVersionId;
  /** Describes one of the files with this content: the one that missing blocks are read from (fetch/own-paths.ts). */
  descriptor: FileDescriptor;
  readonly directory: CacheDirectory;
  /** Monotonic time of the last read. */
  lastAccessMs: number;
  /** Its last reader needs the space for the rest of its model, so it may be evicted without that model. */
  isSpare = false;
  /** The data file has been linked into `files/`, so programs may read it without asking. Never reset. */
  wasExported = false;
  /** Its entry in the manifest of its version, once the leader has sent it. All present blocks match it. */
  published: PublishedFile | undefined;
  readonly #deps: CachedFileDependencies;
  readonly #state: IndexState;
  readonly #records: FileRecords<CachedFile>;
  readonly #blocks: BlockStates;
  /** A packed file has neither a data file nor an index. */
  readonly #pack: PackEntry;
  /** Created on first use, because most small files of a large cache are never read. */
  #fileHandles: FileHandles | undefined;
  #checkedReads: CheckedReads | undefined;
  #background: BackgroundUses | undefined;
  #openCount = 0;
  #protectCount = 0;
  #removed = false;
  #displacement: AbortController | undefined;
  #discarded: DiscardedData | undefined;

  constructor(
    dependencies: CachedFileDependencies,
    state: IndexState,
    indexEnd: IndexFilePosition | undefined,
    place?: PackPlace,
  ) {
    this.#deps = dependencies;
    this.#pack = new PackEntry(place);
    this.#state = state;
    this.descriptor = state.descriptor;
    this.id = state.descriptor.id;
    this.directory = dependencies.directory;
    this.lastAccessMs = dependencies.clock.monotonicMs();
    const isComplete = state.durable.isFull && (indexEnd !== undefined || place !== undefined);
    this.#blocks = new BlockStates(state.durable, isComplete, dependencies.clock, dependencies.limits);
    const parts = { state, indexEnd, blocks: this.#blocks, pack: this.#pack, handles: () => this.#handles };
    this.#records = new FileRecords<CachedFile>(this, dependencies, parts);
  }

  /** For a packed file this is the shared pack: use it in messages only, and never link to it. */
  get dataPath(): string {
    return this.#pack.place?.path ?? this.directory.dataPath(this.id);
  }

  /** Whether `dataPath` holds only this file. */
  get hasDataFile(): boolean {
    return this.blockCount > 0 && !this.#pack.wasPacked;
  }

  get blockCount(): number {
    return this.#blocks.present.length;
  }

  /** Every block is present and survives this process. Without an under store, every block is also durable. */
  get isComplete(): boolean {
    return this.#blocks.isComplete;
  }

  /** Every block is present and verified, but possibly not yet durable. */
  get isFull(): boolean {
    return this.#blocks.present.isFull;
  }

  /** Some blocks may be only in the page cache. */
  get hasUnsyncedBlocks(): boolean {
    return this.unsyncedBytes > 0;
  }

  get unsyncedBytes(): number {
    return this.#records.unsyncedBytes;
  }

  /** Undefined unless all of the data file counts as verified. */
  get verification(): Verification | undefined {
    if (!this.hasDataFile || this.isGone || this.isSuspect || !this.isFullyVerified()) return undefined;
    const stat = this.#handles.detector.expected;
    return stat && { atMs: this.#blocks.verified.oldestMs, stat };
  }

  restoreVerification({ atMs, stat }: Verification): void {
    this.#handles.detector.expect(stat);
    this.#blocks.verified.restore(atMs);
  }

  /** Its state was recovered from an unsynced index, so no block is known to be durable. */
  restoreUnsynced(): void {
    this.#records.restoreUnsynced();
  }

  /** It was changed or damaged on disk, and not every block has been verified since. It does not count for READY. */
  get isSuspect(): boolean {
    return this.#blocks.isSuspect;
  }

  /** Whether it has been complete at some time, so that missing blocks are a loss. */
  get wasComplete(): boolean {
    return this.#blocks.wasComplete;
  }

  /** A single-block file that is written in a group with others. */
  get isSmall(): boolean {
    return this.blockCount === 1 && this.descriptor.sizeBytes <= smallBytes;
  }

  get digestVerified(): boolean {
    return this.#state.digestVerified;
  }

  get isPinned(): boolean {
    return this.#state.pinned;
  }

  get isStale(): boolean {
    return this.#state.stale;
  }

  get isOpen(): boolean {
    return this.#openCount > 0;
  }

  /** Whether this process has the data file open. */
  get hasOpenHandles(): boolean {
    return this.#fileHandles?.isOpen === true;
  }

  get background(): BackgroundUses {
    return (this.#background ??= new BackgroundUses());
  }

  get isProtected(): boolean {
    return this.#protectCount > 0;
  }

  /** A pass-through file, which is not cached (pass-through-file.ts). */
  get isPassThrough(): boolean {
    return false;
  }

  /** Dropped, or its directory failed. Holders must open the version again. */
  get isGone(): boolean {
    return this.#removed || this.directory.state === "failed";
  }

  get heldBytes(): number {
    return this.#blocks.present.coveredBytes(this.descriptor.sizeBytes, this.descriptor.blockSizeBytes);
  }

  has(block: BlockIndex): boolean {
    return this.#blocks.present.has(block) && !this.isGone;
  }

  /** Whether the block may be read from the disk and served without verifying it first. */
  isChecked(block: BlockIndex): boolean {
    return !this.verifiesEveryRead && this.isVerified(block);
  }

  get verifiesEveryRead(): boolean {
    return this.#deps.limits.verifyReads === "always";
  }

  /** Whether the block counts as verified, by a check after the monotonic time `sinceMs` if that is given. */
  isVerified(block: BlockIndex, sinceMs?: number): boolean {
    return this.#blocks.isVerified(block, sinceMs);
  }

  /** Whether the file is complete and `isVerified` holds for every block. */
  isFullyVerified(sinceMs?: number): boolean {
    return this.#blocks.isFullyVerified(sinceMs);
  }

  /** Whether a block's verification dates from the monotonic time `atMs` or earlier, and has not expired. */
  hasVerifiedBefore(atMs: number): boolean {
    return this.#blocks.verified.hasBefore(atMs);
  }

  /** The block must be verified before it is served again. */
  distrustBlock(block: BlockIndex): void {
    this.#blocks.verified.delete(block);
  }

  /** Every block must be verified again, and until then the file does not count for READY. */
  distrust(): void {
    this.#blocks.verified.clear();
    if (this.blockCount === 0 || this.isGone) return;
    this.#blocks.isSuspect = true;
    this.#deps.onChange(this, { complete: false });
  }

  bitmap(): Uint8Array {
    return this.#blocks.present.toBytes();
  }

  /** xxh64 of a present block, 8 bytes. */
  checksum(block: BlockIndex): Uint8Array {
    assert(this.#blocks.present.has(block), `${this.id}: block ${block} is not present`);
    return checksumOf(this.#state, block);
  }

  /**
   * The xxh64 that a block must have, from a manifest or for a repair. A repair writes into a file that programs may be
   * reading, so it cannot leave a damaged transfer for the file's digest to find.
   */
  knownChecksum(block: BlockIndex): Uint8Array | undefined {
    if (this.published !== undefined)
      return Uint8Array.from(this.published.checksums.subarray(block * 8, block * 8 + 8));
    return this.#blocks.knowsChecksums ? Uint8Array.from(checksumOf(this.#state, block)) : undefined;
  }

  accepts(block: BlockIndex, checksum: Uint8Array): boolean {
    return Buffer.compare(this.knownChecksum(block) ?? checksum, checksum) === 0;
  }

  blockLength(block: BlockIndex): number {
    return blockRange(block, this.descriptor.sizeBytes, this.descriptor.blockSizeBytes).length;
  }

  /** Readers acquire a file to prevent its eviction. The worker's own maintenance leaves the eviction order as it is. */
  acquire(why: "read" | "maintenance" = "read"): void {
    this.#openCount++;
    this.isSpare = false;
    this.#deps.onUse(this);
    if (why === "read") this.lastAccessMs = this.#deps.clock.monotonicMs();
  }

  release(why: "read" | "maintenance" = "read"): void {
    assert(this.#openCount > 0, `${this.id} was released more often than acquired`);
    this.#openCount--;
    this.#deps.onUse(this);
    if (why === "read") this.lastAccessMs = this.#deps.clock.monotonicMs();
    this.#noteIdle();
  }

  /** Load jobs and fills protect a file from eviction. */
  protect(): void {
    this.#protectCount++;
    this.#deps.onUse(this);
  }

  unprotect(): void {
    assert(this.#protectCount > 0, `${this.id} was unprotected more often than protected`);
    this.#protectCount--;
    this.#deps.onUse(this);
  }

  /** Reads checked blocks. Returns the byte count: 0 if the disk fails or a block in the range is not checked. */
  readAt(buffer: Uint8Array, position: number): Promise<number> {
    return this.#reads.readAt(buffer, position);
  }

  /** The content of a small file, if it is still in memory from its write. */
  get recentBytes(): Uint8Array | undefined {
    return this.isGone ? undefined : this.#pack.place?.recent;
  }

  /** Lends the data file's descriptor. Undefined if there is none or a block in the range is unverified. */
  async withDescriptor<T>(
    { position, lengthBytes }: { readonly position: number; readonly lengthBytes: number },
    use: (descriptor: number) => Promise<T>,
  ): Promise<T | undefined> {
    if (this.isPacked) return undefined;
    return this.#handles.use(async ({ buffered }) => {
      if (buffered.descriptor === undefined) return undefined;
      await this.#handles.detectForeignWrite(buffered);
      return this.#reads.areChecked(position, lengthBytes) ? await use(buffered.descriptor) : undefined;
    });
  }

  /** Like `withDescriptor`, for use within this tick. Also undefined if the file must first be opened or inspected. */
  descriptorNow(position: number, lengthBytes: number): number | undefined {
    if (this.isPacked || !this.#reads.areChecked(position, lengthBytes)) return undefined;
    return this.#fileHandles?.descriptorNow();
  }

  /** Lends the file's bytes after a check for foreign writes. The caller decides which blocks it may read. */
  withSource<T>(use: (source: Pick<DiskFile, "read" | "descriptor">) => Promise<T>): Promise<T> {
    const place = this.#pack.place;
    if (place !== undefined) return this.#handles.whileUsed(() => use(place));
    // It has left its pack and has no data file; do not create one.
    if (this.#pack.wasPacked) return use({ read: async () => 0 });
    return this.#handles.use(async ({ buffered }) => {
      await this.#handles.detectForeignWrite(buffered);
      return use(buffered);
    });
  }

  /** Checks whether the data file has vanished, or was replaced or changed. Costs one `stat`. */
  async inspect(): Promise<void> {
    if (!this.hasDataFile || this.isGone) return;
    try {
      await this.#handles.inspect();
    } catch (error) {
      if (isMissingFile(error)) this.noteLost(error);
      else this.#reads.readFailed(error);
    }
  }

  /** Runs a change to the hard links of the data file, which must not count as a foreign change. */
  relink<T>(change: () => Promise<T>): Promise<T> {
    return this.hasDataFile && !this.isGone ? this.#handles.relink(change) : change();
  }

  /** Another program has changed the data file or the pack. */
  noteTouched(): void {
    this.distrust();
    if (!this.isGone) this.#deps.onTouched(this);
  }

  /** The data file or the pack has vanished or is inaccessible, so the version leaves the cache. */
  noteLost(error: unknown): void {
    if (this.isGone) return;
    this.#removed = true;
    this.#deps.onUnusable(this, error);
  }

  /** Throws a retryable error as soon as the file is displaced from a hung drive, where the work may never end. */
  unlessDisplaced<T>(work: Promise<T>): Promise<T> {
    return untilAborted(work, (this.#displacement ??= new AbortController()).signal);
  }

  /** See hung-drives.ts. A file that has never been complete does not return. */
  noteDisplaced(): void {
    this.#removed ||= !this.wasComplete;
    this.#displacement?.abort(this.goneError());
    this.#displacement = undefined;
  }

  /** Its directory has failed, so nothing will repair it. It stays as it is unless it has lost pages. Never rejects. */
  async salvage(): Promise<void> {
    if (this.wasExported && !this.isFull) this.discard(this.directory.failure());
    else await this.#records.salvage();
  }

  /** After `salvage`: leaves the file to the next recovery of its directory. Throws disk errors. */
  async retire(): Promise<void> {
    this.#removed = true;
    await this.#discarded?.repeat();
    await this.#records.retire();
  }

  /** See `discard`. */
  get isDiscarded(): boolean {
    return this.#discarded !== undefined;
  }

  /** The file cannot be made whole. It leaves the cache, and programs that have it open get errors, not wrong bytes. */
  discard(error: unknown): void {
    if (this.#removed || this.isDiscarded) return;
    // Its other blocks may be the only copy.
    if (this.#deps.hasNoUnderStore(this) && this.heldBytes > 0) return;
    if (this.hasDataFile) this.#discarded = new DiscardedData(this.directory, this.dataPath, this.#deps.logger);
    if (!this.isUsed) this.#discarded?.finish();
    this.noteLost(error);
  }

  /** Verifies consecutive present blocks on another thread: see `CheckedReads.checkBlocks`. */
  checkBlocks(...args: Parameters<CheckedReads["checkBlocks"]>): ReturnType<CheckedReads["checkBlocks"]> {
    this.#records.noteActivity();
    return this.#reads.checkBlocks(...args);
  }

  /** Reads and verifies a present block; `sum` computes xxh64. Drops a damaged block and throws `corrupt`. */
  readBlock(block: BlockIndex, buffer: Uint8Array, sum?: Checksummer): Promise<Uint8Array> {
    return this.#reads.readBlock(block, buffer, sum);
  }

  /**
   * Writes a verified block from the start of the aligned `buffer`. The block is present when this resolves, and
   * durable later. Throws `no-space` or `BlockDiffers`.
   */
  async commit(block: BlockIndex, buffer: Uint8Array, checksum: Uint8Array): Promise<void> {
    if (this.isGone) throw this.goneError();
    if (!this.accepts(block, checksum)) throw new BlockDiffers(this, block);
    const { position, length } = blockRange(block, this.descriptor.sizeBytes, this.descriptor.blockSizeBytes);
    if (this.isSmall && !this.#records.index.exists) {
      const stored = await commitTogether([{ file: this, bytes: buffer.subarray(0, length), checksum }]);
      if (stored.length > 0) return;
      if (this.isGone) throw this.goneError();
    }
    const isBuffered = this.isSmall || this.#records.beginBuffered(length);
    await this.#handles.write(async ({ buffered, direct }) => {
      try {
        const bytes = buffer.subarray(0, length);
        // The unaligned end of a file goes through the page cache.
        const isAligned = length % directAlignmentBytes === 0;
        await (isAligned && !isBuffered && direct ? direct : buffered).write(bytes, position);
      } catch (error) {
        throw this.directory.writeFailed(error);
      }
    });
    this.adopt(block, checksum);
  }

  /** Lends the handle through which whole, verified blocks are written. `adopt` must follow for each. */
  async withWriteHandle<T>(
    lengthBytes: number,
    use: (handle: DiskFile, writes: OwnWrites | undefined, isDirect: boolean) => Promise<T>,
  ): Promise<T> {
    if (this.isGone) throw this.goneError();
    const isDirect =
      !this.#records.beginBuffered(lengthBytes) && this.descriptor.blockSizeBytes % directAlignmentBytes === 0;
    return this.#handles.lend(({ buffered, direct }, writes) =>
      isDirect && direct ? use(direct, writes, true) : use(buffered, writes, false),
    );
  }

  /** Makes a block present whose verified bytes have been written. */
  adopt(block: BlockIndex, checksum: Uint8Array): void {
    // The transfer may have begun before the manifest was known.
    if (!this.accepts(block, checksum)) throw new BlockDiffers(this, block);
    this.#records.adopt(block, checksum);
  }

  /** Makes all blocks of an empty file present, which a write has left in the page cache. */
  adoptUnsynced(written: IndexState): void {
    this.#records.adoptUnsynced(written);
  }

  get isPacked(): boolean {
    return this.#pack.place !== undefined;
  }

  get mayEnterPack(): boolean {
    return this.isSmall && !this.#records.index.exists && !this.isGone;
  }

  get packMarks(): PackMarks {
    const { digestVerified, pinned, stale } = this.#state;
    return { dropped: false, digestVerified, pinned, stale };
  }

  /** Its verified content has been written to a pack (packed-files.ts). False if the file was dropped meanwhile. */
  enterPack(place: PackPlace, checksum: Uint8Array): boolean {
    return this.#records.enterPack(place, checksum);
  }

  /** Its content has been copied to another pack. */
  moveToPack(place: PackPlace): Promise<void> {
    return this.isPacked ? this.#records.moveTo(place) : place.free();
  }

  /** Marks a staged or empty file complete; no block commit would do so. */
  completeWhole(): Promise<void> {
    return this.isFull && !this.isComplete ? this.unlessDisplaced(this.#records.completeWhole()) : Promise.resolve();
  }

  /** Drops a block whose bytes, or whose file's content, cannot be trusted. */
  drop(block: BlockIndex): void {
    this.#records.drop(block);
  }

  /** Takes a digest that became known after the file was cached. The file must then be verified. */
  adoptDigest({ digest }: FileDescriptor): void {
    if (digest !== undefined && this.descriptor.digest === undefined) this.replaceDigest(digest);
  }

  /** Missing blocks now come from this file with the same content. It may lack the digest, or have another kind. */
  readFrom({ digest: _, ...location }: FileDescriptor): void {
    const { digest } = this.descriptor;
    this.descriptor = digest === undefined ? location : { ...location, digest };
    this.setStale(false);
  }

  replaceDigest(digest: ContentDigest): void {
    this.descriptor = { ...this.descriptor, digest };
    if (!this.isPassThrough) this.#records.adoptDigest(digest);
  }

  /** Survives this process when it resolves. */
  setDigestVerified(): Promise<void> {
    return this.#records.setDigestVerified();
  }

  setPinned(pinned: boolean): void {
    this.#records.setPinned(pinned);
  }

  /** Records whether the under store is known to have lost this content. */
  setStale(isStale: boolean): void {
    this.#records.setStale(isStale);
  }

  /** Resolves when all present blocks are recorded, so that a full file is complete. Throws if the directory failed. */
  flush(): Promise<void> {
    return this.#records.flush();
  }

  /** A start or a lease waits for the unsynced blocks, so their sync must not wait for other transfers. */
  expediteSync(): void {
    this.#records.expediteSync();
  }

  /** Closes the handles if they are unused; they reopen on demand. */
  async closeHandles(): Promise<void> {
    if (this.isUsed) return;
    await Promise.all([this.hasOpenHandles && this.#records.index.close(), this.#fileHandles?.close()]);
  }

  /** Makes present blocks durable, at shutdown. */
  close(): Promise<void> {
    return this.#records.close();
  }

  /** Deletes the version, index first: recovery ignores a data file without an index. */
  async remove(): Promise<void> {
    this.#removed = true;
    if (this.#discarded !== undefined) await this.#discarded.truncated;
    return this.#records.remove();
  }

  get #handles(): FileHandles {
    this.#fileHandles ??= new FileHandles(this, this.#blocks, {
      hasNoUnderStore: () => this.#deps.hasNoUnderStore(this),
      onReleased: () => this.#noteIdle(),
    });
    return this.#fileHandles;
  }

  get #reads(): CheckedReads {
    this.#checkedReads ??= new CheckedReads(this, this.#blocks, this.#handles, {
      onCleared: () => this.#deps.onChange(this, { complete: true }),
      onDamaged: (block) => this.#deps.onDamaged(this, block),
    });
    return this.#checkedReads;
  }

  /** Its data file or its location in a pack is being read or written. */
  get isUsed(): boolean {
    return this.#fileHandles?.isUsed === true;
  }

  #noteIdle(): void {
    if (this.isUsed) return;
    this.#discarded?.finish();
    this.#fileHandles?.closeRetired();
    this.#pack.freeLeft()?.catch((error: unknown) => this.directory.fail(error));
    if (this.#openCount > 0) return;
    // A version that was removed while its handles were in use must close them here.
    if (this.#removed) this.closeHandles().catch(() => {});
    else this.#deps.onIdle(this);
  }

  goneError(): HeadpondError {
    if (this.directory.state === "failed") return this.directory.failure();
    return new HeadpondError("unavailable", `${this.descriptor.path} (${this.id}) was dropped from the cache`);
  }
}
