/**
 * Frees the cached files whose paths were deleted, sooner than dead-versions.ts frees overwritten ones, and also from a
 * directory that a worker has just stopped exporting. It remembers the path of each cached content, because the
 * namespace no longer knows that of a deleted one.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import { type Path, parentPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { RetainedVersions } from "../models/retained-versions.ts";
import type { SeparatedCopies } from "../sharing/separated-copies.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import { restAfter } from "../state/loop.ts";
import type { Term, Terms } from "../state/term.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import { lifeOf } from "./dead-versions.ts";
import type { PinReconciler } from "./reconciler.ts";

export type DeletionLimits = {
  readonly everyMs: number;
  /** Lets a reader that has just opened a file finish. The order is repeated after the same time. */
  readonly graceMs: number;
  /** How often a cluster asks one that it mounts whether its cached directories still exist. */
  readonly askEveryMs: number;
};

export const deletionLimits: DeletionLimits = {
  everyMs: 1000,
  graceMs: 20_000,
  askEveryMs: 10_000,
};

const pathsMax = 1_000_000;
const pageVersions = 2000;

/** `keptBy`: what still needs the content although no file has it. `dueMs` is monotonic. */
export type Deleted = {
  readonly path: Path | undefined;
  readonly sizeBytes: number;
  readonly keptBy: "commit" | "archive" | undefined;
  dueMs: number;
};

type Dependencies = {
  readonly terms: Terms;
  readonly namespace: Namespace;
  readonly changes: Pick<ChangedPaths, "index" | "since">;
  readonly blockMap: Pick<BlockMap, "onChange" | "slice" | "holders" | "heldBy">;
  readonly held: Pick<RetainedVersions, "has" | "isKnown">;
  readonly separated: Pick<SeparatedCopies, "sources">;
  readonly pins: Pick<PinReconciler, "free">;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
  readonly clock: Clock;
  readonly limits?: Partial<DeletionLimits> | undefined;
};

class TermState {
  /** Cached contents that have not been checked yet. */
  readonly added = new Set<FileVersionId>();
  readonly deleted = new Map<FileVersionId, Deleted>();
  /** The log index up to which all removals are known. */
  checkedIndex = -1;
  restUntilMs = 0;
}

export class DeletedCopies {
  readonly #deps: Dependencies;
  readonly #limits: DeletionLimits;
  readonly #state: () => TermState;
  readonly #paths: BoundedMap<FileVersionId, { readonly path: Path; readonly sizeBytes: number }>;

