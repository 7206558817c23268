/**
 * Detects when a version is published. Trainers upload file by file and do not signal the end. A version therefore
 * counts as published when all files implied by shard names and indexes exist (uploads.ts) and a second listing,
 * shortly after the last change, finds the same files. A version that appears complete is loaded meanwhile. To signal
 * the end explicitly, write the policy's `marker` file last.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { formatDuration, MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Leadership } from "../leader/leadership.ts";
import { commitFilesMax, type Revisions } from "../models/revisions.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Notices } from "../state/notices.ts";
import type { UnderStores } from "../state/under-stores.ts";
import type { Model } from "./model-lines.ts";
import type { Rule } from "./policy-store.ts";
import type { RevisionTrees } from "./revision-trees.ts";
import { halfReplaced, indexesAmong, missingFromIndex, missingShard } from "./uploads.ts";
import type { VersionStore } from "./version-store.ts";

export type PublishingLimits = {
  /** Delay between the last change and the confirming listing. */
  readonly quietMs: number;
  /** A version that appears partly replaced is accepted after this long without a change. */
  readonly halfReplacedMs: number;
  /** Delay before retrying a failed under store. */
  readonly retryMs: number;
  readonly checksAtOnce: number;
};

export const publishingLimits: PublishingLimits = {
  quietMs: 1000,
  halfReplacedMs: 600_000,
  retryMs: 5000,
  checksAtOnce: 8,
};

const indexBytesMax = 64 * MiB;
const seenMax = 100_000;

type Seen = {
  readonly commit: string;
  /** Monotonic time when this commit was first seen. */
  readonly sinceMs: number;
  /** Monotonic time of the earliest next check. */
  nextMs: number;
  isChecking: boolean;
  /** Describes a file that an index names but that does not exist. */
  missing: string | undefined;
};

export type PublishingDependencies = {
  readonly files: Pick<TreeFiles, "collect">;
  readonly stores: Pick<UnderStores, "of">;
  readonly leadership: Pick<Leadership, "mountById">;
  readonly revisions: Pick<Revisions, "find">;
  readonly trees: RevisionTrees;
  readonly versions: VersionStore;
  readonly notices: Notices;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<PublishingLimits>;
};

export class Publishing {
  readonly #deps: PublishingDependencies;
  readonly #limits: PublishingLimits;
  readonly #seen = new Map<Path, Seen>();
  /** Versions due for a check, oldest first. */
  readonly #due = new Map<Path, { readonly model: Model; readonly series: Path; readonly seen: Seen }>();
  #checking = 0;
  /** Since this master started. */
  publishedCount = 0;

