/**
 * The entries of a directory that matter for finding models: its version directories in their order, its other
 * subdirectories, and the files that mark a model. A directory is read once, in time slices, and then follows the
 * changed names. The newest of 500,000 versions therefore costs no more than the newest of ten.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { InodeId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { isNumberedDirectory, roleOf } from "../../base/models/model-roots.ts";
import {
  compareVersionKeys,
  compareVersionNames,
  isOrderedName,
  isVersionName,
  positionOfVersion,
  schemeOf,
  type VersionKey,
  versionKey,
} from "../../base/models/version-names.ts";
import { Mutex } from "../../base/mutex.ts";
import { baseName, isWithin, joinPath, type Path, parentPath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import type { TimeSlices } from "../state/time-slices.ts";

export type Listing = {
  /**
   * The names of the version directories by their scheme (version-names.ts), oldest first. Never modified. Numbered
   * directories (model-roots.ts) count only while none has a version name.
   */
  readonly versions: ReadonlyMap<string, readonly string[]>;
  readonly versionCount: number;
  /** The version directory that was created last, if a version with a later name was there before. It may be gone. */
  readonly latecomer?: string | undefined;
  /** The other subdirectories. */
  readonly others: ReadonlySet<string>;
  /** The names of the files that have a role (`roleOf`), by that role. */
  readonly files: ReadonlyMap<number, ReadonlySet<string>>;
};

type Entry = {
  readonly inodeId: InodeId;
  readonly updating: Mutex;
  /** Names to look up again. Undefined: the whole directory must be read. */
  changed: Set<string> | undefined;
  listing: Omit<Listing, "others" | "files"> & {
    readonly others: Set<string>;
    readonly files: Map<number, Set<string>>;
  };
};

const directoriesMax = 100_000;
/** With more changed names, reading the directory again is cheaper. */
const changedMax = 2000;
const pageRows = 200;

export type DirectoryIndexDependencies = {
  readonly namespace: Pick<Namespace, "find" | "children">;
  readonly changes: Pick<ChangedPaths, "index" | "since">;
  readonly slices: Pick<TimeSlices, "forEach" | "sorted">;
  readonly hubRoot?: Path | undefined;
};

