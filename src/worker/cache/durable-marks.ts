/**
 * Makes the written blocks of a cached file durable in batches. A mark syncs the data once, and then writes one index
 * record for all blocks that were written before the sync.
 *
 * The marks of a file with buffered writes are deferred to background-sync.ts, and no write waits for them. Until then,
 * unsynced-index.ts records its blocks. If such a sync fails, the page cache has the only good copy, and engines may have
 * it mapped: its pages are written again at once, and the sync is repeated.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { KiB, MiB } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { DiskFile } from "../../io/disk/disk.ts";
import type { BackgroundUses } from "./background-uses.ts";
import { checksumOf, type IndexRecord, type IndexState } from "./block-index.ts";
import type { BlockStates } from "./block-states.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import { UnsyncedIndex } from "./unsynced-index.ts";

export type DurableMarksLimits = {
  /** Number of written blocks that are recorded together. */
  readonly markBlocks: number;
  /** Longest time that a written block waits to be recorded. */
  readonly markDelayMs: number;
};

type DurableMarksDependencies = {
  readonly clock: Clock;
  readonly limits: DurableMarksLimits;
  readonly directory: CacheDirectory;
  readonly state: IndexState;
  readonly blocks: BlockStates;
  readonly background: BackgroundUses;
  readonly isGone: () => boolean;
  readonly withData: (use: (data: DiskFile) => Promise<void>) => Promise<void>;
  /** Runs `prepare` after earlier changes of the index, and appends its records. */
  readonly changeIndex: (prepare: () => Promise<readonly IndexRecord[]>) => Promise<void>;
  /** All blocks of the file are present, and would survive the end of this process. */
  readonly onAllRecorded: () => Promise<void>;
  /** Deferred blocks have all become durable. */
  readonly onSynced: () => void;
  /** After a failed sync: makes the pages of these blocks dirty again. False if the file has been given up instead. */
  readonly rewrite: (blocks: readonly BlockIndex[], error: unknown) => Promise<boolean>;
  /** Syncs keep failing, so the file must be given up. */
  readonly onUnwritable: (error: unknown) => void;
};

/** A failed mark is tried again after this many times `markDelayMs`. */
const retryDelayFactor = 10;
/** A background sync writes in steps of about this duration, so that other syncs never queue behind a whole file. */
const syncStep = { ms: 50, bytesMin: 256 * KiB, bytesMax: 32 * MiB };
/** Blocks that may arrive during those steps, and still be left to the final `fdatasync`. */
const lateBlocksMax = 2;

/** Pages count as lost when the drive has refused them this often in a row. A sync that only waits is no refusal. */
export const refusedSyncsMax = 20;

export class DurableMarks {
  readonly #deps: DurableMarksDependencies;
  #unmarked: BlockIndex[] = [];
  /** Blocks of running marks. */
  #markingCount = 0;
  #unrecordedCount = 0;
  #timer: Timer | undefined;
  #isDeferred = false;
  /** Since the last successful sync. */
  #failures = 0;
  /** The error of a sync whose pages have not been written again. No sync proves anything until then. */
  #unwritten: { readonly error: unknown } | undefined;
  #unsyncedIndex: UnsyncedIndex | undefined;

  constructor(dependencies: DurableMarksDependencies) {
    this.#deps = dependencies;
  }

  /** Blocks whose deferred mark has not ended. */
  get deferredCount(): number {
    return this.#isDeferred ? this.#unmarked.length + this.#markingCount : 0;
  }

  /** Call before a buffered write, or with the unsynced blocks of a previous process. */
  defer(recovered: readonly BlockIndex[] = []): void {
    const { directory, state } = this.#deps;
    this.#isDeferred = true;
    this.#unsyncedIndex ??= new UnsyncedIndex(directory.disk, directory.unsyncedIndexPath(state.descriptor.id));
    for (const block of recovered) this.#unmarked.push(block);
    this.noteActivity();
  }

  /** A start may be waiting for this file, so its background sync should not begin yet. */
  noteActivity(): void {
    if (this.deferredCount > 0) this.#deps.directory.backgroundSync.add(this);
  }