  constructor(dependencies: PublishingDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...publishingLimits, ...dependencies.limits };
  }

  /** Resets the state, because another leader may have seen more. */
  forget(): void {
    this.#seen.clear();
    this.#due.clear();
  }

  /** The reason why the version is incomplete; undefined if it appears complete. */
  waits({ path, commit, files }: Model, series: Path, rule: Rule | undefined): string | undefined {
    const names = files.map((file) => relativePath(file.path, path));
    const marker = rule?.policy.marker;
    if (marker !== undefined && !names.includes(marker)) return `${marker} is not there yet`;
    const seen = this.#see(path, commit);
    const missing = missingShard(names) ?? seen.missing;
    if (missing !== undefined) return missing;
    const before =
      path === series ? this.#deps.versions.of(series).findLast((version) => version.path === path) : undefined;
    if (before === undefined) return undefined;
    const quietMs = this.#deps.clock.monotonicMs() - seen.sinceMs;
    if (quietMs >= this.#limits.halfReplacedMs) return undefined;
    const half = halfReplaced(namedFiles(files, path), this.#filesOf(path, before.commit));
    return half === undefined
      ? undefined
      : `${half}: it will be accepted as is after ${formatDuration(this.#limits.halfReplacedMs)}`;
  }

  /** Checks the version against its under store in the background, then publishes it. Returns true while pending. */
  confirm(model: Model, series: Path, signal: AbortSignal): boolean {
    const seen = this.#see(model.path, model.commit);
    const dueMs = Math.max(seen.sinceMs + this.#limits.quietMs, seen.nextMs);
    if (seen.isChecking || this.#deps.clock.monotonicMs() < dueMs) return true;
    this.#due.set(model.path, { model, series, seen });
    if (this.#checking < this.#limits.checksAtOnce) void this.#checkAll(signal);
    return true;
  }

  /** Works through the queue serially, because a mount may have thousands of models. Never rejects. */
  async #checkAll(signal: AbortSignal): Promise<void> {
    const { clock, logger } = this.#deps;
    this.#checking++;
    for (const [path, { model, series, seen }] of this.#due) {
      this.#due.delete(path);
      if (signal.aborted) break;
      seen.isChecking = true;
      try {
        await this.#check(model, series, seen, signal);
      } catch (thrown) {
        const error = toHeadpondError(thrown);
        seen.nextMs = clock.monotonicMs() + this.#limits.retryMs;
        if (!signal.aborted) logger.warn("could not check whether a version is published", { path, error });
      }
      seen.isChecking = false;
    }
    this.#checking--;
  }

  async #check(model: Model, series: Path, seen: Seen, signal: AbortSignal): Promise<void> {
    const { files, revisions, versions, notices } = this.#deps;
    const { path, commit } = model;
    // List the store again: a file that has grown since has a new id.
    const now = await files.collect(path, commitFilesMax, signal);
    const ids = new Set(now.map(({ id }) => id));
    if (now.length !== model.files.length || model.files.some(({ id }) => !ids.has(id))) return;
    seen.missing = await this.#missingFromIndexes(now, path, signal);
    seen.nextMs = this.#deps.clock.monotonicMs() + this.#limits.retryMs;
    if (seen.missing !== undefined) return;
    // This also stores the commit's file list.
    const found = await revisions.find(path, "main", signal);
    if (found.commit !== commit) return;
    notices.tell({ kind: "published", path, commit });
    await notices.kept;
    await versions.published(series, path, commit);
    this.publishedCount++;
  }

  async #missingFromIndexes(
    files: readonly FileDescriptor[],
    root: Path,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    const byName = new Map(files.map((file) => [relativePath(file.path, root), file]));
    const names = new Set(byName.keys());
    for (const index of indexesAmong([...names])) {
      const file = byName.get(index);
      if (file === undefined || file.sizeBytes > indexBytesMax) continue;
      const missing = missingFromIndex(index, await this.#text(file, signal), names);
      if (missing !== undefined) return missing;
    }
    return undefined;
  }

  async #text(file: FileDescriptor, signal: AbortSignal): Promise<string> {
    const mount = this.#deps.leadership.mountById(file.mountId);
    if (mount === undefined) throw new HeadpondError("no-mount", `${file.path} is no longer under a mount`);
    const store = await this.#deps.stores.of(mount);
    const chunks: Uint8Array[] = [];
    const { key, etag, sizeBytes } = file;
    const onChunk = (chunk: Uint8Array): void => void chunks.push(Uint8Array.from(chunk));
    if (sizeBytes > 0) await store.read(key, { position: 0, length: sizeBytes, etag, signal, onChunk });
    return Buffer.concat(chunks).toString("utf8");
  }

  #filesOf(path: Path, commit: string): readonly { readonly path: string; readonly id: FileVersionId }[] {
    try {
      return namedFiles(this.#deps.trees.filesOf(path, commit), path);
    } catch {
      // The commit is no longer stored, so there is nothing to compare.
      return [];
    }
  }

  #see(path: Path, commit: string): Seen {
    const known = this.#seen.get(path);
    if (known?.commit === commit) return known;
    const nowMs = this.#deps.clock.monotonicMs();
    const seen = { commit, sinceMs: nowMs, nextMs: 0, isChecking: false, missing: undefined };
    if (this.#seen.size >= seenMax) this.#seen.clear();
    this.#seen.set(path, seen);
    return seen;
  }
}

function namedFiles(
  files: readonly FileDescriptor[],
  root: Path,
): readonly { readonly path: string; readonly id: FileVersionId }[] {
  return files.map((file) => ({ path: relativePath(file.path, root), id: file.id }));
}
