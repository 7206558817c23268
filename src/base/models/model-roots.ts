/**
 * Which directories are models. Below the root of the Hub's names that is the repository `org/name`, with all that lies in it: weights may
 * be in its folders only, as those of diffusers are. Where it has nothing but directories of versions (version-names.ts), each of those is a
 * model. So is each snapshot in a cache of Hub clients. Elsewhere it is the topmost directory that
 * holds weights itself. The root of the namespace is none: a stray file there would make all others part of it.
 *
 * All versions of one model are a series: they lie side by side, or follow each other at one path.
 *
 * Masters say by it what is READY where, workers evict and show files by it: both have to draw the same line.
 */

import { isWeightsName } from "../cluster.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, relativePath } from "../path.ts";
import { belongsToModel } from "./model-files.ts";
import { isVersionName } from "./version-names.ts";

/** Directory whose `org/name` children are the Hub's models, where no setting names another one. */
export const hubRootDefault = "/models" as Path;

/** A commit as caches of Hub clients keep it, and as `hf://` shows it: `REPOSITORY/snapshots/COMMIT`. */
const snapshotPattern = /^(\/.+?)\/snapshots\/([0-9a-f]{40}(?:[0-9a-f]{24})?)(?=\/|$)/;

/** What lies beside versions and belongs to none. */
const notePattern = /^(?:\.|readme|licen[cs]e|notice|changelog)|\.(?:md|txt)$/i;

/** Of the directories in which these files lie. */
export function modelRoots(files: readonly Path[], hubRoot: Path = hubRootDefault): ReadonlySet<Path> {
  const holding = new Set<Path>();
  for (const path of files) {
    const slash = path.lastIndexOf("/");
    if (slash > 0 && isWeightsName(path.slice(slash + 1)) && belongsToModel(path))
      holding.add(path.slice(0, slash) as Path);
  }
  const roots = new Set<Path>();
  /** By repository: what directly in it has weights somewhere. */
  const parts = new Map<Path, Set<Path>>();
  for (const directory of holding) {
    if (above(directory, holding) !== undefined) continue;
    const repository = repositoryOf(directory, hubRoot);
    if (repository === undefined || snapshotPattern.test(repository)) {
      roots.add(repository ?? directory);
      continue;
    }
    const part = joinPath(repository, relativePath(directory, repository).replace(/\/.*/s, ""));
    const others = parts.get(repository);
    if (others === undefined) parts.set(repository, new Set([part]));
    else others.add(part);
  }
  const shelves = shelvesAmong(parts, files);
  for (const [repository, versions] of parts) {
    if (!shelves.has(repository)) roots.add(repository);
    else for (const version of versions) roots.add(version);
  }
  return roots;
}

/** Repositories that are nothing but a place for versions. */
function shelvesAmong(parts: ReadonlyMap<Path, ReadonlySet<Path>>, files: readonly Path[]): ReadonlySet<Path> {
  const shelves = new Set<Path>();
  for (const [repository, each] of parts) {
    if ([...each].every((part) => isVersionName(baseName(part)))) shelves.add(repository);
  }
  if (shelves.size === 0) return shelves;
  for (const path of files) {
    const directory = parentPath(path);
    // A file that all of them need makes them parts of one model.
    const isNeeded = directory !== undefined && shelves.has(directory) && !notePattern.test(baseName(path));
    if (isNeeded && belongsToModel(path)) shelves.delete(directory);
  }
  return shelves;
}

/** The directory that all versions of a model have in common: its own, if they follow each other there. */
export function seriesOf(root: Path, hubRoot: Path = hubRootDefault): Path {
  const snapshot = snapshotPattern.exec(root);
  if (snapshot !== null) return snapshot[1] as Path;
  const parent = parentPath(root);
  if (parent === undefined || parent === "/" || !isVersionName(baseName(root))) return root;
  const isRepository = isWithin(root, hubRoot) && relativePath(root, hubRoot).split("/").length <= 2;
  return isRepository ? root : parent;
}

/** The root of the model that a file belongs to; undefined: it is part of no model. */
export function modelOf(path: Path, roots: ReadonlySet<Path>): Path | undefined {
  return belongsToModel(path) ? above(path, roots) : undefined;
}

/**
 * The name that clients of the Hub call a model by, with the version if it lies beside others, and the Hub's own commit where that is known;
 * undefined: it has no such name.
 */
export function repositoryName(
  root: Path,
  hubRoot: Path = hubRootDefault,
): { readonly name: string; readonly commit?: string } | undefined {
  const [whole, repository, commit] = snapshotPattern.exec(root) ?? [];
  if (repository !== undefined && commit !== undefined) {
    const [kind, ...names] = baseName(repository as Path).split("--");
    const isCached = kind === "models" && names.length > 0 && names.length <= 2;
    const name = isCached ? names.join("/") : repositoryName(repository as Path, hubRoot)?.name;
    return whole === root && name !== undefined ? { name, commit } : undefined;
  }
  if (root === hubRoot || !isWithin(root, hubRoot)) return undefined;
  const name = relativePath(root, hubRoot);
  const { length } = name.split("/");
  return length <= 2 || (length === 3 && isVersionName(baseName(root))) ? { name } : undefined;
}

/** The repository that a directory lies in, if it is known by its place. */
export function repositoryOf(directory: Path, hubRoot: Path = hubRootDefault): Path | undefined {
  const snapshot = snapshotPattern.exec(directory)?.[0];
  if (snapshot !== undefined) return snapshot as Path;
  if (!isWithin(directory, hubRoot)) return undefined;
  const names = relativePath(directory, hubRoot).split("/");
  if (names.length <= 2) return undefined;
  return directory
    .split("/")
    .slice(0, 2 - names.length)
    .join("/") as Path;
}

function above(path: Path, roots: ReadonlySet<Path>): Path | undefined {
  for (let slash = path.lastIndexOf("/"); slash > 0; slash = path.lastIndexOf("/", slash - 1)) {
    const directory = path.slice(0, slash) as Path;
    if (roots.has(directory)) return directory;
  }
  return undefined;
}
