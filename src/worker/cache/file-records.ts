/**
 * Changes the state of a cached file, and records each change in its index or its pack: blocks that arrive or are
 * dropped, completion, the digest's verdict, pins and removal. cached-file.ts documents the operations.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { unlinkIfThere } from "../../io/disk/disk.ts";
import type { BackgroundUses } from "./background-uses.ts";
import { checksumOf, type IndexRecord, type IndexState } from "./block-index.ts";
import type { BlockStates } from "./block-states.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import { DurableMarks } from "./durable-marks.ts";
import type { FileChange, FileDependencies } from "./file-dependencies.ts";
import type { FileHandles } from "./file-handles.ts";
import { IndexFile, type IndexFilePosition } from "./index-file.ts";
import type { PackEntry } from "./pack-entry.ts";
import type { PackMarks } from "./pack-format.ts";
import type { PackPlace } from "./packs.ts";

/** The cached file. */
type Owner = {
  readonly id: FileVersionId;
  readonly descriptor: FileDescriptor;
  readonly directory: CacheDirectory;
  readonly background: BackgroundUses;
  readonly dataPath: string;
  readonly packMarks: PackMarks;
  readonly hasDataFile: boolean;
  readonly hasOpenHandles: boolean;
  readonly hasUnsyncedBlocks: boolean;
  readonly isGone: boolean;
  readonly isPacked: boolean;
  readonly isUsed: boolean;
  readonly wasExported: boolean;
  closeHandles(): Promise<void>;
  readBlock(block: BlockIndex, buffer: Uint8Array): Promise<Uint8Array>;
  discard(error: unknown): void;
  noteLost(error: unknown): void;
  goneError(): HeadpondError;
};

type Parts = {
  readonly state: IndexState;
  readonly indexEnd: IndexFilePosition | undefined;
  readonly blocks: BlockStates;
  readonly pack: PackEntry;
  readonly handles: () => FileHandles;
};

const onlyBlock = 0 as BlockIndex;

export class FileRecords<File extends Owner> {
  readonly index: IndexFile;
  readonly #file: File;
  readonly #deps: FileDependencies<File>;
  readonly #state: IndexState;
  readonly #blocks: BlockStates;
  readonly #pack: PackEntry;
  readonly #handles: Parts["handles"];
  #durableMarks: DurableMarks | undefined;
  #stamping: Promise<void> | undefined;

  constructor(file: File, dependencies: FileDependencies<File>, { state, indexEnd, blocks, pack, handles }: Parts) {
    this.#file = file;
    this.#deps = dependencies;
    this.#state = state;
    this.#blocks = blocks;
    this.#pack = pack;
    this.#handles = handles;
    const { directory } = file;
    this.index = new IndexFile({
      disk: directory.disk,
      path: directory.indexPath(file.id),
      end: indexEnd,
      syncNames: () => directory.syncNames(),
    });
  }

