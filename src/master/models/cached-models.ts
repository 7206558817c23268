/** Finds the models of which workers cache weights, starting from the block map. Other models cost nothing. */

import { type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { marksModel } from "../../base/models/model-roots.ts";
import { Mutex } from "../../base/mutex.ts";
import { baseName, type Path, parentPath, rootPath } from "../../base/path.ts";
import { PathMap } from "../../base/path-index.ts";
import { ReverseIndex } from "../../base/reverse-index.ts";
import { namesMax } from "../../namespace/contents.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { TreeFiles } from "./tree-files.ts";

const pageVersions = 10_000;
/** With more changed contents, all are looked up again. */
const changesMax = 100_000;

export type CachedModelsDependencies = {
  readonly namespace: Pick<Namespace, "places" | "find">;
  readonly files: Pick<TreeFiles, "describe">;
  readonly changes: Pick<ChangedPaths, "index" | "contentsIndex" | "since">;
  readonly blockMap: Pick<BlockMap, "heldBy" | "holders" | "versions" | "onChange">;
  readonly slices: Pick<TimeSlices, "forEach">;
};

/** Some directories may no longer have their weights. Incomplete if more files share one content than the namespace searches. */
type CachedDirectories = { readonly directories: ReadonlySet<Path>; readonly isComplete: boolean };

export class CachedModels {
  readonly #deps: CachedModelsDependencies;
  readonly #updating = new Mutex();
  /** The directories in which each cached content is a weight file, or was. */
  #contents = new ReverseIndex<FileVersionId, Path>();
  #directories = new PathMap<true>();
  /** Some of the files that were searched for these may have been removed. */
  readonly #widelyShared = new Set<FileVersionId>();
  /** The contents to look up again. Undefined: all of them. */
  #changed: Set<FileVersionId> | undefined;
  #seenIndex = 0;

  constructor(dependencies: CachedModelsDependencies) {
    this.#deps = dependencies;
    dependencies.blockMap.onChange(({ version, before, after }) => {
      if (before.blocks === 0 || after.blocks === 0) this.#noteContent(version.id);
    });
  }

  /** The directories at or below `path` with weights of which any worker has a part. */
  async within(path: Path): Promise<CachedDirectories> {
    await this.#update();
    return { directories: new Set(this.#directories.paths.within(path)), isComplete: this.#widelyShared.size === 0 };
  }

  /** The directories with weights of which this worker has a part. */
  async on(worker: WorkerId): Promise<CachedDirectories> {
    await this.#update();
    const directories = new Set<Path>();
    let isComplete = true;
    await this.#deps.slices.forEach(this.#deps.blockMap.heldBy(worker), ({ id }) => {
      for (const directory of this.#contents.keysOf(id)) directories.add(directory);
      if (this.#widelyShared.has(id)) isComplete = false;
    });
    return { directories, isComplete };
  }

  #update(): Promise<void> {
    return this.#updating.run(async () => {
      this.#noteChanges();
      const changed = this.#changed;
      this.#changed = new Set();
      // A reader that is under way keeps the former index until the new one is whole.
      const contents = changed === undefined ? new ReverseIndex<FileVersionId, Path>() : this.#contents;
      const directories = changed === undefined ? new PathMap<true>() : this.#directories;
      if (changed === undefined) this.#widelyShared.clear();
      await this.#deps.slices.forEach(changed ?? this.#allContents(), (id) => {
        const [before, after] = [contents.keysOf(id), this.#lookUp(id)];
        contents.set(id, after);
        for (const path of [...before, ...after]) directories.set(path, contents.has(path) || undefined);
        if (after.length > namesMax / 2) this.#widelyShared.add(id);
        else this.#widelyShared.delete(id);
      });
      [this.#contents, this.#directories] = [contents, directories];
    });
  }

  *#allContents(): Generator<FileVersionId> {
    for (const { id } of this.#deps.blockMap.versions(pageVersions)) yield id;
  }

  #lookUp(id: FileVersionId): Path[] {
    const { inodeId, contentVersion } = parseFileVersionId(id);
    if (this.#deps.blockMap.holders(inodeId, contentVersion).length === 0) return [];
    return this.#deps.namespace
      .places(id, Number.POSITIVE_INFINITY)
      .flatMap(({ path }) => (marksModel(baseName(path)) ? (parentPath(path) ?? rootPath) : []));
  }

  #noteContent(id: FileVersionId): void {
    if ((this.#changed?.add(id).size ?? 0) > changesMax) this.#changed = undefined;
  }

  /** Notes the contents that may have a new path. */
  #noteChanges(): void {
    const { changes, namespace, files } = this.#deps;
    const all = changes.contentsIndex > this.#seenIndex ? undefined : changes.since(this.#seenIndex);
    this.#seenIndex = changes.index;
    if (all === undefined || all.some(({ kind }) => kind === "tree")) this.#changed = undefined;
    for (const { path } of all ?? []) {
      const status = this.#changed !== undefined && marksModel(baseName(path)) ? namespace.find(path) : undefined;
      const file = status && files.describe(status);
      if (file !== undefined) this.#noteContent(file.id);
    }
  }
}
