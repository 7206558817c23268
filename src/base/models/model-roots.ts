/**
 * Determines which directories are models. Below the Hub root, a model is the repository `org/name` with all of its
 * contents, since weights may be only in subfolders (as in diffusers). If a repository contains only version
 * directories (version-names.ts), each is a model, as is each snapshot in a Hub client cache. Elsewhere a model is the
 * topmost directory that directly contains weights, except `/`: a stray file there would absorb all others.
 *
 * A series is all versions of one model, either side by side or overwriting each other at one path.
 *
 * Masters (for READY) and workers (for eviction and exports) must use this same rule.
 */

import { isWeightsName } from "../cluster.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, relativePath } from "../path.ts";
import { belongsToModel } from "./model-files.ts";
import { isVersionName } from "./version-names.ts";

/** Default directory whose `org/name` children are Hub models. */
export const hubRootDefault = "/models" as Path;

/** A commit in a Hub client cache or an `hf://` mount: `REPOSITORY/snapshots/COMMIT`. */
const snapshotPattern = /^(\/.+?)\/snapshots\/([0-9a-f]{40}(?:[0-9a-f]{24})?)(?=\/|$)/;

/** Files that may lie beside version directories without belonging to any. */
const notePattern = /^(?:\.|readme|licen[cs]e|notice|changelog)|\.(?:md|txt)$/i;

/** The model roots among the directories of these files. */
export function modelRoots(files: readonly Path[], hubRoot: Path = hubRootDefault): ReadonlySet<Path> {
  const holding = new Set<Path>();
  for (const path of files) {
    const slash = path.lastIndexOf("/");
    if (slash > 0 && isWeightsName(path.slice(slash + 1)) && belongsToModel(path))
      holding.add(path.slice(0, slash) as Path);
  }
  const roots = new Set<Path>();
  /** Per repository: its direct children that contain weights at any depth. */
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
  const versioned = versionedAmong(parts, files);
  for (const [repository, versions] of parts) {
    if (!versioned.has(repository)) roots.add(repository);
    else for (const version of versions) roots.add(version);
  }
  return roots;
}

/** Repositories that contain only version directories. */
function versionedAmong(parts: ReadonlyMap<Path, ReadonlySet<Path>>, files: readonly Path[]): ReadonlySet<Path> {
  const versioned = new Set<Path>();
  for (const [repository, each] of parts) {
    if ([...each].every((part) => isVersionName(baseName(part)))) versioned.add(repository);
  }
  if (versioned.size === 0) return versioned;
  for (const path of files) {
    const directory = parentPath(path);
    // A shared file makes the directories parts of one model.
    const isNeeded = directory !== undefined && versioned.has(directory) && !notePattern.test(baseName(path));
    if (isNeeded && belongsToModel(path)) versioned.delete(directory);
  }
  return versioned;
}

/** The directory common to all versions of a model: the root itself if versions overwrite each other. */
export function seriesOf(root: Path, hubRoot: Path = hubRootDefault): Path {
  const snapshot = snapshotPattern.exec(root);
  if (snapshot !== null) return snapshot[1] as Path;
  const parent = parentPath(root);
  if (parent === undefined || parent === "/" || !isVersionName(baseName(root))) return root;
  const isRepository = isWithin(root, hubRoot) && relativePath(root, hubRoot).split("/").length <= 2;
  return isRepository ? root : parent;
}

/** The root of the model that contains a file, if any. */
export function modelOf(path: Path, roots: ReadonlySet<Path>): Path | undefined {
  return belongsToModel(path) ? above(path, roots) : undefined;
}

/**
 * The model's name for Hub clients, including its version directory, and its Hub commit if known. Undefined if it has
 * no such name.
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

/** The repository that contains a directory, if the path identifies one. */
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