  constructor(dependencies: Dependencies) {
    const { terms, blockMap } = dependencies;
    this.#deps = dependencies;
    this.#limits = { ...deletionLimits, ...dependencies.limits };
    this.#state = terms.local(() => new TermState());
    this.#paths = new BoundedMap({ entriesMax: pathsMax, isObsolete: (id) => this.#holders(id).length === 0 });
    blockMap.onChange(({ version: { id }, before, after }) => {
      const isNew = after.complete ? !before.complete : before.blocks === 0 && after.blocks > 0;
      if (!isNew || !terms.isLeading || this.#paths.has(id)) return;
      this.#state().added.add(id);
      terms.current.notify();
    });
  }

  get all(): ReadonlyMap<FileVersionId, Deleted> {
    return this.#state().deleted;
  }

  lead(term: Term): void {
    const state = this.#state();
    const isDue = (): boolean =>
      state.added.size + state.deleted.size > 0 ||
      (this.#paths.size > 0 && state.checkedIndex < this.#deps.changes.index);
    term.loop("deleted-copies", { everyMs: this.#limits.everyMs, isDue }, async (signal) => {
      if (this.#deps.clock.monotonicMs() >= state.restUntilMs) await this.refresh(signal);
      this.#freeDue(state);
    });
  }

  /** Makes `all` include every removal so far. */
  async refresh(signal: AbortSignal): Promise<void> {
    const { changes, namespace, clock, slices } = this.#deps;
    const state = this.#state();
    const [{ index }, beganMs] = [changes, clock.monotonicMs()];
    const mayHaveRemoval =
      changes.since(state.checkedIndex)?.some(({ kind, path }) => kind !== "note" && !namespace.find(path)) ?? true;
    for (const id of mayHaveRemoval ? this.#cached() : [...state.added, ...state.deleted.keys()]) {
      await slices.pauseIfDue();
      signal.throwIfAborted();
      this.#check(state, id);
    }
    state.checkedIndex = Math.max(state.checkedIndex, index);
    state.restUntilMs = clock.monotonicMs() + restAfter(clock.monotonicMs() - beganMs, "mostly-io");
  }

  /** The directories of the files that this worker, or any, caches. */
  directories(worker?: WorkerId): Set<Path> {
    const ids = worker === undefined ? this.#cached() : this.#deps.blockMap.heldBy(worker).map(({ id }) => id);
    const directories = new Set<Path>();
    for (const id of ids) {
      const path = (this.#paths.get(id) ?? this.#deps.namespace.current(id))?.path;
      if (path !== undefined) directories.add(parentPath(path) ?? path);
    }
    return directories;
  }

  *#cached(): Generator<FileVersionId> {
    // Those that have left the caches are checked too, to forget them.
    yield* [...this.#state().added, ...this.#state().deleted.keys()];
    let cursor = 0;
    do {
      const { versions, next } = this.#deps.blockMap.slice(cursor, pageVersions);
      for (const { id } of versions) yield id;
      cursor = next;
    } while (cursor !== 0);
  }

  #check({ added, deleted }: TermState, id: FileVersionId): void {
    added.delete(id);
    const found = this.#holders(id).length === 0 ? undefined : this.#ifDeleted(id);
    const dueMs = deleted.get(id)?.dueMs ?? this.#deps.clock.monotonicMs() + this.#limits.graceMs;
    if (found === undefined) deleted.delete(id);
    else deleted.set(id, { ...found, dueMs });
  }

  #ifDeleted(id: FileVersionId): Omit<Deleted, "dueMs"> | undefined {
    const { namespace, held } = this.#deps;
    const version = parseFileVersionId(id);
    const current = namespace.current(id);
    if (current !== undefined) {
      this.#paths.set(id, { path: current.path, sizeBytes: current.sizeBytes });
      return undefined;
    }
    const life = lifeOf(version, namespace);
    const { path, sizeBytes = 0 } = this.#paths.get(id) ?? namespace.places(id, 1)[0] ?? {};
    const isOverwritten = (path === undefined ? namespace.get(version.inodeId) : namespace.find(path)) !== undefined;
    if (life === "uncommitted" || isOverwritten) return undefined;
    if (life === "dead") return { path, sizeBytes, keptBy: undefined };
    if (namespace.archives.copyOf(id) !== undefined) return { path, sizeBytes, keptBy: "archive" };
    // A file system, and the root of a mount, keep a directory whose files are all gone.
    const directory = path && namespace.find(parentPath(path) ?? path);
    const isEmptied = directory?.childCount === 0 && held.isKnown && !held.has(id);
    return { path, sizeBytes, keptBy: isEmptied ? undefined : "commit" };
  }

  #freeDue(state: TermState): void {
    const { pins, separated, clock } = this.#deps;
    const [nowMs, { sources }] = [clock.monotonicMs(), separated];
    const copies = new Map<WorkerId, FileVersionId[]>();
    for (const [id, { dueMs }] of state.deleted) {
      if (dueMs > nowMs || sources.has(id)) continue;
      this.#check(state, id);
      const entry = state.deleted.get(id);
      if (entry === undefined) continue;
      entry.dueMs = nowMs + this.#limits.graceMs;
      if (entry.keptBy === undefined) for (const worker of this.#holders(id)) appendTo(copies, worker, id);
    }
    if (copies.size > 0) pins.free(copies, { isRequested: true });
  }

  #holders(id: FileVersionId): WorkerId[] {
    const { inodeId, contentVersion } = parseFileVersionId(id);
    return this.#deps.blockMap.holders(inodeId, contentVersion);
  }
}
