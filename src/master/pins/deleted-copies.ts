/**
 * Frees the cached files that were deleted or overwritten, each after its own delay. Deleted ones go sooner, and also from
 * a directory that a worker has just stopped exporting. Only a leader that has committed an entry in its term does so: it
 * has every acknowledged change, so an unknown version is really dead. It remembers the path of each cached content,
 * because the namespace no longer knows that of a deleted one.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import { type Path, parentPath } from "../../base/path.ts";
import { PathIndex } from "../../base/path-index.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { RetainedVersions } from "../models/retained-versions.ts";
import type { SeparatedCopies } from "../sharing/separated-copies.ts";
import type { ChangedPaths, PathChange } from "../state/changed-paths.ts";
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
  /** The same for an overwritten content. */
  readonly overwrittenGraceMs: number;
  /** How often a cluster asks one that it mounts whether its cached directories still exist. */
  readonly askEveryMs: number;
};

export const deletionLimits: DeletionLimits = {
  everyMs: 1000,
  graceMs: 20_000,
  overwrittenGraceMs: 60_000,
  askEveryMs: 10_000,
};

const pathsMax = 1_000_000;
const pageVersions = 500;
/** Beyond this, overwritten contents are left to a later round of the scan. */
const waitingMax = 100_000;

/** `keptBy`: what still needs the content although no file has it. `dueMs` is monotonic. */
type Unwanted = {
  readonly isOverwritten: boolean;
  readonly path: Path | undefined;
  readonly sizeBytes: number;
  readonly keptBy: "commit" | "archive" | undefined;
  dueMs: number;
};

type Dependencies = {
  readonly terms: Terms;
  readonly namespace: Namespace;
  readonly changes: Pick<ChangedPaths, "index" | "since">;
  readonly blockMap: Pick<BlockMap, "onChange" | "versionCount" | "slice" | "versions" | "holders" | "heldBy">;
  readonly held: Pick<RetainedVersions, "has" | "isKnown">;
  readonly separated: Pick<SeparatedCopies, "sources">;
  readonly pins: Pick<PinReconciler, "check" | "free">;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
  readonly clock: Clock;
  readonly limits?: Partial<DeletionLimits> | undefined;
};

class TermState {
  /** Cached contents that have not been checked yet. */
  readonly added = new Set<FileVersionId>();
  readonly unwanted = new Map<FileVersionId, Unwanted>();
  /** In the block map. */
  cursor = 0;
  /** The log index up to which all removals are known. */
  checkedIndex = -1;
  restUntilMs = 0;
  sweepMs = 0;
}

export class DeletedCopies {
  readonly #deps: Dependencies;
  readonly #limits: DeletionLimits;
  readonly #state: () => TermState;
  readonly #paths: BoundedMap<FileVersionId, { readonly path: Path; readonly sizeBytes: number }>;
  /** The keys of `#paths`, at their directories. */
  readonly #byDirectory = new PathIndex<FileVersionId>();

