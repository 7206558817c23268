/** Finds the contents that only draining workers have, and says what each is worth. It only reads state. */

import type { DrainedVersions } from "../../base/cluster.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type FileVersionId, fileVersionId, type InodeId, type WorkerId } from "../../base/ids.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import { modelOf, modelRoots } from "../../base/models/model-roots.ts";
import { baseName, type Path, parentPath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Leadership } from "../leader/leadership.ts";
import { keepsCommits } from "../models/commits.ts";
import type { Models } from "../models/models.ts";
import type { RetainedVersions } from "../models/retained-versions.ts";
import { sizeOf } from "../models/subsets.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { LoadedCommit } from "../state/job-document.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap, MappedVersion } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { Demand } from "./demand.ts";

const sliceVersions = 2000;
const namesMax = 1000;

export type SoleCopy = {
  readonly file: FileDescriptor;
  readonly holders: readonly WorkerId[];
  /** `earlier`: of a former commit of a registry or Hub, which may have dropped it. Only workers have an `overwritten` one. */
  readonly kind: "current" | "earlier" | "overwritten";
  /** A pin, an alias, a policy or `workers://` storage keeps it. */
  readonly isKept: boolean;
  /** Of a replaced file: an alias or a policy keeps its commit. */
  readonly isServed?: boolean;
  /** The retained commits that have it, oldest first. Empty for a current file. */
  readonly commits: readonly LoadedCommit[];
  /** The version or selection with this file that a draining worker has whole, if any. */
  readonly version?: Pick<Demand, "path" | "files" | "selection">;
};

export type SoleCopyDependencies = {
  readonly namespace: Namespace;
  readonly leadership: Pick<Leadership, "mountOf" | "namespace">;
  readonly registry: WorkerRegistry;
  readonly blockMap: BlockMap;
  readonly files: TreeFiles;
  readonly held: Pick<RetainedVersions, "has" | "isKnown">;
  readonly slices: TimeSlices;
  readonly models: Pick<Models, "cached">;
};

type CommitIndex = Map<Path, ReadonlyMap<FileVersionId, readonly LoadedCommit[]>>;

/** `others`: the incarnations of the remaining workers that have any file of a draining one. */
export async function findSoleCopies(draining: ReadonlySet<WorkerId>, deps: SoleCopyDependencies, signal: AbortSignal) {
  const { blockMap, registry, slices } = deps;
  const copies: SoleCopy[] = [];
  const others = new Map<WorkerId, string | undefined>();
  const index: CommitIndex = new Map();
  for (let cursor = 0, isFirst = true; draining.size > 0 && (isFirst || cursor > 0); isFirst = false) {
    const { versions, next } = blockMap.slice(cursor, sliceVersions);
    for (const version of versions) {
      const holders: WorkerId[] = [];
      const staying: WorkerId[] = [];
      blockMap.forEachHolder(version.inodeId, version.contentVersion, (id, { complete }) => {
        if (complete && draining.has(id)) holders.push(id);
        else if (complete && registry.get(id)?.state === "live") staying.push(id);
      });
      if (holders.length === 0) continue;
      for (const id of staying) if (!others.has(id)) others.set(id, registry.get(id)?.incarnation);
      const copy = staying.length === 0 ? classify(version, holders, index, deps) : undefined;
      if (copy !== undefined) copies.push(copy);
    }
    cursor = next;
    await slices.pause(signal);
  }
  return { copies: copies.length === 0 ? copies : await inCachedVersions(copies, draining, deps), others };
}