export class DirectoryIndex {
  readonly #deps: DirectoryIndexDependencies;
  readonly #entries = new BoundedMap<Path, Entry>({
    entriesMax: directoriesMax,
    isObsolete: (path) => this.#deps.namespace.find(path) === undefined,
  });
  #seenIndex = 0;

  constructor(dependencies: DirectoryIndexDependencies) {
    this.#deps = dependencies;
  }

  /** Includes every change before the call. Empty if the path is not a directory. */
  async of(directory: Path): Promise<Listing> {
    this.#noteChanges();
    const status = this.#deps.namespace.find(directory);
    if (status?.kind !== "directory") return emptyListing();
    const known = this.#entries.touch(directory);
    const { inodeId } = status;
    const entry: Entry =
      known?.inodeId === inodeId
        ? known
        : { inodeId, updating: new Mutex(), changed: undefined, listing: emptyListing() };
    if (entry !== known) this.#entries.set(directory, entry);
    return entry.updating.run(async () => {
      const { changed } = entry;
      if (changed?.size === 0) return entry.listing;
      entry.changed = new Set();
      try {
        const wasNamed = hasVersionNames(entry.listing);
        await this.#deps.slices.forEach(changed ?? [], (name) =>
          this.#update(entry, joinPath(directory, name), wasNamed),
        );
        if (changed === undefined || wasNamed !== hasVersionNames(entry.listing))
          entry.listing = await this.#read(directory);
      } catch (error) {
        entry.changed = undefined;
        if (isHeadpondError(error, "not-found", "not-a-directory")) return emptyListing();
        throw error;
      }
      return entry.listing;
    });
  }

  #noteChanges(): void {
    const { changes } = this.#deps;
    if (this.#seenIndex === changes.index) return;
    const all = this.#entries.size === 0 ? [] : changes.since(this.#seenIndex);
    this.#seenIndex = changes.index;
    if (all === undefined) return this.#entries.clear();
    const moved = all.flatMap(({ kind, path }) => (kind === "tree" ? path : []));
    if (moved.length > changedMax) return this.#entries.clear();
    for (const [directory] of moved.length === 0 ? [] : this.#entries) {
      if (moved.some((path) => isWithin(directory, path))) this.#entries.delete(directory);
    }
    const noted = new Set<Path>();
    // A change may also have created or removed the directories above it.
    for (let { path } of all) {
      for (let parent = parentPath(path); parent !== undefined && !noted.has(path); parent = parentPath(path)) {
        noted.add(path);
        const entry = this.#entries.get(parent);
        if (entry?.changed !== undefined && entry.changed.add(baseName(path)).size > changedMax)
          entry.changed = undefined;
        path = parent;
      }
    }
  }

  async #read(directory: Path): Promise<Entry["listing"]> {
    const { namespace, slices } = this.#deps;
    const listing = emptyListing();
    const keys: VersionKey[] = [];
    let last: FileStatus | undefined;
    function* children(): Generator<FileStatus> {
      for (const page of namespace.children(directory, { limit: pageRows })) yield* page;
    }
    await slices.forEach(children(), (child) => {
      if (isVersion(child)) keys.push(versionKey(baseName(child.path)));
      else addOther(listing, child);
      if (isVersion(child) && child.inodeId > (last?.inodeId ?? 0)) last = child;
    });
    await slices.forEach(keys.length === 0 ? listing.others : [], (name) => {
      if (!isNumberedDirectory(joinPath(directory, name), this.#deps.hubRoot)) return;
      listing.others.delete(name);
      keys.push(versionKey(name));
    });
    const versions = new Map<string, string[]>();
    const sorted = await slices.sorted(keys, compareVersionKeys);
    await slices.forEach(sorted, ({ name, scheme }) => appendTo(versions, scheme, name));
    return { ...listing, versions, versionCount: keys.length, latecomer: last && this.#ifLate(last, versions) };
  }

  #update(entry: Entry, path: Path, isNamed: boolean): void {
    const { listing } = entry;
    const name = baseName(path);
    const child = this.#deps.namespace.find(path);
    const isPresent =
      child?.kind === "directory" && (isVersion(child) || (!isNamed && isNumberedDirectory(path, this.#deps.hubRoot)));
    listing.others.delete(name);
    listing.files.get(roleOf(path))?.delete(name);
    if (child !== undefined && !isPresent) addOther(listing, child);
    if (!isOrderedName(name)) return;
    const scheme = schemeOf(name);
    const names = listing.versions.get(scheme) ?? [];
    const at = positionOfVersion(names, name);
    if (isPresent === (names[at] === name)) return;
    entry.listing = {
      ...listing,
      versions: new Map(listing.versions).set(
        scheme,
        isPresent ? names.toSpliced(at, 0, name) : names.toSpliced(at, 1),
      ),
      versionCount: listing.versionCount + (isPresent ? 1 : -1),
      ...(isPresent && { latecomer: this.#ifLate(child, listing.versions) }),
    };
  }

  #ifLate({ path, createdMs }: FileStatus, versions: Listing["versions"]): string | undefined {
    const name = baseName(path);
    const newest = versions.get(schemeOf(name))?.at(-1) ?? name;
    const rival = this.#deps.namespace.find(joinPath(parentPath(path) as Path, newest));
    return rival !== undefined && rival.createdMs < createdMs && compareVersionNames(name, newest) < 0
      ? name
      : undefined;
  }
}

/** The newest `count` versions of each scheme. */
export function newestVersions({ versions }: Listing, count: number): string[] {
  return [...versions.values()].flatMap((names) => names.slice(Math.max(0, names.length - count)));
}

/** One file of each role. They stand for all of the directory's files in `modelRoots`. */
export function markerFiles({ files }: Listing): string[] {
  return [...files.values()].flatMap(([first]) => first ?? []);
}

function hasVersionNames(listing: Listing): boolean {
  return newestVersions(listing, 1).some(isVersionName);
}

function emptyListing(): Entry["listing"] {
  return { versions: new Map(), versionCount: 0, others: new Set(), files: new Map() };
}

function isVersion({ kind, path }: FileStatus): boolean {
  return kind === "directory" && isVersionName(baseName(path));
}

function addOther({ others, files }: Entry["listing"], { kind, path, complete, linkTarget }: FileStatus): void {
  if (kind === "directory") others.add(baseName(path));
  const role = kind === "file" && complete && linkTarget === undefined ? roleOf(path) : 0;
  if (role !== 0 && belongsToModel(path)) files.set(role, (files.get(role) ?? new Set<string>()).add(baseName(path)));
}
