/**
 * The driver's durable state: one directory for each volume (docs/formats/csi.md). It is in the worker's cache
 * directory, so that a volume's record and its lease are lost together or not at all.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { type Disk, readTextFile, replaceFile } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { VolumeRequest } from "./volume-request.ts";

/** A model that the pod's service account was allowed to read. */
export type AdmittedModel = {
  /** Its namespace path. An alias only if the alias selects one of several commits at its path. */
  readonly path: Path;
  /** `org/name`, and the revision that the pod asked for: how Hub clients look it up. */
  readonly name: string;
  readonly revision?: string;
  /** The alias that the name goes through, if a rollback can move it. */
  readonly alias?: Path;
  /** The commit of a version directory that an alias or the pod has chosen. A load may find that it has changed. */
  readonly chosen?: string;
  /** For a model from the Hub: `hf://org/name@COMMIT`. */
  readonly hubUri?: string;
  /** If the name fixes a commit of a directory that can be overwritten: its id for Hub clients, and the cluster's own. */
  readonly fixed?: { readonly commit: string; readonly version: string };
};

/** A model's directory on this node. `path` is never an alias. */
export type ExportedModel = { readonly worker: WorkerId; readonly path: Path; readonly directory: string };

/** A version that this node's worker has. `path` is never an alias. */
export type CachedModel = {
  readonly worker: WorkerId;
  readonly path: Path;
  readonly version: string;
  readonly subset?: string;
};

/** The commit that a lazy volume shows through FUSE. */
export type PinnedCommit = {
  /** Never an alias. */
  readonly path: Path;
  /** The commit in the namespace. */
  readonly version: string;
  /** The commit as Hub clients and leases name it. Differs from `version` for a model from the Hub. */
  readonly commit: string;
};

export type VolumeRecord = Omit<VolumeRequest, "credentials"> & {
  readonly format: 1;
  readonly id: string;
  readonly leaseKey: string;
  /** Equal for volumes with the same service account, model, selection and Hub token. */
  readonly accessHash: string;
  readonly model?: AdmittedModel | undefined;
  /** The load that was started for it. */
  readonly jobId?: JobId | undefined;
  /** Written before the lease is acquired, unless `exported` is known. */
  readonly cached?: CachedModel | undefined;
  /** The directory that the volume leases. */
  readonly exported?: ExportedModel | undefined;
  /** The commit that is mounted, as Hub clients know it. */
  readonly commit?: string;
  /** The `identity` of the layers that are mounted. */
  readonly layers?: string;
  /** Identify the leases of what the pod has downloaded through its mirror. Each is written before it is acquired. */
  readonly fetched?: readonly string[];
  /** The commits that the moving names of adapters have on the pod's mirror. */
  readonly adapters?: readonly (readonly [name: string, commit: string])[];
  /** The kubelet has its answer ahead of the model's directory. False again once that is mounted. */
  readonly isPublished?: boolean;
  /** Written before the FUSE mount is made, once the pod was allowed to read the model and to load it. */
  readonly pinned?: PinnedCommit;
  /** The load has ended, but its directory cannot replace the FUSE mount. */
  readonly staysLazy?: true;
  /** It is unmounted, and only its lease remains to be released. */
  readonly isRemoved?: boolean;
};

/** The key of a lease in `fetched`. */
export function fetchedLeaseKey({ leaseKey }: VolumeRecord, id: string): string {
  return `${leaseKey}-${id}`;
}

type Dependencies = {
  /** Creates files that only their owner can read: records contain the keys of leases. */
  readonly disk: Disk;
  readonly directory: string;
  readonly logger: Logger;
};

export class VolumeStore {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  directoryOf(id: string): string {
    return `${this.#deps.directory}/${id}`;
  }

  /** Unreadable records are logged and skipped. */
  async load(): Promise<VolumeRecord[]> {
    const { disk, directory, logger } = this.#deps;
    await disk.makeDirectory(directory);
    await disk.syncDirectory(directory.slice(0, directory.lastIndexOf("/")) || "/");
    const records: VolumeRecord[] = [];
    for (const id of await disk.list(directory)) {
      try {
        // Without a record, nothing was mounted or leased yet.
        if (!(await disk.list(this.directoryOf(id))).includes("volume.json")) await this.remove(id);
        else records.push(await this.#read(id));
      } catch (error) {
        logger.error("could not read a volume's record: its lease must be released by hand", { id, error });
      }
    }
    return records;
  }

  async save(record: VolumeRecord): Promise<void> {
    const { disk, directory } = this.#deps;
    await disk.makeDirectory(this.directoryOf(record.id));
    await replaceFile(disk, `${this.directoryOf(record.id)}/volume.json`, Buffer.from(JSON.stringify(record)));
    await disk.syncDirectory(directory);
  }

  /** Nothing may be mounted in its directory. */
  remove(id: string): Promise<void> {
    return this.#deps.disk.removeTree(this.directoryOf(id));
  }

  async #read(id: string): Promise<VolumeRecord> {
    const path = `${this.directoryOf(id)}/volume.json`;
    const record = JSON.parse(await readTextFile(this.#deps.disk, path)) as VolumeRecord;
    if (record.format === 1 && record.id === id) return record;
    throw new HeadpondError("corrupt", `${path} is not a volume record of format 1`);
  }
}
