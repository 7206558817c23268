/** Finds the models of which workers cache weights, starting from the block map. Other models cost nothing. */

import { BoundedMap } from "../../base/bounded-map.ts";
import { type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { marksModel } from "../../base/models/model-roots.ts";
import { baseName, type Path, parentPath, rootPath } from "../../base/path.ts";
import { namesMax } from "../../namespace/contents.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap, MappedVersion } from "../workers/block-map.ts";
import type { TreeFiles } from "./tree-files.ts";

const contentsMax = 1_000_000;
const pageVersions = 10_000;
/** With more changes, looking up all cached contents again is cheaper. */
const changesMax = 2000;

export type CachedModelsDependencies = {
  readonly namespace: Pick<Namespace, "places" | "find">;
  readonly files: Pick<TreeFiles, "describe">;
  readonly changes: Pick<ChangedPaths, "index" | "contentsIndex" | "since">;
  readonly blockMap: Pick<BlockMap, "heldBy" | "holders" | "slice">;
  readonly slices: Pick<TimeSlices, "forEach">;
};

export class CachedModels {
  readonly #deps: CachedModelsDependencies;
  /** The directories in which each content is a weight file, or was. */
  readonly #directories = new BoundedMap<FileVersionId, readonly Path[]>({
    entriesMax: contentsMax,
    isObsolete: (id) => !this.#isCached(id),
  });
  #seenIndex = 0;

  constructor(dependencies: CachedModelsDependencies) {
    this.#deps = dependencies;
  }

  /**
   * The directories with weights of which this worker, or any, has a part. Some may no longer have them. The list is not
   * complete if more files share one content than the namespace searches.
   */
  async find(worker?: WorkerId): Promise<{ readonly directories: ReadonlySet<Path>; readonly isComplete: boolean }> {
    const { blockMap, slices } = this.#deps;
    this.#noteChanges();
    const directories = new Set<Path>();
    let isComplete = true;
    await slices.forEach(worker === undefined ? this.#allVersions() : blockMap.heldBy(worker), ({ id }) => {
      const own = this.#directories.get(id) ?? this.#lookUp(id);
      for (const directory of own) directories.add(directory);
      // Some of the files that were searched may have been removed.
      if (own.length > namesMax / 2) isComplete = false;
    });
    return { directories, isComplete };
  }

  *#allVersions(): Generator<MappedVersion> {
    let cursor = 0;
    do {
      const { versions, next } = this.#deps.blockMap.slice(cursor, pageVersions);
      yield* versions;
      cursor = next;
    } while (cursor !== 0);
  }

  #isCached(id: FileVersionId): boolean {
    const { inodeId, contentVersion } = parseFileVersionId(id);
    return this.#deps.blockMap.holders(inodeId, contentVersion).length > 0;
  }

  #lookUp(id: FileVersionId): readonly Path[] {
    const directories = this.#deps.namespace
      .places(id, Number.POSITIVE_INFINITY)
      .flatMap(({ path }) => (marksModel(baseName(path)) ? (parentPath(path) ?? rootPath) : []));
    this.#directories.set(id, directories);
    return directories;
  }

  /** Forgets the contents that may have a new path. */
  #noteChanges(): void {
    const { changes, namespace, files } = this.#deps;
    const all = changes.contentsIndex > this.#seenIndex ? undefined : changes.since(this.#seenIndex);
    this.#seenIndex = changes.index;
    const weights = all?.filter(({ path }) => marksModel(baseName(path))) ?? [];
    if (all === undefined || weights.length > changesMax || all.some(({ kind }) => kind === "tree")) {
      return this.#directories.clear();
    }
    for (const { path } of weights) {
      const status = namespace.find(path);
      const file = status && files.describe(status);
      if (file !== undefined) this.#directories.delete(file.id);
    }
  }
}
