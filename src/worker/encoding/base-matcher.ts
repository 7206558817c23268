/**
 * The sender's side of base files: finds the earlier version of a block's tensors in the bases that a receiver offers.
 * It fetches missing parts of a base only if they are free here. A base that it cannot read in time has no matches.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { Match } from "../../base/codec/frames.ts";
import {
  headerEndOf,
  headerPrefixBytes,
  matchesWithin,
  matchTensors,
  type Tensor,
  tensorsOf,
} from "../../base/codec/tensor-matches.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fill } from "../fill/fill.ts";
import type { Priority } from "../slots.ts";
import { type Deadlines, withDeadline } from "./limits.ts";

type FetchOptions = { readonly priority: Priority; readonly signal?: AbortSignal };

/** The fetcher's methods that give verified bytes. */
export type BlockReads = {
  isReady(file: CachedFile, block: BlockIndex): boolean;
  start(file: CachedFile, block: BlockIndex, options: FetchOptions): Fill;
  readPiece(
    file: CachedFile,
    block: BlockIndex,
    offset: number,
    into: Uint8Array,
    options: FetchOptions,
  ): Promise<void>;
};

export type BaseMatcherDependencies = Deadlines & {
  readonly cache: Pick<BlockCache, "get" | "reads">;
  readonly fetcher: BlockReads;
  readonly describe: (id: FileVersionId) => Promise<FileDescriptor>;
  /** Whether this worker can get the block without charge, from the under store or from its region. */
  readonly isFree: (file: FileDescriptor, block: BlockIndex) => Promise<boolean>;
};

/** By position in the request. Undefined stands for a base that must not or cannot be used. */
export type Bases<T> = readonly (T | undefined)[];

/** Matches by position in the file. Their bases are cached, and are not evicted before `release`. */
export type BlockMatches = {
  readonly matches: readonly Match[];
  readonly bases: Bases<CachedFile>;
  readonly release: () => void;
};

/** Files whose tensors, and whose matches, are remembered. */
const filesMax = 64;
const firstBlock = 0 as BlockIndex;

export class BaseMatcher {
  readonly #deps: BaseMatcherDependencies;
  readonly #tensors: BoundedMap<FileVersionId, Promise<readonly Tensor[]>>;
  readonly #matches: BoundedMap<string, readonly Match[]>;
  /** Files that could not be read, so that not every block waits for them. */
  readonly #failed: BoundedMap<FileVersionId, true>;

  constructor(dependencies: BaseMatcherDependencies) {
    const { clock, limits } = dependencies;
    const options = { entriesMax: filesMax, expiry: { afterMs: limits.rememberMs, nowMs: () => clock.monotonicMs() } };
    this.#deps = dependencies;
    this.#tensors = new BoundedMap(options);
    this.#matches = new BoundedMap(options);
    this.#failed = new BoundedMap(options);
  }

  /** Never rejects, and resolves within `baseWaitMs`. */
  match(file: CachedFile, block: BlockIndex, ids: Bases<FileVersionId>, priority: Priority): Promise<BlockMatches> {
    return withDeadline(this.#deps, async (signal) => {
      const options = { priority, signal };
      const attempt = <T>(id: FileVersionId, work: () => Promise<T>): Promise<T | undefined> => {
        if (this.#failed.has(id)) return Promise.resolve(undefined);
        return untilAborted(work(), signal).catch(() => {
          this.#failed.set(id, true);
          return undefined;
        });
      };
      const hasBases = !file.isPassThrough && ids.some((id) => id !== undefined);
      const tensors = (hasBases && (await attempt(file.id, () => this.#tensorsOf(file, options)))) || [];
      if (tensors.length === 0) return { matches: [], bases: [], release: () => {} };
      const opened = await Promise.all(ids.map(async (id) => id && (await attempt(id, () => this.#open(id)))));
      for (const base of opened) base?.acquire();
      const release = (): void => opened.forEach((base) => base?.release());
      const earlier = await Promise.all(
        opened.map(async (base) => base && (await attempt(base.id, () => this.#tensorsOf(base, options)))),
      );
      const key = [file.id, ...earlier.map((its, i) => its && ids[i])].join();
      const all =
        this.#matches.get(key) ??
        matchTensors(
          tensors,
          earlier.map((its) => its ?? []),
        );
      this.#matches.set(key, all);
      const start = block * file.descriptor.blockSizeBytes;
      const wanted = matchesWithin(all, start, start + file.blockLength(block));
      const isReady = await Promise.all(
        wanted.map((match) => {
          const base = opened[match.base] as CachedFile;
          return attempt(base.id, () => this.#prepare(base, match, priority));
        }),
      );
      return { matches: wanted.filter((_, i) => isReady[i] === true), bases: opened, release };
    });
  }

  /** Undefined if not even the base's first block is cached or free. */
  async #open(id: FileVersionId): Promise<CachedFile | undefined> {
    const { cache, describe, isFree } = this.#deps;
    if (cache.get(id)?.has(firstBlock) === true) return cache.get(id);
    const descriptor = await describe(id);
    if (!(await isFree(descriptor, firstBlock))) return undefined;
    return (await cache.reads.reserveAhead(descriptor)) ? cache.get(id) : undefined;
  }

  #tensorsOf(file: CachedFile, options: FetchOptions): Promise<readonly Tensor[]> {
    const { sizeBytes } = file.descriptor;
    const head = (length: number): Promise<Uint8Array> =>
      readRange(this.#deps.fetcher, file, 0, new Uint8Array(Math.min(length, sizeBytes)), options);
    const parse = async (): Promise<readonly Tensor[]> => {
      const end = headerEndOf(await head(headerPrefixBytes), sizeBytes);
      return end === undefined ? [] : tensorsOf(await head(end), sizeBytes);
    };
    const tensors = this.#tensors.get(file.id) ?? parse();
    this.#tensors.set(file.id, tensors);
    tensors.catch(() => this.#tensors.delete(file.id));
    return tensors;
  }

  /** Verifies or fetches the base's blocks. False if one is missing and not free. */
  async #prepare(base: CachedFile, { basePosition, length }: Match, priority: Priority): Promise<boolean> {
    const { fetcher, isFree } = this.#deps;
    const blocks = blocksOf(base, basePosition, length).filter((block) => !fetcher.isReady(base, block));
    for (const block of blocks) if (!base.has(block) && !(await isFree(base.descriptor, block))) return false;
    await Promise.all(blocks.map((block) => fetcher.start(base, block, { priority }).verified));
    return true;
  }
}

/** Fills `target` with the verified bytes at `position`, and returns it. */
export async function readRange(
  fetcher: BlockReads,
  file: CachedFile,
  position: number,
  target: Uint8Array,
  options: FetchOptions,
): Promise<Uint8Array> {
  const { blockSizeBytes } = file.descriptor;
  for (const block of blocksOf(file, position, target.length)) {
    const start = block * blockSizeBytes - position;
    const part = target.subarray(Math.max(0, start), start + blockSizeBytes);
    await fetcher.readPiece(file, block, Math.max(0, -start), part, options);
  }
  return target;
}

function blocksOf({ descriptor }: CachedFile, position: number, length: number): BlockIndex[] {
  const first = Math.floor(position / descriptor.blockSizeBytes);
  const end = Math.ceil((position + length) / descriptor.blockSizeBytes);
  return Array.from({ length: end - first }, (_, i) => (first + i) as BlockIndex);
}
