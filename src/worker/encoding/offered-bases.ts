/**
 * The receiver's side of base files: which ones the load orders name for a file, and which of them to offer to a sender.
 * A base is protected only while a request uses it, so it never keeps a load from getting its space.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { BlockIndex, FileVersionId, JobId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { WorkerOrder } from "../../base/worker-messages.ts";
import type { DiskFile } from "../../io/disk/disk.ts";
import { scanBlocks } from "../../io/hash/scan-blocks.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { type Deadlines, withDeadline } from "./limits.ts";

/** A complete file, which stays open and is not evicted before `close`. */
export type OpenBase = {
  readonly base: CachedFile;
  readonly source: Pick<DiskFile, "read" | "descriptor">;
  readonly close: () => void;
};

type Dependencies = Deadlines & { readonly cache: Pick<BlockCache, "get">; readonly threads: IoThreads };

type LoadOrder = Pick<Extract<WorkerOrder, { kind: "load" }>, "jobId" | "bases">;

/** Base files whose sample check is remembered. */
const checksMax = 4096;
/** Evenly spaced, so they find any damaged range of more than an eighth of a file. */
const sampleBlocksMax = 8;

export class OfferedBases {
  readonly #cache: Pick<BlockCache, "get">;
  readonly #threads: IoThreads;
  readonly #deadlines: Deadlines;
  readonly #byJob = new Map<JobId, Map<FileVersionId, readonly FileVersionId[]>>();
  readonly #suggested = new BoundedMap<FileVersionId, readonly FileVersionId[]>({ entriesMax: checksMax });
  /** Whether each base is usable, until the last load that names it ends. */
  readonly #checks = new BoundedMap<FileVersionId, Promise<boolean>>({ entriesMax: checksMax });

  constructor({ cache, threads, clock, limits }: Dependencies) {
    this.#threads = threads;
    this.#cache = cache;
    this.#deadlines = { clock, limits };
  }

  begin({ jobId, bases = [] }: LoadOrder): void {
    for (const each of bases) this.#byJob.getOrInsertComputed(jobId, () => new Map()).set(each.file, each.bases);
    // This counts as a read, so the load evicts other files first.
    for (const base of bases.flatMap((each) => each.bases).flatMap((id) => this.#cache.get(id) ?? [])) {
      if (!isIntact(base)) continue;
      base.acquire();
      base.release();
    }
  }

  end(jobId: JobId): void {
    if (!this.#byJob.delete(jobId)) return;
    const named = new Set([...this.#byJob.values()].flatMap((files) => [...files.values()].flat()));
    for (const [id] of [...this.#checks]) if (!named.has(id)) this.#checks.delete(id);
  }

  /** A site has offered these bases. It may ask a relay for a file before the relay's own load has named any. */
  suggest(id: FileVersionId, bases: readonly FileVersionId[]): void {
    if (bases.length > 0) this.#suggested.set(id, bases);
  }

  async offer(id: FileVersionId): Promise<OpenBase[]> {
    const named = [...this.#byJob.values()].find((files) => files.has(id))?.get(id) ?? this.#suggested.get(id) ?? [];
    const cached = named.flatMap((each) => this.#cache.get(each) ?? []).filter(isIntact);
    const isUsable = await Promise.all(cached.map((base) => this.#check(base)));
    const bases = cached.filter((base, i) => isUsable[i] === true && isIntact(base));
    return (await Promise.all(bases.map((base) => this.#open(base)))).filter((open) => open !== undefined);
  }

  async #open(base: CachedFile): Promise<OpenBase | undefined> {
    const opened = Promise.withResolvers<OpenBase["source"]>();
    const closed = Promise.withResolvers<void>();
    const close = (): void => {
      closed.resolve();
      base.release();
    };
    base.acquire();
    base
      .withSource((source) => {
        opened.resolve(source);
        return closed.promise;
      })
      .catch(opened.reject);
    try {
      return {
        base,
        source: await withDeadline(this.#deadlines, (signal) => untilAborted(opened.promise, signal)),
        close,
      };
    } catch {
      close();
      this.reject(base);
      return undefined;
    }
  }

  /** The base differs from the sender's, or cannot be read. It is not offered again during this load. */
  reject(base: CachedFile): void {
    this.#checks.set(base.id, Promise.resolve(false));
  }

  /**
   * Reads a few blocks before the first offer. That reveals a widely damaged file, for which every request in flight
   * would be paid twice. A base on a disk that hangs fails the check too.
   */
  #check(base: CachedFile): Promise<boolean> {
    const sample = async (): Promise<boolean> => {
      const count = Math.min(base.blockCount, sampleBlocksMax);
      for (let i = 0; i < count; i++) await this.#verify(base, Math.floor((i * base.blockCount) / count) as BlockIndex);
      return true;
    };
    const check =
      this.#checks.get(base.id) ??
      withDeadline(this.#deadlines, (signal) => untilAborted(sample(), signal)).catch(() => false);
    this.#checks.set(base.id, check);
    return check;
  }

  /** Drops a damaged block, and throws. */
  async #verify(base: CachedFile, block: BlockIndex): Promise<void> {
    const blockBytes = base.descriptor.blockSizeBytes;
    const lengthBytes = base.blockLength(block);
    const hash = async (descriptor: number): Promise<Uint8Array[]> => {
      const range = { descriptor, position: block * blockBytes, lengthBytes, blockBytes };
      return (await this.#threads.run(scanBlocks, range)).map(({ checksum }) => checksum);
    };
    if (this.#threads.count > 0 && (await base.checkBlocks(block, 1, hash)) === "intact") return;
    await base.readBlock(block, Buffer.allocUnsafe(lengthBytes));
  }
}

function isIntact(base: CachedFile): boolean {
  return base.blockCount > 0 && base.isComplete && !base.isSuspect && !base.isGone;
}