  get unsyncedBytes(): number {
    const { blockSizeBytes, sizeBytes } = this.#file.descriptor;
    return Math.min(sizeBytes, (this.#durableMarks?.deferredCount ?? 0) * blockSizeBytes);
  }

  restoreUnsynced(): void {
    const blocks = Array.from({ length: this.#blocks.present.length }, (_, block) => block as BlockIndex);
    this.#marks.defer(blocks.filter((block) => this.#state.durable.delete(block)));
    if (this.#blocks.present.isFull) this.#blocks.noteComplete();
  }

  adopt(block: BlockIndex, checksum: Uint8Array): void {
    if (this.#file.isGone) throw this.#file.goneError();
    // A file that left its pack and has an index is not packed again.
    this.#pack.wasPacked = false;
    checksumOf(this.#state, block).set(checksum);
    this.#blocks.add(block);
    this.#marks.add(block);
    this.#deps.onChange(this.#file, { added: block });
  }

  adoptUnsynced(written: IndexState): void {
    this.#marks.defer();
    this.#state.digestVerified = written.digestVerified;
    for (let block = 0 as BlockIndex; block < written.durable.length; block++)
      this.adopt(block, checksumOf(written, block));
  }

  enterPack(place: PackPlace, checksum: Uint8Array): boolean {
    if (this.#file.isGone || this.#file.isPacked) {
      place.free().catch((error: unknown) => this.#file.directory.fail(error));
      return !this.#file.isGone;
    }
    this.#pack.moveTo(place);
    checksumOf(this.#state, onlyBlock).set(checksum);
    this.#state.durable.add(onlyBlock);
    this.#blocks.add(onlyBlock);
    this.#noteComplete({ added: onlyBlock });
    return true;
  }

  async completeWhole(): Promise<void> {
    if (this.#blocks.isComplete || !this.#state.durable.isFull || !this.#blocks.present.isFull) return;
    await this.#change(async () => [{ kind: "complete" }]);
    if (this.#file.hasDataFile) await this.#handles().stamp();
    this.#noteComplete({});
  }

  drop(block: BlockIndex): void {
    if (!this.#blocks.drop(block)) return;
    const { wasExported } = this.#file;
    const hasMatched = this.#state.digestVerified && this.#state.descriptor.digest !== undefined;
    this.#blocks.knowsChecksums ||= hasMatched || wasExported;
    this.#state.digestVerified = false;
    this.#deps.onChange(this.#file, { removed: block });
    if (this.#file.isPacked) {
      this.#state.durable.delete(block);
      this.moveTo(undefined).catch((error: unknown) => this.#file.directory.fail(error));
      return;
    }
    // The index keeps the checksum for a repair after a restart, which verifies every block before it trusts it.
    if (wasExported && !this.#deps.hasNoUnderStore(this.#file)) return;
    this.#record(async () => {
      // The block was fetched again, and an earlier queued mark has included it.
      if (this.#blocks.present.has(block) && !this.#marks.isPending(block)) return [];
      if (!this.#state.durable.delete(block)) return [];
      return [{ kind: "dropped", blocks: [block] }];
    });
  }

  adoptDigest(digest: NonNullable<FileDescriptor["digest"]>): void {
    this.#state.descriptor = { ...this.#state.descriptor, digest };
    this.#state.digestVerified = false;
    // This record rewrites the index with its descriptor. A packed file adopts the digest again after a restart.
    this.#record(async () => (this.#state.durable.isFull ? [{ kind: "complete" }] : []));
    this.#deps.onChange(this.#file, {});
  }

  async setDigestVerified(): Promise<void> {
    if (this.#file.hasUnsyncedBlocks && this.#blocks.present.isFull) {
      this.#state.digestVerified = true;
      // The last mark writes this too, unless it is already running.
      this.#record(async () =>
        this.#state.durable.isFull && this.#state.digestVerified ? [{ kind: "digest-verified" }] : [],
      );
      await this.#marks.updateUnsyncedIndex();
    } else {
      await this.#change(async () => {
        if (!this.#state.durable.isFull || !this.#blocks.present.isFull || this.#state.digestVerified) return [];
        this.#state.digestVerified = true;
        return [{ kind: "digest-verified" }];
      });
    }
    if (this.#blocks.isComplete) this.#deps.onChange(this.#file, { complete: true });
  }

  setPinned(pinned: boolean): void {
    if (this.#state.pinned === pinned) return;
    this.#state.pinned = pinned;
    this.#deps.onUse(this.#file);
    // Report the pin once it is durable. A failure has already failed the directory.
    this.#change(async () => [{ kind: "pinned", pinned }]).then(
      () => this.#deps.onChange(this.#file, {}),
      () => {},
    );
  }

  setStale(isStale: boolean): void {
    if (this.#state.stale === isStale) return;
    this.#state.stale = isStale;
    // Not recorded: after a restart the under store is tried again anyway.
    if (!isStale) return;
    // Without a block on disk, the record would create an index without data that is never freed.
    this.#record(async () => (this.index.exists || this.#file.isPacked ? [{ kind: "stale" }] : []));
  }

  async flush(): Promise<void> {
    await this.#marks.record();
    if (!this.#file.hasUnsyncedBlocks) await this.index.settle();
    if (this.#file.isGone) throw this.#file.goneError();
  }

  async close(): Promise<void> {
    // The process may be killed before a slow disk has everything.
    await this.#durableMarks?.updateUnsyncedIndex();
    if (!this.#file.isGone) await this.#marks.mark().catch(() => {});
    this.#durableMarks?.stop();
    await this.index.settle();
    await this.#file.closeHandles();
  }

  async salvage(): Promise<void> {
    this.#durableMarks?.stop();
    if (!this.#file.hasUnsyncedBlocks) return;
    await this.#file.background.paused(() => this.index.settle());
    await this.#marks.syncLast().catch((error: unknown) => this.#file.discard(error));
  }

  async retire(): Promise<void> {
    const { directory, id } = this.#file;
    await this.index.settle();
    // A failed update may have left it behind.
    if (this.#file.hasUnsyncedBlocks) await unlinkIfThere(directory.disk, `${directory.unsyncedIndexPath(id)}.new`);
    await this.#durableMarks?.recordLast();
    await this.#file.closeHandles().catch(() => {});
  }

  async remove(): Promise<void> {
    this.#durableMarks?.stop();
    await this.index.settle();
    await this.#file.closeHandles();
    if (this.#file.directory.state === "failed") return;
    if (this.#file.isPacked) return this.moveTo(undefined);
    await this.#durableMarks?.updateUnsyncedIndex();
    await this.index.remove();
    await unlinkIfThere(this.#file.directory.disk, this.#file.directory.dataPath(this.#file.id));
  }

  async moveTo(place: PackPlace | undefined): Promise<void> {
    this.#pack.moveTo(place);
    if (!this.#file.isUsed) await this.#pack.freeLeft();
  }

  /** Whether these bytes are to be written through the page cache. Repairs are not: the disk is in doubt. */
  beginBuffered(lengthBytes: number): boolean {
    const { pageCache, hasNoUnderStore } = this.#deps;
    if (!this.#file.directory.takesBufferedWrites || this.#blocks.wasComplete || hasNoUnderStore(this.#file))
      return false;
    if (
      !pageCache?.grant(
        this.#file,
        Math.min(this.#file.descriptor.sizeBytes, pageCache.grantedBytes(this.#file) + lengthBytes),
      )
    )
      return false;
    this.#marks.defer();
    return true;
  }

  /** A start may be waiting for this file, so its background sync should not begin yet. */
  noteActivity(): void {
    this.#durableMarks?.noteActivity();
  }

  expediteSync(): void {
    this.#durableMarks?.expedite();
  }

  #noteComplete(change: FileChange): void {
    this.#blocks.noteComplete();
    this.#deps.onChange(this.#file, { ...change, complete: true });
  }

  /** Through the page cache, because a direct write would evict the only good copy. Never rejects. */
  async #rewrite(blocks: readonly BlockIndex[], cause: unknown): Promise<boolean> {
    const file = this.#file;
    const { path, blockSizeBytes } = file.descriptor;
    this.#deps.logger.error("a background write has failed: check the disk", {
      path,
      file: file.dataPath,
      error: cause,
    });
    // The failure may also concern blocks that running fills have written and not yet reported.
    if (!this.#blocks.wasComplete) file.noteLost(cause);
    const buffer = Buffer.allocUnsafeSlow(blockSizeBytes);
    try {
      for (const block of blocks) {
        if (file.isGone || !this.#blocks.present.has(block)) continue;
        const bytes = await file.readBlock(block, buffer);
        await this.#handles().write(({ buffered }) => buffered.write(bytes, block * blockSizeBytes));
      }
      if (!file.isGone) await this.#handles().stamp();
    } catch (error) {
      // Either pages are gone and read as zeros, or the file system takes no writes.
      if (error instanceof HeadpondError) file.discard(error);
      else this.#giveUp(error);
    }
    return !file.isGone;
  }

  #giveUp(error: unknown): void {
    this.#file.discard(error);
    this.#file.directory.writeFailed(error);
  }

  async #complete(): Promise<void> {
    if (this.#blocks.isComplete || this.#file.isGone || !this.#blocks.present.isFull) return;
    // The mount may not have been known when the blocks were written.
    if (this.#file.hasUnsyncedBlocks && this.#deps.hasNoUnderStore(this.#file)) return this.#marks.mark();
    // Once for all callers: each change by the worker can hide one by another program.
    await (this.#stamping ??= this.#handles()
      .stamp()
      .finally(() => (this.#stamping = undefined)));
    if (this.#blocks.isComplete || this.#file.isGone || !this.#blocks.present.isFull) return;
    // Foreign writes during the repair must not count as verified.
    if (this.#blocks.wasComplete) this.#blocks.verified.clear();
    this.#noteComplete({});
  }

  #record(prepare: () => Promise<readonly IndexRecord[]>): void {
    // A failure has already failed the directory.
    this.#change(prepare).catch(() => {});
  }

  async #change(prepare: () => Promise<readonly IndexRecord[]>): Promise<void> {
    try {
      if (!this.#file.isPacked) {
        await this.index.change(this.#state, async () => (this.#file.isGone ? [] : await prepare()));
        await this.#durableMarks?.updateUnsyncedIndex();
        // Otherwise it is closed together with the data file.
        if (!this.#file.hasOpenHandles) await this.index.close();
      } else if (!this.#file.isGone && (await prepare()).length > 0) {
        // It may just have left its pack.
        await this.#pack.place?.mark(this.#file.packMarks);
      }
    } catch (error) {
      if (error instanceof HeadpondError) throw error;
      // After a failed sync the state of the data is unknown: only ENOSPC leaves the directory in service.
      throw this.#file.directory.writeFailed(error);
    }
  }

  get #marks(): DurableMarks {
    this.#durableMarks ??= new DurableMarks({
      clock: this.#deps.clock,
      limits: this.#deps.limits,
      state: this.#state,
      blocks: this.#blocks,
      isGone: () => this.#file.isGone,
      directory: this.#file.directory,
      background: this.#file.background,
      withData: (use) => this.#handles().use(({ buffered }) => use(buffered)),
      changeIndex: (prepare) => this.#change(prepare),
      onAllRecorded: () => this.#complete(),
      onSynced: () => this.#deps.onSynced?.(this.#file),
      rewrite: (blocks, error) => this.#rewrite(blocks, error),
      onUnwritable: (error) => this.#giveUp(error),
    });
    return this.#durableMarks;
  }
}
