/**
 * Ends the retries of an automatic load whose store keeps sending wrong bytes, because each is paid for in full. They
 * resume when its files change, when any worker has an intact copy of the wrong one, and under a new leader.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { CopyTask, Demand } from "./demand.ts";

/** More than one, so that a minute of damage in transfer needs no operator. */
const attemptsMax = 3;
const rememberedMax = 100_000;

type Dependencies = {
  readonly blockMap: Pick<BlockMap, "holders" | "isComplete">;
  readonly files: Pick<TreeFiles, "isInWorkerStorage">;
};

export class CorruptLoads {
  readonly #deps: Dependencies;
  readonly #attempts = new BoundedMap<string, number>({ entriesMax: rememberedMax });

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  noteEnded(demand: Demand, { failed }: JobStatus): void {
    // With a `problem`, the leader has found the damage, and a retry only asks it whether that has been repaired.
    const wrong = failed.filter(({ code, problem }) => code === "corrupt" && problem === undefined);
    if (wrong.length === 0 || demand.files.some((file) => this.#deps.files.isInWorkerStorage(file))) return;
    const sources = this.#sourcesOf(demand);
    for (const key of new Set(wrong.map(({ worker }) => `${worker} ${sources}`)))
      this.#attempts.set(key, (this.#attempts.get(key) ?? 0) + 1);
  }

  /** The task's workers that have attempts left. */
  eligible({ demand, workers }: CopyTask): readonly WorkerId[] {
    if (this.#attempts.size === 0 || workers.length === 0) return workers;
    const sources = this.#sourcesOf(demand);
    return workers.filter((id) => (this.#attempts.get(`${id} ${sources}`) ?? 0) < attemptsMax);
  }

  /** Identifies the contents, and which of them a peer could supply. */
  #sourcesOf({ files }: Demand): string {
    const { blockMap } = this.#deps;
    const rows = files.map(({ id, inodeId, contentVersion, digest }) => [
      id,
      digest?.value,
      blockMap.holders(inodeId, contentVersion).some((worker) => blockMap.isComplete(worker, inodeId, contentVersion)),
    ]);
    return digestHex("sha1", rows.join());
  }
}
