/** Groups the known files below one directory into models. model-finder.ts chooses the directories. */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { belongsToModel, isModelWeights, unfinishedFile } from "../../base/models/model-files.ts";
import { type IsSeries, marksModel, modelOf, modelRoots, versionAbove } from "../../base/models/model-roots.ts";
import { baseName, type Path, parentPath, relativePath } from "../../base/path.ts";
import type { Leadership } from "../leader/leadership.ts";
import { commitOf } from "./commits.ts";
import { type Manifests, stillUploading } from "./manifests.ts";
import type { TreeFiles } from "./tree-files.ts";

/** The current contents of one path. */
export type Model = {
  readonly path: Path;
  readonly commit: string;
  readonly files: readonly FileDescriptor[];
  /** Describes a file that a copy tool is still writing under a temporary name. */
  readonly unfinished?: string | undefined;
  /** Not a model, but policies report it: a version without weights, or a weight file beside version directories. */
  readonly isFragment?: boolean;
};

export type ScanDependencies = {
  readonly files: Pick<TreeFiles, "forEach" | "describe">;
  readonly manifests: Pick<Manifests, "isUploading">;
  readonly leadership: Pick<Leadership, "mountById" | "namespace">;
  /** Namespace path of the Hub's repositories. Default: `hubRootDefault`. */
  readonly hubRoot?: Path | undefined;
  readonly isSeries: IsSeries;
};

/** `isOneModel`: the caller knows that weights at any depth make `unit` itself the model. */
export async function scanUnit(
  unit: Path,
  { isOneModel, signal }: { readonly isOneModel: boolean; readonly signal: AbortSignal | undefined },
  dependencies: ScanDependencies,
): Promise<Model[]> {
  const { files, hubRoot } = dependencies;
  const found: FileDescriptor[] = [];
  const temporary: Path[] = [];
  const visit = (status: FileStatus): void => {
    const file = status.kind === "file" ? files.describe(status) : undefined;
    if (file !== undefined && belongsToModel(file.path)) found.push(file);
    else if (file !== undefined) temporary.push(file.path);
  };
  try {
    if (dependencies.leadership.namespace.find(unit)?.kind === "directory") await files.forEach(unit, visit, signal);
  } catch (error) {
    if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
  }
  const answers = new Map<Path, [ReturnType<IsSeries>]>();
  const isSeries: IsSeries = (directory) =>
    answers.getOrInsertComputed(directory, (): [ReturnType<IsSeries>] => [dependencies.isSeries(directory)])[0];
  const paths = found.map(({ path }) => path);
  const withWeights = isOneModel
    ? new Set(paths.some((path) => marksModel(baseName(path))) ? [unit] : [])
    : modelRoots(paths, hubRoot, isSeries);
  const roots = new Set(withWeights);
  for (const path of paths) {
    const version = modelOf(path, roots) === undefined ? versionAbove(path, isSeries) : undefined;
    if (version !== undefined) roots.add(version);
  }
  const groups = Map.groupBy(found, ({ path }) => modelOf(path, roots));
  const unfinished = unfinishedIn(roots, temporary, found);
  for (const root of temporary.length === 0 ? [] : roots) {
    if (dependencies.manifests.isUploading(root)) unfinished.set(root, stillUploading);
  }
  const models = [...groups].flatMap(([path, group]): Model[] => {
    if (path === undefined) return [];
    return [
      { ...named(path, group, dependencies), unfinished: unfinished.get(path), isFragment: !withWeights.has(path) },
    ];
  });
  const parents = new Set([...roots].map(parentPath));
  const loose = groups.get(undefined)?.find(({ path }) => isModelWeights(path) && parents.has(parentPath(path)));
  return loose === undefined ? models : [...models, ...looseWeights(loose.path, dependencies)];
}

/** One file stands for the weights that lie beside version directories. */
export function looseWeights(path: Path, dependencies: ScanDependencies): Model[] {
  const status = dependencies.leadership.namespace.find(path);
  const file = status && dependencies.files.describe(status);
  return file === undefined ? [] : [{ ...named(path, [file], dependencies), isFragment: true }];
}

function named(path: Path, files: readonly FileDescriptor[], { leadership }: ScanDependencies): Model {
  const relative = files.map((file) => ({ path: relativePath(file.path, path), file }));
  return { path, commit: commitOf(path, relative, leadership).commit, files };
}

/** Per model: a file that exists only under a temporary name, or one that aria2 fills in place. */
function unfinishedIn(
  roots: ReadonlySet<Path>,
  temporary: readonly Path[],
  files: readonly FileDescriptor[],
): Map<Path, string> {
  const unfinished = new Map<Path, string>();
  const present = new Set(temporary.length === 0 ? [] : files.map(({ path }) => path));
  for (const path of temporary) {
    const target = unfinishedFile(path) as Path | undefined;
    const root = target === undefined ? undefined : modelOf(target, roots);
    if (target === undefined || root === undefined || (present.has(target) && !path.endsWith(".aria2"))) continue;
    unfinished.set(root, `${relativePath(target, root)} is still being copied, as ${baseName(path)} shows`);
  }
  return unfinished;
}
