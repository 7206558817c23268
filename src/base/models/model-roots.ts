/**
 * Determines which directories are models. Below the Hub root, a model is the repository `org/name` with all of its
 * contents, since weights may be only in subfolders (as in diffusers). Each snapshot in a Hub client cache is a model.
 * Elsewhere a model is the topmost directory that directly contains weights, except `/`: a stray file there would
 * absorb all others. If such a directory holds version directories (version-names.ts), each subdirectory with weights
 * is a model instead, whatever else trainers leave beside them. In a repository, whole models whose names differ only
 * in a final number are versions too. Elsewhere such names are models of their own, as `llama-2` and `llama-3` are.
 *
 * A series is all versions of one model, either side by side or overwriting each other at one path.
 *
 * Masters (for READY) and workers (for eviction and exports) must use this same rule. Masters also know which
 * directories have had versions, so that a model saved beside those later does not absorb them.
 */

import { baseName, isWithin, joinPath, type Path, parentPath, relativePath } from "../path.ts";
import { snapshotOf } from "./hub-layout.ts";
import { belongsToModel, isConfiguration, isModelWeights, isWeightsName } from "./model-files.ts";
import { isOrderedName, isStrayName, isTemporaryName, isVersionName, stemOf } from "./version-names.ts";

/** Default directory whose `org/name` children are Hub models. */
export const hubRootDefault = "/models" as Path;

/** Files that make their directory one model, although its weights are in subfolders: diffusers and Triton. */
const manifests: ReadonlySet<string> = new Set(["model_index.json", "config.pbtxt"]);

/** Whether a file makes its directory a model, or a part of one. */
export function marksModel(name: string): boolean {
  return isWeightsName(name) || name === "model_index.json";
}

/**
 * What a file's name means to `modelRoots`, as a set of flags; 0 if nothing. Files with the same role in one directory
 * are interchangeable, so one of them can stand for all.
 */
export function roleOf(file: Path): number {
  const name = baseName(file);
  return (
    (marksModel(name) ? 1 : 0) | (isModelWeights(name) || manifests.has(name) ? 2 : 0) | (isConfiguration(name) ? 4 : 0)
  );
}

/**
 * True if versions in a directory have been published or aliased, and false if an alias serves several of its
 * subdirectories as one model. Otherwise undefined. Only masters know this.
 */
export type IsSeries = (directory: Path) => boolean | undefined;

/** The model roots among the directories of these files. */
export function modelRoots(
  files: readonly Path[],
  hubRoot: Path = hubRootDefault,
  isSeries: IsSeries = () => undefined,
): ReadonlySet<Path> {
  const holding = new Set<Path>();
  for (const path of files) {
    const slash = path.lastIndexOf("/");
    if (slash > 0 && marksModel(path.slice(slash + 1)) && belongsToModel(path))
      holding.add(path.slice(0, slash) as Path);
  }
  /** Per candidate root: its direct children that contain weights at any depth. */
  const candidates = new Map<Path, Set<Path>>();
  for (const directory of holding) {
    const top = topmost(directory, holding);
    const root = repositoryOf(top, hubRoot) ?? versionAbove(top, isSeries) ?? top;
    const parts = candidates.get(root) ?? new Set();
    candidates.set(root, parts);
    if (directory !== root) parts.add(joinPath(root, relativePath(directory, root).replace(/\/.*/s, "")));
  }
  const roots = new Set<Path>();
  let byDirectory: ReadonlyMap<Path | undefined, readonly Path[]> | undefined;
  const namesIn = (directory: Path): string[] => {
    byDirectory ??= Map.groupBy(files, parentPath);
    return (byDirectory.get(directory) ?? []).filter(belongsToModel).map(baseName);
  };
  for (const [root, parts] of candidates) {
    // A version or a Hub commit is never split further.
    const isSplit =
      parts.size > 0 &&
      seriesOf(root, hubRoot) === root &&
      (hasVersions(root, [...parts], namesIn, isSeries) ||
        hasNumberedVersions(root, [...parts], namesIn, isSeries, hubRoot));
    for (const path of isSplit ? parts : [root]) roots.add(path);
  }
  return roots;
}

/** Whether the subdirectories with weights (`parts`) are separate versions, and not parts of one model. */
function hasVersions(
  directory: Path,
  parts: readonly Path[],
  namesIn: (directory: Path) => readonly string[],
  isSeries: IsSeries,
): boolean {
  const versions = parts.filter((part) => isVersionName(baseName(part)));
  const isModel = (): boolean => namesIn(directory).some((name) => isModelWeights(name) || manifests.has(name));
  if (versions.length === 0) {
    return (parts.every((part) => isTemporaryName(baseName(part))) || isSeries(directory) === true) && !isModel();
  }
  if (isSeries(directory)) return true;
  if (isModel()) return false;
  // A version with its own configuration needs nothing that lies beside it.
  if (versions.some((version) => namesIn(version).some(isConfiguration))) return true;
  const others = parts.map(baseName).filter((name) => !isVersionName(name) && !isStrayName(name));
  return others.length === 0 && !namesIn(directory).some(isConfiguration);
}