/** Gives each shared content its path in a version that a draining worker has whole: a kept one, or else the largest. */
async function inCachedVersions(
  copies: readonly SoleCopy[],
  draining: ReadonlySet<WorkerId>,
  { models, blockMap, held }: SoleCopyDependencies,
): Promise<SoleCopy[]> {
  const isWhole = (files: readonly FileDescriptor[]): boolean =>
    [...draining].some((id) => files.every((file) => blockMap.isComplete(id, file.inodeId, file.contentVersion)));
  const versions = (await models.cached())
    .flatMap(({ path, files, subsets }) => [
      { path, files },
      ...subsets.map((subset) => ({ path, files: subset.files, selection: subset.selection })),
    ])
    .filter(({ files }) => isWhole(files))
    .map((version) => {
      const isKept = version.files.every(({ id, pinned }) => pinned || held.has(id));
      return { version, isKept, bytes: sizeOf(version.files) };
    })
    .sort((a, b) => Number(a.isKept) - Number(b.isKept) || a.bytes - b.bytes);
  const best = new Map(
    versions.flatMap(({ version }) => version.files.map((file) => [file.id, { file, version }] as const)),
  );
  return copies.map((copy) => {
    const found = copy.kind === "current" ? best.get(copy.file.id) : undefined;
    return found === undefined ? copy : { ...copy, ...found, file: { ...found.file, pinned: copy.file.pinned } };
  });
}

/** Undefined if there are no copies. */
export function nameVersions(copies: readonly SoleCopy[], hubRoot: Path | undefined): DrainedVersions | undefined {
  if (copies.length === 0) return undefined;
  const roots = modelRoots(
    copies.map(({ file }) => file.path),
    hubRoot,
  );
  const namesOf = ({ file, commits }: SoleCopy): readonly string[] =>
    commits.length > 0
      ? commits.map(({ path, commit }) => `${path}@${commit}`)
      : [modelOf(file.path, roots) ?? file.path];
  const names = [...new Set(copies.flatMap(namesOf))].sort();
  const bytes = copies.reduce((sum, { file }) => sum + file.sizeBytes, 0);
  return { count: names.length, bytes, names: names.slice(0, namesMax) };
}

/** Undefined if nothing needs the content. */
function classify(
  { id, inodeId, contentVersion }: MappedVersion,
  holders: readonly WorkerId[],
  index: CommitIndex,
  { namespace, leadership, blockMap, files, held }: SoleCopyDependencies,
): SoleCopy | undefined {
  const loadable = namespace.loadable(id);
  const named = namespace.current(id);
  const file = loadable ?? named ?? namespace.places(id, 1)[0];
  if (file === undefined) return undefined;
  const isKept = held.has(id) || (named ?? file).pinned || files.isInWorkerStorage(file);
  if (loadable !== undefined) {
    const hasPin = holders.some((worker) => blockMap.isPinned(worker, inodeId, contentVersion));
    return { file, holders, kind: "current", isKept: isKept || hasPin, commits: [] };
  }
  const commits = commitsWith(file, index, namespace);
  const isInStore = keepsCommits(commits[0]?.path ?? file.path, leadership);
  // A file that still has the content is cached under another id by now.
  if (!isInStore && named !== undefined) return undefined;
  // A rewritten log or README makes no further version.
  if (!isInStore && !isKept && (commits.length === 0 || !isModelWeights(baseName(file.path)))) return undefined;
  return { file, holders, kind: isInStore ? "earlier" : "overwritten", isKept, isServed: held.has(id), commits };
}

/** Those of the nearest directory that has any. */
function commitsWith(file: FileDescriptor, index: CommitIndex, namespace: Namespace): readonly LoadedCommit[] {
  for (let path = parentPath(file.path); path !== undefined; path = parentPath(path)) {
    const commits = index.getOrInsertComputed(path, () => commitsByContent(path, namespace)).get(file.id);
    if (commits !== undefined) return commits;
  }
  return [];
}

function commitsByContent(path: Path, namespace: Namespace): Map<FileVersionId, LoadedCommit[]> {
  const commits = new Map<FileVersionId, LoadedCommit[]>();
  const directory = namespace.find(path);
  for (const { commit, files } of directory === undefined ? [] : namespace.revisions(directory.inodeId)) {
    for (const { inodeId, contentVersion } of files)
      commits.getOrInsertComputed(fileVersionId(inodeId as InodeId, contentVersion), () => []).push({ path, commit });
  }
  return commits;
}
