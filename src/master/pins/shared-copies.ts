/**
 * Finds the copies that `free` must leave, because a cached version outside its path has the same content.
 * It stands in for workers that cannot say so themselves (version-drops.ts), such as those before 0.13.0.
 *
 * A version whose files are all shared stays complete after its `free`. The leader therefore remembers the freed files,
 * which keep no copy until their next load. After an election, such a version has to be freed again.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { Models } from "../models/models.ts";
import type { BlockMap } from "../workers/block-map.ts";

type Dependencies = {
  readonly models: Pick<Models, "cached">;
  readonly blockMap: Pick<BlockMap, "holders" | "isComplete">;
};
type Files = readonly FileDescriptor[];

const freedFilesMax = 10_000;

export class SharedCopies {
  readonly #deps: Dependencies;
  readonly #freed = new BoundedMap<Path, FileVersionId>({ entriesMax: freedFilesMax });

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Call for every `free`, because a later one may need a guess although this one does not. */
  noteFree(shared: Files): void {
    for (const file of shared) this.#freed.set(file.path, file.id);
  }

  /** Returns whether a worker's copy of one of these `shared` files at `path` must stay. */
  async guess(path: Path, shared: Files): Promise<(worker: WorkerId, id: FileVersionId) => boolean> {
    const ids = new Set(shared.map(({ id }) => id));
    const keepers = new Map<FileVersionId, ReadonlySet<WorkerId>[]>();
    for (const model of await this.#deps.models.cached()) {
      if (isWithin(model.path, path) || isWithin(path, model.path)) continue;
      for (const { files: own } of [model, ...model.subsets]) {
        const used = own.filter((file) => ids.has(file.id) && this.#freed.get(file.path) !== file.id);
        const workers = new Set(used[0] && this.#holders(used[0]).filter((worker) => this.#hasAll(worker, own)));
        if (workers.size > 0) for (const { id } of used) appendTo(keepers, id, workers);
      }
    }
    return (worker, id) => keepers.get(id)?.some((workers) => workers.has(worker)) === true;
  }

  noteLoad(path: Path): void {
    for (const [freed] of [...this.#freed]) if (isWithin(freed, path)) this.#freed.delete(freed);
  }

  #holders({ inodeId, contentVersion }: FileDescriptor): WorkerId[] {
    return this.#deps.blockMap.holders(inodeId, contentVersion);
  }

  #hasAll(worker: WorkerId, files: Files): boolean {
    const { blockMap } = this.#deps;
    return files.every(
      (file) => file.sizeBytes === 0 || blockMap.isComplete(worker, file.inodeId, file.contentVersion),
    );
  }
}
