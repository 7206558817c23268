/**
 * The sender's side of base files: finds the earlier version of a block's tensors in the bases that a receiver offers.
 * It fetches missing parts of a base only if they are free here. A base that it cannot read in time has no matches.
 */

import { blockRange } from "../../base/blocks.ts";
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
import type { NoticeReason } from "../../base/transfer-notices.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Priority } from "../../base/urgency.ts";
import { type Deadlines, withDeadline } from "./limits.ts";
import type { EncodingMetrics } from "./metrics.ts";
import type { NoticeLog } from "./notice-log.ts";
import { blocksOf, cacheBlock, type FetchOptions, type PlainSource, readRange } from "./plain-reads.ts";

export type BaseMatcherDependencies = Deadlines &
  PlainSource & {
    readonly notices: NoticeLog;
    readonly metrics: EncodingMetrics;
    readonly describe: (id: FileVersionId) => Promise<FileDescriptor>;
    /** Whether this worker can get the block without charge, from the under store or from its region. */
    readonly isFree: (file: FileDescriptor, block: BlockIndex) => Promise<boolean>;
  };

/** By position in the request. Undefined stands for a base that must not or cannot be used. */
export type Bases<T> = readonly (T | undefined)[];

/** Matches by position in the block. `miss` says why a base was not used. */
type BlockMatches = {
  readonly matches: readonly Match[];
  readonly bases: Bases<FileDescriptor>;
  readonly miss: Miss | undefined;
};

type Miss = Exclude<NoticeReason, "no-bbr" | `relay-${string}`>;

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
  async match(
    file: FileDescriptor,
    block: BlockIndex,
    ids: Bases<FileVersionId>,
    priority: Priority,
  ): Promise<BlockMatches> {
    if (ids.every((id) => id === undefined)) return { matches: [], bases: [], miss: undefined };
    const found = await withDeadline(this.#deps, (signal) => this.#match(file, block, ids, { priority, signal }));
    if (found.miss !== undefined) this.noteMiss(file, found.miss);
    return found;
  }

  noteMiss({ path }: FileDescriptor, reason: Miss): void {
    this.#deps.metrics.missedDelta(1, { reason });
    this.#deps.notices.note(reason, path);
  }

  async #match(
    file: FileDescriptor,
    block: BlockIndex,
    ids: Bases<FileVersionId>,
    options: FetchOptions,
  ): Promise<BlockMatches> {
    let miss: Miss | undefined;
    /** `work` gives undefined if it would have to pay. */
    const attempt = async <T>(id: FileVersionId, work: () => Promise<T | undefined>): Promise<T | undefined> => {
      const result = this.#failed.has(id)
        ? undefined
        : await untilAborted(work(), options.signal).catch((): undefined => {
            this.#failed.set(id, true);
          });
      if (result === undefined) miss = this.#failed.has(id) ? "base-unreadable" : "base-not-free";
      return result;
    };
    const tensors = (await attempt(file.id, () => this.#tensorsOf(file, options))) ?? [];
    if (tensors.length === 0) return { matches: [], bases: [], miss: miss ?? "not-safetensors" };
    const bases = await Promise.all(ids.map(async (id) => id && (await attempt(id, () => this.#open(id)))));
    const earlier = await Promise.all(
      bases.map(async (base) => base && (await attempt(base.id, () => this.#tensorsOf(base, options)))),
    );
    const key = [file.id, ...earlier.map((its, i) => its && ids[i])].join();
    const all =
      this.#matches.get(key) ??
      matchTensors(
        tensors,
        earlier.map((its) => its ?? []),
      );
    this.#matches.set(key, all);
    if (all.length === 0) miss ??= "no-common-tensors";
    const { position, length } = blockRange(block, file.sizeBytes, file.blockSizeBytes);
    const prepared = await Promise.all(
      matchesWithin(all, position, position + length, position).map((match) => {
        const base = bases[match.base] as FileDescriptor;
        return attempt(base.id, () => this.#prepare(base, match, options));
      }),
    );
    return { matches: prepared.filter((match) => match !== undefined), bases, miss };
  }

  /** Undefined if not even the base's first block is cached or free. */
  async #open(id: FileVersionId): Promise<FileDescriptor | undefined> {
    const base = await this.#deps.describe(id);
    return (await this.#isAvailable(base, firstBlock)) ? base : undefined;
  }

  async #isAvailable(base: FileDescriptor, block: BlockIndex): Promise<boolean> {
    return this.#deps.cache.get(base.id)?.has(block) === true || (await this.#deps.isFree(base, block));
  }

  #tensorsOf(file: FileDescriptor, options: FetchOptions): Promise<readonly Tensor[]> {
    const { sizeBytes } = file;
    const head = (length: number): Promise<Uint8Array> =>
      readRange(this.#deps, file, 0, new Uint8Array(Math.min(length, sizeBytes)), options);
    const parse = async (): Promise<readonly Tensor[]> => {
      const end = headerEndOf(await head(headerPrefixBytes), sizeBytes);
      return end === undefined ? [] : tensorsOf(await head(end), sizeBytes);
    };
    const tensors = this.#tensors.get(file.id) ?? parse();
    this.#tensors.set(file.id, tensors);
    tensors.catch(() => this.#tensors.delete(file.id));
    return tensors;
  }

  /** Verifies or fetches the base's blocks. Undefined if one is missing and not free. */
  async #prepare(base: FileDescriptor, match: Match, options: FetchOptions): Promise<Match | undefined> {
    const blocks = blocksOf(base, match.basePosition, match.length);
    for (const block of blocks) if (!(await this.#isAvailable(base, block))) return undefined;
    await Promise.all(blocks.map((block) => cacheBlock(this.#deps, base, block, options)));
    return match;
  }
}
