/**
 * Decides which exported trees are offered, that is, reported to the masters, named in `files/` and leased. A tree is
 * offered while the read guard lets all of its files be exposed and its directory matches them. Otherwise it is
 * withdrawn, verified, relinked in place and offered again. A withdrawn tree keeps its directory, and also its names if
 * a program has its files open. Names lead only to durable trees, because programs follow them at boot, before the worker.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { type ExportProblem, exportError, verifyingProblem } from "../../base/models/export-problems.ts";
import type { ShownModel } from "../../base/models/model-status.ts";
import type { Path } from "../../base/path.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { DriveQueue } from "./drive-queue.ts";
import { keyOf, type ModelTrees, type TreeRecord } from "./model-tree.ts";
import {
  type ExportGuard,
  progressOf,
  VerificationPasses,
  type VerificationPassLimits,
} from "./verification-passes.ts";

export type ExportCheckLimits = VerificationPassLimits & {
  /** Interval between rounds that compare directories with the cache, and the files that one round compares. */
  readonly compareMs: number;
  readonly comparedFilesMax: number;
  /** How long a lease request waits for a verification before it is answered with the progress. */
  readonly leaseWaitMs: number;
};

export const exportCheckLimits: ExportCheckLimits = {
  verifiedAtOnce: 4,
  turnMs: 60_000,
  reportAfterMs: 2000,
  retryMs: 5000,
  compareMs: 2000,
  comparedFilesMax: 250,
  leaseWaitMs: 2000,
};

/** Lease requests whose start is remembered while they wait for a verification. */
const waitingLeasesMax = 1000;

/** The exports of one cache directory. All changes to `trees` go through `queue`. */
export type Drive = { readonly directory: CacheDirectory; readonly trees: ModelTrees; readonly queue: DriveQueue };

export type Tree = {
  readonly record: TreeRecord;
  readonly drive: Drive;
  /** The cluster in which the record's version ids are valid. */
  readonly clusterId: string | undefined;
  /** The cached files that it links to. */
  held: ReadonlyMap<FileVersionId, CachedFile>;
  /** Its namespace paths: several mounts may have the same commit. */
  readonly roots: Set<Path>;
  /** Names that point to it while it is offered. */
  readonly names: Set<string>;
  /** `recovered`: from a previous run, and not yet verified. */
  state: "recovered" | "offered" | "withdrawn";
  /** All of its files would survive a power cut. */
  isDurable: boolean;
  /** It is being removed, and must not get a lease. */
  isRemoving: boolean;
  use: ShownModel["inUse"];
  /** When it was first seen to be replaced. */
  replacedMs: number | undefined;
  /** The cache has asked for its space. */
  isUnwanted: boolean;
};

export type ExportCheckDependencies = {
  readonly cache: Pick<BlockCache, "get" | "clusterId" | "limits">;
  readonly guard: ExportGuard;
  readonly clock: Clock;
  readonly limits: ExportCheckLimits;
  /** By `keyOf`. */
  readonly trees: ReadonlyMap<string, Tree>;
  /** Links the tree's directory to the files that are cached now. False if that failed. */
  readonly relink: (tree: Tree) => Promise<boolean>;
  readonly onOffersChanged: (tree: Tree) => void;
  /** The files of a model that has no tree yet have been verified. */
  readonly onVerified: () => void;
  readonly onFailure: (tree: Tree, error: unknown) => void;
};

export class ExportChecks {
  readonly #deps: ExportCheckDependencies;
  readonly #passes: VerificationPasses;
  /** Trees whose check is queued. */
  readonly #queued = new Set<Tree>();
  /** When each waiting lease was first requested, by its key. */
  readonly #requestedMs = new BoundedMap<string, number>({ entriesMax: waitingLeasesMax });
  #turn: Iterator<Tree> | undefined;
  #timer: Timer | undefined;
  #isClosed = false;

