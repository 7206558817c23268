/**
 * Writes the index of one cached file version. Changes run in order, and each is durable when its promise resolves. The
 * first write goes to a temporary file that is then renamed, so an index is absent or has a complete header. The caller
 * must sync the data before it appends "durable" records.
 */

import { errnoOf } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import { KiB } from "../../base/units.ts";
import { type Disk, type DiskFile, unlinkIfThere } from "../../io/disk/disk.ts";
import { IndexEncoder, type IndexRecord, type IndexState } from "./block-index.ts";

/** Records after which the next change rewrites the file instead of growing it. */
const appendsMax = 1000;

/** Writes up to this size go to the page cache on the calling thread, which is faster than a thread hand-off. */
export const smallBytes = 64 * KiB;

export type IndexFilePosition = { readonly bytes: number; readonly chain: number };

export class IndexFile {
  readonly path: string;
  readonly #disk: Disk;
  readonly #syncNames: () => Promise<void>;
  #file: DiskFile | undefined;
  /** Where the next record goes; undefined: the file does not exist, or must be rewritten. */
  #end: IndexFilePosition | undefined;
  #appends = 0;
  readonly #changes = new Mutex();

  constructor(options: {
    readonly disk: Disk;
    readonly path: string;
    readonly end: IndexFilePosition | undefined;
    /** Makes the directory entry durable. */
    readonly syncNames: () => Promise<void>;
  }) {
    this.#disk = options.disk;
    this.path = options.path;
    this.#syncNames = options.syncNames;
    this.#end = options.end;
  }

  get exists(): boolean {
    return this.#end !== undefined;
  }

  /** The append position; undefined if the index is absent or must be rewritten. */
  get end(): IndexFilePosition | undefined {
    return this.#end;
  }

  /**
   * `prepare` runs when all earlier changes are durable: it may sync data, changes `state`, and returns what to record. Nothing
   * is written when it returns nothing.
   */
  change(state: IndexState, prepare: () => Promise<readonly IndexRecord[]>): Promise<void> {
    return this.#changes.run(async () => {
      const records = await prepare();
      if (records.length === 0) return;
      const compacts = records.some((record) => record.kind === "complete") || this.#appends >= appendsMax;
      if (this.#end === undefined || compacts) return this.#rewrite(state);
      await this.#append(this.#end, records).catch((error: unknown) => {
        // Another program has removed the index.
        if (errnoOf(error) === "ENOENT") return this.#rewrite(state);
        throw error;
      });
    });
  }

  /** Resolves when all changes so far have finished or failed. */
  async settle(): Promise<void> {
    await this.#changes.run(() => {});
  }

  /** Queued like a change; the next change reopens the file. */
  close(): Promise<void> {
    return this.#changes.run(async () => {
      const file = this.#file;
      this.#file = undefined;
      await file?.close();
    });
  }

  async remove(): Promise<void> {
    await this.close();
    this.#end = undefined;
    await unlinkIfThere(this.#disk, this.path);
  }

  /** Uses as few system calls as possible, because small files arrive in large numbers. */
  async #replace(bytes: Uint8Array): Promise<void> {
    const path = `${this.path}.new`;
    const file = await this.#disk.open(path, "open-or-create");
    try {
      await file.write(bytes, 0);
      await file.datasync();
    } catch (error) {
      // A leftover would otherwise trail a shorter index written to the same name.
      await this.#disk.unlink(path).catch(() => {});
      throw error;
    } finally {
      await file.close();
    }
    await this.#disk.rename(path, this.path);
    await this.#syncNames();
  }

  async #append(end: IndexFilePosition, records: readonly IndexRecord[]): Promise<void> {
    this.#file ??= await this.#disk.open(this.path, "write");
    const encoder = new IndexEncoder(end.chain);
    const bytes = Buffer.concat(records.map((record) => encoder.record(record)));
    // Should this fail half-way, the next change must not append behind a torn record.
    this.#end = undefined;
    await this.#file.write(bytes, end.bytes);
    await this.#file.datasync();
    this.#end = { bytes: end.bytes + bytes.length, chain: encoder.chain };
    this.#appends++;
  }

  async #rewrite(state: IndexState): Promise<void> {
    const old = this.#file;
    this.#file = undefined;
    await old?.close();
    const encoder = new IndexEncoder();
    const bytes = encoder.whole(state);
    await this.#replace(bytes);
    this.#end = { bytes: bytes.length, chain: encoder.chain };
    this.#appends = 0;
  }
}
