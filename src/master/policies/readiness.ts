/** Finds the workers on which a version is READY: those that are live and cache all of its selected files. */

import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { PlacedWorker } from "../../base/models/placement.ts";
import type { PolicyDemand } from "../replication/demand.ts";
import { type Version, wantedFiles } from "../rollout/versions.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";

export type ReadinessDependencies = {
  readonly registry: Pick<WorkerRegistry, "live">;
  readonly blockMap: Pick<BlockMap, "holders" | "isComplete">;
};

export class Readiness {
  readonly #deps: ReadinessDependencies;

  constructor(dependencies: ReadinessDependencies) {
    this.#deps = dependencies;
  }

  /** Live workers with all selected files of a version. */
  readyOn(version: Pick<Version, "files" | "selected">): WorkerId[] {
    const files = wantedFiles(version);
    const [first] = files;
    // Most versions are not cached anywhere.
    const some = first === undefined ? [] : this.#deps.blockMap.holders(first.inodeId, first.contentVersion);
    if (some.length === 0) return [];
    const live = new Set(this.workers().map(({ id }) => id));
    return some.filter((id) => live.has(id) && files.every((file) => this.isComplete(id, file))).sort();
  }

  /** The number of a demand's workers that have all of its files. */
  copiesFor({ within, files }: Pick<PolicyDemand, "within" | "files">): number {
    return [...within].filter((id) => files.every((file) => this.isComplete(id, file))).length;
  }

  isComplete(worker: WorkerId, { inodeId, contentVersion }: FileDescriptor): boolean {
    return this.#deps.blockMap.isComplete(worker, inodeId, contentVersion);
  }

  workers(): PlacedWorker[] {
    return this.#deps.registry.live().map(({ id, address, labels }) => ({ id, place: address.place, labels }));
  }
}