  constructor(dependencies: Dependencies) {
    const { terms, blockMap } = dependencies;
    this.#deps = dependencies;
    this.#limits = { ...deletionLimits, ...dependencies.limits };
    this.#state = terms.local(() => new TermState());
    this.#paths = new BoundedMap({
      entriesMax: pathsMax,
      isObsolete: (id) => this.#holders(id).length === 0,
      onEvict: ({ path }, id) => this.#byDirectory.delete(directoryOf(path), id),
    });
    blockMap.onChange(({ version: { id }, before, after }) => {
      const isNew = after.complete ? !before.complete : before.blocks === 0 && after.blocks > 0;
      if (!isNew || !terms.isLeading || this.#paths.has(id)) return;
      this.#state().added.add(id);
      terms.current.notify();
    });
  }

  /** The deleted ones. */
  get all(): ReadonlyMap<FileVersionId, Unwanted> {
    return new Map([...this.#state().unwanted].filter(([, { isOverwritten }]) => !isOverwritten));
  }

  lead(term: Term): void {
    const { blockMap, clock } = this.#deps;
    const state = this.#state();
    const isDue = (): boolean => blockMap.versionCount + state.added.size + state.unwanted.size > 0;
    term.loop("deleted-copies", { everyMs: this.#limits.everyMs, isDue }, async (signal) => {
      if (clock.monotonicMs() >= state.restUntilMs) await this.refresh(signal);
      this.#freeDue(state);
    });
  }

  /** Makes `all` include every removal so far. */
  async refresh(signal: AbortSignal): Promise<void> {
    const { changes, clock, slices } = this.#deps;
    const state = this.#state();
    const [{ index }, beganMs] = [changes, clock.monotonicMs()];
    const changed = changes.since(state.checkedIndex);
    const ids =
      changed === undefined
        ? this.#cached()
        : new Set([...state.added, ...this.all.keys(), ...this.#concernedBy(changed), ...this.#nextDead(state)]);
    for (const id of ids) {
      await slices.pauseIfDue();
      signal.throwIfAborted();
      this.#check(state, id);
    }
    state.checkedIndex = Math.max(state.checkedIndex, index);
    state.restUntilMs = clock.monotonicMs() + restAfter(clock.monotonicMs() - beganMs, "mostly-io");
  }

  /** The directories of the files that this worker, or any, caches, once for each file. */
  *directories(worker?: WorkerId): Generator<Path> {
    const ids = worker === undefined ? this.#cached() : this.#deps.blockMap.heldBy(worker).map(({ id }) => id);
    for (const id of ids) {
      const path = (this.#paths.get(id) ?? this.#deps.namespace.current(id))?.path;
      if (path !== undefined) yield directoryOf(path);
    }
  }

  *#cached(): Generator<FileVersionId> {
    // Those that have left the caches are checked too, to forget them.
    yield* [...this.#state().added, ...this.#state().unwanted.keys()];
    for (const { id } of this.#deps.blockMap.versions(pageVersions)) yield id;
  }

  /** The contents that were last seen at these paths, in them, or anywhere below one that is gone. */
  *#concernedBy(changes: readonly PathChange[]): Generator<FileVersionId> {
    const paths = new Set(changes.map(({ path }) => path));
    for (const directory of new Set([...paths].map(directoryOf)))
      yield* this.#byDirectory.at(directory).filter((id) => paths.has(this.#paths.get(id)?.path as Path));
    const moved = new Set(changes.flatMap(({ kind, path }) => (kind === "tree" ? path : [])));
    for (const path of paths) {
      const isGone = moved.has(path) || this.#deps.namespace.find(path) === undefined;
      yield* isGone ? this.#byDirectory.within(path) : this.#byDirectory.at(path);
    }
  }

  /** A step of the sweep, which finds the contents whose last revision or write has ended. */
  #nextDead(state: TermState): FileVersionId[] {
    const { blockMap, namespace, clock } = this.#deps;
    const beganMs = clock.monotonicMs();
    if (beganMs < state.sweepMs) return [];
    const { versions, next } = blockMap.slice(state.cursor, pageVersions);
    const dead = versions.flatMap((version) => (lifeOf(version, namespace) === "dead" ? version.id : []));
    const isOnePage = state.cursor === 0 && next === 0;
    state.cursor = next;
    state.sweepMs = beganMs + restAfter(clock.monotonicMs() - beganMs, isOnePage ? "background" : "sweep");
    return dead;
  }

  #remember(id: FileVersionId, { path, sizeBytes }: { readonly path: Path; readonly sizeBytes: number }): void {
    const before = this.#paths.get(id);
    if (before !== undefined) this.#byDirectory.delete(directoryOf(before.path), id);
    this.#paths.set(id, { path, sizeBytes });
    this.#byDirectory.add(directoryOf(path), id);
  }

  #check({ added, unwanted }: TermState, id: FileVersionId): void {
    added.delete(id);
    const known = unwanted.get(id);
    const found = this.#holders(id).length === 0 ? undefined : this.#ifUnwanted(id);
    if (found === undefined || (found.isOverwritten && known === undefined && unwanted.size >= waitingMax)) {
      unwanted.delete(id);
      return;
    }
    const isKnown = known !== undefined && known.isOverwritten === found.isOverwritten;
    unwanted.set(id, { ...found, dueMs: isKnown ? known.dueMs : this.#dueMs(found) });
    // Workers may evict it from now on.
    if (found.keptBy === undefined && (known === undefined || known.keptBy !== undefined)) this.#deps.pins.check([id]);
  }

  #dueMs({ isOverwritten }: Pick<Unwanted, "isOverwritten">): number {
    const { graceMs, overwrittenGraceMs } = this.#limits;
    return this.#deps.clock.monotonicMs() + (isOverwritten ? overwrittenGraceMs : graceMs);
  }

  #ifUnwanted(id: FileVersionId): Omit<Unwanted, "dueMs"> | undefined {
    const { namespace, held } = this.#deps;
    const version = parseFileVersionId(id);
    const current = namespace.current(id);
    if (current !== undefined) {
      this.#remember(id, current);
      return undefined;
    }
    const life = lifeOf(version, namespace);
    const { path, sizeBytes = 0 } = this.#paths.get(id) ?? namespace.places(id, 1)[0] ?? {};
    if (path !== undefined) this.#remember(id, { path, sizeBytes });
    const isOverwritten = (path === undefined ? namespace.get(version.inodeId) : namespace.find(path)) !== undefined;
    if (life === "dead") return { isOverwritten, path, sizeBytes, keptBy: undefined };
    if (life === "uncommitted" || isOverwritten) return undefined;
    if (namespace.archives.copyOf(id) !== undefined) return { isOverwritten, path, sizeBytes, keptBy: "archive" };
    // A file system, and the root of a mount, keep a directory whose files are all gone.
    const directory = path && namespace.find(parentPath(path) ?? path);
    const isEmptied = directory?.childCount === 0 && held.isKnown && !held.has(id);
    return { isOverwritten, path, sizeBytes, keptBy: isEmptied ? undefined : "commit" };
  }

  #freeDue(state: TermState): void {
    const { pins, separated, clock } = this.#deps;
    const [nowMs, { sources }] = [clock.monotonicMs(), separated];
    const [deleted, overwritten] = [new Map<WorkerId, FileVersionId[]>(), new Map<WorkerId, FileVersionId[]>()];
    for (const [id, { dueMs }] of state.unwanted) {
      if (dueMs > nowMs || sources.has(id)) continue;
      this.#check(state, id);
      const entry = state.unwanted.get(id);
      if (entry === undefined || entry.dueMs > nowMs) continue;
      entry.dueMs = this.#dueMs(entry);
      if (entry.keptBy !== undefined) continue;
      for (const worker of this.#holders(id)) appendTo(entry.isOverwritten ? overwritten : deleted, worker, id);
    }
    if (deleted.size > 0) pins.free(deleted, { isRequested: true });
    if (overwritten.size > 0) pins.free(overwritten);
  }

  #holders(id: FileVersionId): WorkerId[] {
    const { inodeId, contentVersion } = parseFileVersionId(id);
    return this.#deps.blockMap.holders(inodeId, contentVersion);
  }
}

function directoryOf(path: Path): Path {
  return parentPath(path) ?? path;
}