  /** A refused sync keeps its pause, or waiting starts could use up `refusedSyncsMax` within a short fault. */
  expedite(): void {
    if (this.deferredCount > 0 && this.#failures === 0) this.#deps.directory.backgroundSync.expedite(this);
  }

  /** The block has been written and is present. */
  add(block: BlockIndex): void {
    const { blocks, clock, limits } = this.#deps;
    this.#unmarked.push(block);
    this.noteActivity();
    if (blocks.present.isFull || ++this.#unrecordedCount >= limits.markBlocks) this.#recordSoon();
    else this.#timer ??= clock.timer(limits.markDelayMs, () => this.#recordSoon());
  }

  isPending(block: BlockIndex): boolean {
    return this.#unmarked.includes(block);
  }

  /** Stops the timer. Pending blocks stay so until the next mark. */
  stop(): void {
    this.#timer?.clear();
    this.#timer = undefined;
    this.#unrecordedCount = 0;
  }

  /** Resolves when the present blocks would survive the end of this process. */
  async record(): Promise<void> {
    const { blocks, onAllRecorded } = this.#deps;
    if (!this.#isDeferred) return this.mark();
    this.stop();
    const { isFull } = blocks.present;
    if (!(await this.updateUnsyncedIndex())) return this.mark();
    if (isFull) await onAllRecorded();
  }

  /** Call after the file's state has changed. False if the disk has refused it. */
  async updateUnsyncedIndex(): Promise<boolean> {
    const { state, blocks, directory, isGone } = this.#deps;
    // Without it, a recovery would punch the unsynced blocks out of a file that an engine reads.
    if (directory.state === "failed") return false;
    const index = this.#unsyncedIndex;
    // The version may be cached again under the same name.
    if (isGone()) this.#unsyncedIndex = undefined;
    try {
      await index?.update(() =>
        this.deferredCount === 0 || isGone() ? undefined : { ...state, durable: blocks.present },
      );
      return true;
    } catch {
      return false;
    }
  }

  /** Resolves when the present blocks are durable. */
  async mark(): Promise<void> {
    const { clock, limits, state, isGone, changeIndex, onAllRecorded } = this.#deps;
    if (!this.#isDeferred) this.stop();
    let batch: BlockIndex[] = [];
    try {
      await changeIndex(() => {
        batch = this.#unmarked.splice(0);
        this.#markingCount += batch.length;
        return this.#syncBatch(batch);
      });
    } catch (error) {
      // A full disk may have space later, so the blocks stay queued.
      this.#unmarked = [...batch, ...this.#unmarked];
      if (!isGone()) this.#timer ??= clock.timer(limits.markDelayMs * retryDelayFactor, () => this.#recordSoon());
      throw error;
    } finally {
      this.#markingCount -= batch.length;
    }
    await this.updateUnsyncedIndex();
    if (state.durable.isFull) await onAllRecorded();
    if (this.#isDeferred && this.deferredCount === 0 && !isGone()) this.#deps.onSynced();
  }

  /** The deferred mark. Never rejects. */
  async sync(): Promise<void> {
    const { background, isGone } = this.#deps;
    const written = new Set<BlockIndex>();
    try {
      let batch = [...this.#unmarked];
      do {
        for (const block of batch) written.add(block);
        await this.#writeOut(batch);
        batch = this.#unmarked.filter((block) => !written.has(block));
      } while (batch.length > lateBlocksMax);
    } catch (error) {
      if (!(error instanceof HeadpondError)) this.#unwritten = { error };
    }
    if (isGone() || this.deferredCount === 0) return;
    await background.run(() => this.mark()).catch(() => {});
    if (!isGone()) this.noteActivity();
  }

  /** For a failed directory, after its running syncs. Throws unless the drive has taken all deferred blocks. */
  async syncLast(): Promise<void> {
    if (this.#failures === 0 && this.#unwritten === undefined) await this.#deps.withData((data) => data.datasync());
    // The kernel reports a failed write to only one sync.
    if (this.#failures > 0 || this.#unwritten !== undefined) throw new Error("the drive has refused its pages");
  }

  /** Leaves the blocks of `syncLast` to the directory's next recovery. Throws disk errors. */
  async recordLast(): Promise<void> {
    const { state, blocks } = this.#deps;
    if (this.deferredCount > 0) await this.#unsyncedIndex?.update(() => ({ ...state, durable: blocks.present }));
    this.#unsyncedIndex = undefined;
  }

  async #writeOut(batch: readonly BlockIndex[]): Promise<void> {
    const { clock, state, background, isGone, withData } = this.#deps;
    const { blockSizeBytes } = state.descriptor;
    let at = 0;
    let stepBytes = syncStep.bytesMin;
    for (const block of batch.toSorted((a, b) => a - b)) {
      at = Math.max(at, block * blockSizeBytes);
      while (at < (block + 1) * blockSizeBytes && !isGone() && this.deferredCount > 0) {
        const beganMs = clock.monotonicMs();
        await background.run(async () => isGone() || withData(async (data) => data.writeOut?.(at, stepBytes)));
        at += stepBytes;
        const factor = clock.monotonicMs() - beganMs < syncStep.ms ? 2 : 1 / 2;
        stepBytes = Math.max(syncStep.bytesMin, Math.min(syncStep.bytesMax, stepBytes * factor));
      }
    }
  }

  #recordSoon(): void {
    this.record().catch(() => {});
  }

  async #syncBatch(batch: readonly BlockIndex[]): Promise<readonly IndexRecord[]> {
    const { state, blocks: states, withData } = this.#deps;
    if (batch.length === 0) return [];
    try {
      if (this.#unwritten === undefined) await withData((data) => data.datasync());
    } catch (error) {
      if (!this.#isDeferred || error instanceof HeadpondError) throw error;
      this.#unwritten = { error };
    }
    if (this.#unwritten !== undefined) {
      await this.#writeAgain(batch, this.#unwritten.error);
      return [];
    }
    this.#failures = 0;
    const blocks = batch.filter((block) => states.present.has(block));
    for (const block of blocks) state.durable.add(block);
    const checksums = new Uint8Array(blocks.length * 8);
    blocks.forEach((block, i) => checksums.set(checksumOf(state, block), i * 8));
    const records: IndexRecord[] = [{ kind: "blocks", blocks, checksums }];
    if (state.durable.isFull) records.push({ kind: "complete" });
    return records;
  }

  /** The kernel reports a failed write once, and then treats its pages as clean: another sync would prove nothing. */
  async #writeAgain(batch: readonly BlockIndex[], error: unknown): Promise<void> {
    const { directory, rewrite, onUnwritable } = this.#deps;
    directory.backgroundSync.noteFailure();
    this.#unwritten = undefined;
    this.#unmarked = [...batch, ...this.#unmarked];
    if (++this.#failures >= refusedSyncsMax) onUnwritable(error);
    else if (await rewrite([...this.#unmarked], error)) this.noteActivity();
  }
}