function hasNumberedVersions(
  directory: Path,
  parts: readonly Path[],
  namesIn: (directory: Path) => readonly string[],
  isSeries: IsSeries,
  hubRoot: Path,
): boolean {
  const versions = parts.filter((part) => !isStrayName(baseName(part)));
  if (!versions.every((part) => isNumberedDirectory(part, hubRoot))) return false;
  if (new Set(versions.map((part) => stemOf(baseName(part)))).size !== 1) return false;
  const known = isSeries(directory);
  if (known !== undefined) return known;
  if (namesIn(directory).some((name) => isModelWeights(name) || isConfiguration(name))) return false;
  // The newest may still be uploading. A padded number shows a counter before it has a sibling.
  const whole = versions.filter((part) => namesIn(part).some(isConfiguration));
  return whole.length > 1 || whole.some((part) => /\D0\d+$/.test(part));
}

/** Whether the directory's name and place make it a version, provided that its siblings are like it. */
export function isNumberedDirectory(directory: Path, hubRoot: Path = hubRootDefault): boolean {
  return (
    stemOf(baseName(directory)) !== undefined &&
    snapshotOf(directory) === undefined &&
    repositoryOf(directory, hubRoot) === parentPath(directory)
  );
}

/** Whether a model at this path is a version of its parent. */
export function isVersionPath(root: Path, hubRoot: Path = hubRootDefault): boolean {
  return isVersionName(baseName(root)) || isNumberedDirectory(root, hubRoot);
}

/** The version directory of a known series that contains this path, if any. */
export function versionAbove(path: Path, isSeries: IsSeries): Path | undefined {
  for (let at = parentPath(path); at !== undefined; at = parentPath(at)) {
    const parent = parentPath(at);
    if (parent !== undefined && isVersionName(baseName(at)) && isSeries(parent)) return at;
  }
  return undefined;
}

function topmost(directory: Path, holding: ReadonlySet<Path>): Path {
  const higher = above(directory, holding);
  return higher === undefined ? directory : topmost(higher, holding);
}

/** The directory common to all versions of a model: the root itself if versions overwrite each other. */
export function seriesOf(root: Path, hubRoot: Path = hubRootDefault): Path {
  const snapshot = snapshotOf(root);
  if (snapshot !== undefined) return snapshot.repository as Path;
  const parent = parentPath(root);
  if (parent === undefined || parent === "/" || !isVersionPath(root, hubRoot)) return root;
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
  const { path: whole, repository, commit } = snapshotOf(root) ?? {};
  if (repository !== undefined && commit !== undefined) {
    const [kind, ...names] = baseName(repository as Path).split("--");
    const isCached = kind === "models" && names.length > 0 && names.length <= 2;
    const name = isCached ? names.join("/") : repositoryName(repository as Path, hubRoot)?.name;
    return whole === root && name !== undefined ? { name, commit } : undefined;
  }
  if (root === hubRoot || !isWithin(root, hubRoot)) return undefined;
  const name = relativePath(root, hubRoot);
  const { length } = name.split("/");
  return length <= 2 || (length === 3 && isOrderedName(baseName(root))) ? { name } : undefined;
}

/** `_local/NAME`: the name under which an engine finds a model that has no `repositoryName`. It is not unique. */
export function localName(root: Path, hubRoot: Path): string {
  const words = baseName(seriesOf(root, hubRoot))
    .slice(0, 64)
    .match(/\w+(?:\.\w+)*/g);
  return `_local/${words?.join("-") ?? "model"}`;
}

/** The repository that contains a directory, if the path identifies one. */
export function repositoryOf(directory: Path, hubRoot: Path = hubRootDefault): Path | undefined {
  const snapshot = snapshotOf(directory)?.path;
  if (snapshot !== undefined) return snapshot as Path;
  if (!isWithin(directory, hubRoot)) return undefined;
  const names = relativePath(directory, hubRoot).split("/");
  if (names.length <= 2) return undefined;
  return directory
    .split("/")
    .slice(0, 2 - names.length)
    .join("/") as Path;
}

/** A guess from one path alone: its Hub repository or a version directory in that, else its own directory. */
export function likelyModelOf(file: Path, hubRoot: Path = hubRootDefault): Path {
  const repository = repositoryOf(file, hubRoot);
  if (repository === undefined) return parentPath(file) ?? file;
  const [first = "", ...rest] = relativePath(file, repository).split("/");
  return rest.length > 0 && isVersionName(first) ? joinPath(repository, first) : repository;
}

function above(path: Path, roots: ReadonlySet<Path>): Path | undefined {
  for (let slash = path.lastIndexOf("/"); slash > 0; slash = path.lastIndexOf("/", slash - 1)) {
    const directory = path.slice(0, slash) as Path;
    if (roots.has(directory)) return directory;
  }
  return undefined;
}