  constructor(dependencies: ExportCheckDependencies) {
    this.#deps = dependencies;
    const { trees, onVerified } = dependencies;
    this.#passes = new VerificationPasses({
      ...dependencies,
      onEnded: (key) => {
        const tree = trees.get(key);
        if (tree === undefined) onVerified();
        else this.checkSoon(tree);
      },
    });
    this.#scheduleRound(0);
  }

  problems(): readonly ExportProblem[] {
    return this.#passes.problems();
  }

  /** Whether these files may be exported now. If they are complete but not verified, starts their verification. */
  admit(record: TreeRecord, files: readonly CachedFile[], mayWait = false): boolean {
    if (files.every((file) => this.#deps.guard.mayExpose(file))) return true;
    if (files.every(({ isComplete }) => isComplete)) {
      this.#passes.request(keyOf(record), { root: record.root, files, mayWait });
    }
    return false;
  }

  checkSoon(tree: Tree): void {
    if (this.#isClosed || this.#queued.has(tree)) return;
    this.#queued.add(tree);
    void tree.drive.queue.run(() => {
      this.#queued.delete(tree);
      return this.#check(tree);
    });
  }

  /** Brings the tree's state up to date for a lease. An intact tree does not wait for the changes of other trees. */
  async refresh(tree: Tree): Promise<void> {
    const isIntact = async (): Promise<boolean> => {
      await inspect(tree);
      const files = this.#cachedFiles(tree);
      return files?.every((file) => this.#deps.guard.mayExpose(file)) === true && isLinked(tree, files);
    };
    const { directory, queue } = tree.drive;
    const isCurrent = tree.state === "offered" && (await directory.whileUsable(isIntact().catch(() => false)));
    if (isCurrent !== true || tree.isRemoving) await queue.run(() => this.#check(tree));
  }

  /**
   * Call after `refresh`, for the lease with this key. Returns the error for a tree that is not available yet, or `lost`
   * if only a load can bring it back. With `verifyReads: always`, every lease verifies it again.
   */
  refusal(tree: Tree, leaseKey: string): HeadpondError | "lost" | undefined {
    const { cache, clock, guard } = this.#deps;
    const { record } = tree;
    const isStrict = cache.limits.verifyReads === "always";
    const sinceMs = isStrict ? (this.#requestedMs.get(leaseKey) ?? clock.monotonicMs()) : undefined;
    if (sinceMs !== undefined) this.#requestedMs.set(leaseKey, sinceMs);
    const files = this.#cachedFiles(tree);
    if (files === undefined || files.some((file) => file.isStale && !file.isComplete)) return "lost";
    const isVerified = files.every((file) => guard.mayExpose(file, sinceMs));
    if (isVerified) {
      this.#requestedMs.delete(leaseKey);
      return tree.state === "offered" ? undefined : "lost";
    }
    this.#passes.request(keyOf(record), { root: record.root, files, sinceMs });
    return exportError(verifyingProblem(record.root, progressOf({ files, sinceMs })));
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    await this.#passes.close();
  }

  /** `extraFiles`: how far the last round, with a large tree, went beyond its limit. */
  #scheduleRound(extraFiles: number): void {
    const { clock, limits } = this.#deps;
    if (this.#isClosed) return;
    this.#timer = clock.timer(limits.compareMs * (1 + extraFiles / limits.comparedFilesMax), () => {
      void this.#round().then((extra) => this.#scheduleRound(extra));
    });
  }

  /** Continues where the last round stopped. Never rejects. */
  async #round(): Promise<number> {
    const { trees, limits } = this.#deps;
    let left = limits.comparedFilesMax;
    this.#turn ??= trees.values();
    while (left > 0 && !this.#isClosed) {
      const next = this.#turn.next();
      if (next.done === true) {
        this.#turn = undefined;
        break;
      }
      left -= next.value.record.files.length;
      await next.value.drive.queue.runBriefly(() => this.#check(next.value));
    }
    return Math.max(0, -left);
  }

  /** Never rejects. */
  async #check(tree: Tree): Promise<void> {
    if (this.#isClosed || this.#deps.trees.get(keyOf(tree.record)) !== tree) return;
    try {
      await inspect(tree);
      const files = this.#cachedFiles(tree);
      if (files === undefined || !this.admit(tree.record, files, tree.state === "recovered")) {
        await this.#withdraw(tree);
        return await tree.drive.trees.removeFiles(tree.record, (id) => tree.held.get(id)?.isDiscarded === true);
      }
      if (!(await isLinked(tree, files))) {
        await this.#withdraw(tree);
        if (!(await this.#deps.relink(tree))) return;
      }
      await this.#offer(tree);
    } catch (error) {
      await this.#withdraw(tree).catch(() => {});
      this.#deps.onFailure(tree, error);
    }
  }

  /** Undefined if one is not in the cache. After a restore of the masters, an id may name other content. */
  #cachedFiles({ held, clusterId }: Tree): CachedFile[] | undefined {
    const { cache } = this.#deps;
    const files: CachedFile[] = [];
    for (const [id, linked] of held) {
      const file = cache.get(id);
      if (file === undefined || (file !== linked && clusterId !== cache.clusterId)) return undefined;
      files.push(file);
    }
    return files;
  }

  async #withdraw(tree: Tree): Promise<void> {
    if (tree.state !== "offered") return;
    tree.state = "withdrawn";
    tree.isDurable = false;
    this.#deps.onOffersChanged(tree);
    await hideNames(tree);
  }

  /** Also restores names that another program has removed. */
  async #offer(tree: Tree): Promise<void> {
    const { drive, record, names } = tree;
    const { trees } = drive;
    const isNew = tree.state !== "offered" || !tree.isDurable;
    if (await makeDurable(tree)) {
      // Hub clients see a selection only if the whole commit is not here.
      const whole = this.#deps.trees.get(keyOf({ name: record.name, commit: record.commit }));
      if (whole === tree || (whole === undefined && names.size > 0 && isNew)) await trees.linkSnapshot(record);
      for (const name of names) if (!(await trees.isPointed(name, record))) await trees.point(name, record);
    }
    if (tree.state === "offered") return;
    tree.state = "offered";
    this.#deps.onOffersChanged(tree);
  }
}

export function hasUnsyncedFiles(held: Tree["held"]): boolean {
  return [...held.values()].some((file) => file.hasUnsyncedBlocks);
}

/** Syncs the tree's own copies. False while the cache has not synced its files. Throws disk errors. */
export async function makeDurable(tree: Tree): Promise<boolean> {
  if (tree.isDurable) return true;
  if (hasUnsyncedFiles(tree.held)) return false;
  await tree.drive.trees.sync(tree.record, tree.held);
  tree.isDurable = true;
  return true;
}

/** Takes the tree's names off the disk, unless a program may be using them. Throws disk errors. */
export async function hideNames({ drive: { trees }, record, names, use }: Tree): Promise<void> {
  if (use === "open") return;
  for (const name of names) await trees.removeLink(name);
  await trees.unlinkSnapshot(record);
}

async function inspect({ held }: Tree): Promise<void> {
  await Promise.all(Array.from(held.values(), (file) => file.inspect().catch(() => {})));
}

/** Whether the tree's directory has these very files. */
async function isLinked({ drive, record, held }: Tree, files: readonly CachedFile[]): Promise<boolean> {
  return files.every((file) => held.get(file.id) === file) && drive.trees.isIntact(record, held);
}
