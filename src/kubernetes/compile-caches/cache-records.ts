/** The records of mounted compile caches, for a restarted driver: one file for each (docs/formats/csi.md). */

import type { ArtifactKey } from "../../artifacts/artifact-key.ts";
import type { ArtifactOwner } from "../../artifacts/artifact-sets.ts";
import { type Disk, readTextFile, replaceFile, unlinkIfThere } from "../../io/disk/disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import type { PodCache } from "./pod-keys.ts";

export type CacheRecord = PodCache & {
  readonly format: 1;
  /** The pod's token had `write` at the mount. The save comes after its expiry, so the node does it. */
  readonly maySave: boolean;
  readonly restoredBytes: number;
  /** The set that the pod has restored, saved, or found saved. It does not expire while the pod exists. */
  readonly set?: { readonly owner: ArtifactOwner; readonly key: ArtifactKey };
  /** The id of the restored set. */
  readonly restoredId?: string;
  /** The engine kept crashing with that set, and has got an empty directory. */
  readonly isEmptied?: true;
  /** Nothing more will be saved. */
  readonly isFinished?: true;
};

type Dependencies = { readonly disk: Disk; readonly directory: string; readonly logger: Logger };

/** A lost record costs only a save, so failures are logged. */
export class CacheRecords {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  async load(): Promise<CacheRecord[]> {
    const { disk, directory } = this.#deps;
    // The first record creates the directory.
    const names = await disk.list(directory).catch(() => []);
    const records: CacheRecord[] = [];
    for (const path of names.map((name) => `${directory}/${name}`)) {
      try {
        const record = JSON.parse(await readTextFile(disk, path)) as CacheRecord;
        if (record.format === 1 && path === this.#pathOf(record.target)) records.push(record);
      } catch (error) {
        this.#warn(error);
      }
    }
    return records;
  }

  async save(record: CacheRecord): Promise<void> {
    const { disk, directory } = this.#deps;
    try {
      await disk.makeDirectory(directory);
      await replaceFile(disk, this.#pathOf(record.target), Buffer.from(JSON.stringify(record)));
    } catch (error) {
      this.#warn(error);
    }
  }

  async remove(target: string): Promise<void> {
    await unlinkIfThere(this.#deps.disk, this.#pathOf(target)).catch(this.#warn);
  }

  #pathOf(target: string): string {
    return `${this.#deps.directory}/${digestHex("sha256", target).slice(0, 32)}.json`;
  }

  readonly #warn = (error: unknown): void =>
    this.#deps.logger.warn("could not access a compile cache's record", { error });
}
