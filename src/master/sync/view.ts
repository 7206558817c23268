/** The read-only view of the namespace that metadata sync uses, and its implementation. */

import type { FileStatus } from "../../base/file.ts";
import type { InodeId, MountId } from "../../base/ids.ts";
import { joinPath, type Path } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { KnownChild } from "./listing-merge.ts";

export type SyncedMount = {
  readonly id: MountId;
  readonly path: Path;
  readonly uri: string;
  readonly options: Readonly<Record<string, string>>;
  readonly readOnly: boolean;
  /** The under store directory that the mount exposes, and the cluster time when that was last confirmed. */
  readonly root?: string;
  readonly rootMs?: number;
};

export type SyncedInode = {
  readonly inodeId: InodeId;
  readonly kind: "file" | "directory";
  /** False while the file is being written through Headpond. Listings do not apply to it then. */
  readonly complete: boolean;
  /** For a directory: cluster time of its last complete listing, or 0. */
  readonly syncedMs: number;
  readonly childCount?: number | undefined;
  /** The inode is a mount point, so its subtree comes from another under store. */
  readonly isMount: boolean;
  readonly mountPath: Path | undefined;
};

export interface SyncView {
  /** Counts applied commands. */
  readonly version: number;
  /** The mount's current state. */
  mount(id: MountId): SyncedMount | undefined;
  inode(path: Path): SyncedInode | undefined;
  /** Whether a change to the path or an ancestor is in progress in the under store, which makes listings unreliable. */
  isChanging(path: Path): boolean;
  child(directory: Path, name: string): KnownChild | undefined;
  /** At most `limit` children after `afterName`, in name order. Throws `not-found` if the directory is gone. */
  children(directory: Path, afterName: string | undefined, limit: number): readonly KnownChild[];
}

export class NamespaceSyncView implements SyncView {
  readonly #namespace: Namespace;

  constructor(namespace: Namespace) {
    this.#namespace = namespace;
  }

  get version(): number {
    return this.#namespace.version;
  }

  mount(id: MountId): SyncedMount | undefined {
    return this.#namespace.mountWithSecrets(id);
  }

  inode(path: Path): SyncedInode | undefined {
    const status = this.#namespace.find(path);
    if (status === undefined) return undefined;
    const { inodeId, kind, complete, childCount } = status;
    const syncedMs = kind === "directory" ? this.#namespace.syncedMs(inodeId) : 0;
    return { inodeId, kind, complete, childCount, syncedMs, isMount: status.mount === path, mountPath: status.mount };
  }

  isChanging(path: Path): boolean {
    return this.#namespace.isChanging(path);
  }

  child(directory: Path, name: string): KnownChild | undefined {
    const status = this.#namespace.find(joinPath(directory, name));
    return status === undefined ? undefined : knownChild(status);
  }

  children(directory: Path, afterName: string | undefined, limit: number): readonly KnownChild[] {
    return this.#namespace.list(directory, { limit, afterName }).map(knownChild);
  }
}

function knownChild(status: FileStatus): KnownChild {
  return {
    name: status.path.slice(status.path.lastIndexOf("/") + 1),
    kind: status.kind,
    sizeBytes: status.sizeBytes,
    etag: status.etag ?? "",
    hasDigest: status.digest !== undefined,
    complete: status.complete,
  };
}
