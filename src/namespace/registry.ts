/**
 * Mounts and open intents, decoded and in memory beside their rows, because every change asks for them.
 */

import type { ErrorDocument } from "../base/errors.ts";
import type { FileVersionId, InodeId, MountId } from "../base/ids.ts";
import { isWithin, type Path, parentPath, relativePath } from "../base/path.ts";
import { PathMap } from "../base/path-index.ts";
import type { Origin, WrittenContent } from "./command.ts";
import { detachedPrefix, intentPrefix, mountPrefix, pastRootPrefix, rowKey } from "./keys.ts";
import type { RowTable } from "./row-table.ts";

export type MountRow = {
  readonly id: MountId;
  readonly path: Path;
  readonly inodeId: InodeId;
  readonly uri: string;
  readonly options: Readonly<Record<string, string>>;
  readonly secretOptions: readonly string[];
  readonly readOnly: boolean;
  /** Whether the mount created its directory, in which case unmounting removes it. */
  readonly madeDirectory: boolean;
  /**
   * Number of path components below the mount that identify a file's repository (`UnderStoreTraits`). Absent if the
   * whole mount is one repository.
   */
  readonly repositoryDepth?: number;
  /** The directory of the store that is shown (`UnderStore.currentRoot`); absent: all of it. */
  readonly root?: string;
  /** When the root was last confirmed, by the state's clock, and the state's `version` when it became the root. */
  readonly rootMs?: number;
  readonly rootVersion?: number;
  /** Under which directory's id the revisions of the mount's own are kept: that of the first root. */
  readonly revisionsId?: InodeId;
};

/** A mount's previous root, which stays readable for a while for reads in progress. */
export type PastRoot = {
  readonly inodeId: InodeId;
  readonly mountId: MountId;
  readonly path: Path;
  readonly root: string;
  readonly untilMs: number;
};

/** The under store key of a path. All keys are derived here. */
export function keyOf({ path: mountPath, root = "" }: Pick<MountRow, "path" | "root">, path: Path): string {
  const below = relativePath(path, mountPath);
  if (root === "" || below === "") return root + below;
  return `${root}/${below}`;
}

/** A change under a mount that is not complete: the under store may or may not have it yet. */
export type Intent = {
  readonly id: number;
  readonly kind: "create" | "mkdir" | "symlink" | "remove" | "rename" | "publish";
  readonly mountId: MountId;
  readonly path: Path;
  /** Relative to the mount. */
  readonly key: string;
  /** For a rename. */
  readonly toPath?: Path;
  readonly toKey?: string;
  /** The inode that is created, removed or renamed. Absent for a mkdir or symlink. */
  readonly inodeId?: InodeId;
  readonly isDirectory: boolean;
  /** For a create: the content being written. */
  readonly contentVersion?: number;
  /** For a remove. */
  readonly recursive?: boolean;
  /** For a rename. */
  readonly replace?: boolean;
  /** For a mkdir. */
  readonly ownership?: { readonly mode: number; readonly owner: string; readonly group: string };
  readonly attributes?: Readonly<Record<string, string>>;
  /** For a symlink. */
  readonly linkTarget?: string;
  /** For a publish: the staged write, and the conditions that the under store checks against outside writers. */
  readonly publish?: {
    readonly id: FileVersionId;
    readonly content: WrittenContent;
    readonly receipt: string;
    readonly ifAbsent?: boolean;
    readonly ifEtag?: string;
  };
  readonly startedMs: number;
  readonly origin?: Origin;
  readonly requestId?: string;
};

export const intentsMax = 100_000;

export class Registry {
  mountChanges = 0;
  readonly #rows: RowTable;
  readonly #mounts = new Map<number, MountRow>();
  readonly #byPath = new PathMap<MountRow>();
  readonly #byInode = new Map<number, MountRow>();
  readonly #byRevisions = new Map<number, MountRow>();
  #sorted: readonly MountRow[] | undefined;
  /** By inode, the oldest first. */
  readonly #pastRoots = new Map<number, PastRoot>();
  readonly #intents = new Map<number, Intent>();
  /** Intents by each path that they lock. */
  readonly #held = new Map<Path, Intent>();

  constructor(rows: RowTable) {
    this.#rows = rows;
    for (const { value } of rows.list(mountPrefix, Number.POSITIVE_INFINITY)) {
      this.#rememberMount(JSON.parse(value.toString("utf8")) as MountRow);
    }
    for (const { value } of rows.list(pastRootPrefix, Number.POSITIVE_INFINITY)) {
      const past = JSON.parse(value.toString("utf8")) as PastRoot;
      this.#pastRoots.set(past.inodeId, past);
    }
    for (const { value } of rows.list(intentPrefix, Number.POSITIVE_INFINITY)) {
      this.#remember(JSON.parse(value.toString("utf8")) as Intent);
    }
  }

  get mountCount(): number {
    return this.#mounts.size;
  }

  /** In the order of their ids. The same array until a mount changes. */
  mounts(): readonly MountRow[] {
    this.#sorted ??= [...this.#mounts.values()].sort((a, b) => a.id - b.id);
    return this.#sorted;
  }

  mount(id: number): MountRow | undefined {
    return this.#mounts.get(id);
  }

  mountAt(path: Path): MountRow | undefined {
    return this.#byPath.get(path);
  }

  /** The innermost mount that holds `path`, which need not exist. */
  mountHolding(path: Path): MountRow | undefined {
    for (let at: Path | undefined = path; at !== undefined && this.#byPath.size > 0; at = parentPath(at)) {
      const mount = this.#byPath.get(at);
      if (mount !== undefined) return mount;
    }
    return undefined;
  }

  /** A mount at or below `path`: such a directory can be neither moved nor removed. */
  mountWithin(path: Path): MountRow | undefined {
    return this.mountsWithin(path)[0];
  }

  /** The mounts at or below `path`, in the order of their ids. */
  mountsWithin(path: Path): MountRow[] {
    return this.#byPath.within(path).sort((a, b) => a.id - b.id);
  }

  /** Adds or replaces a mount. */
  setMount(mount: MountRow): void {
    this.mountChanges++;
    this.#forgetMount(mount.id);
    this.#rememberMount(mount);
    this.#rows.set(rowKey(mountPrefix, mount.id), Buffer.from(JSON.stringify(mount)));
  }

  removeMount(id: MountId): void {
    for (const past of this.pastRootsOf(id)) this.leavePastRoot(past);
    this.mountChanges++;
    this.#forgetMount(id);
    this.#rows.set(rowKey(mountPrefix, id), undefined);
  }

  #rememberMount(mount: MountRow): void {
    this.#sorted = undefined;
    this.#mounts.set(mount.id, mount);
    this.#byPath.set(mount.path, mount);
    this.#byInode.set(mount.inodeId, mount);
    if (mount.revisionsId !== undefined) this.#byRevisions.set(mount.revisionsId, mount);
  }

  #forgetMount(id: MountId): void {
    const mount = this.#mounts.get(id);
    if (mount === undefined) return;
    this.#sorted = undefined;
    this.#mounts.delete(id);
    this.#byPath.set(mount.path, undefined);
    this.#byInode.delete(mount.inodeId);
    if (mount.revisionsId !== undefined) this.#byRevisions.delete(mount.revisionsId);
  }

  pastRoot(inodeId: number): PastRoot | undefined {
    return this.#pastRoots.get(inodeId);
  }

  /** The newest last. */
  pastRootsOf(mountId: MountId): PastRoot[] {
    return [...this.#pastRoots.values()].filter((past) => past.mountId === mountId);
  }

  addPastRoot(past: PastRoot): void {
    this.#pastRoots.set(past.inodeId, past);
    this.#rows.set(rowKey(pastRootPrefix, past.inodeId), Buffer.from(JSON.stringify(past)));
  }

  /** Its tree is to be reclaimed. */
  leavePastRoot({ inodeId }: PastRoot): void {
    this.#pastRoots.delete(inodeId);
    this.#rows.set(rowKey(pastRootPrefix, inodeId), undefined);
    this.#rows.set(rowKey(detachedPrefix, inodeId), Buffer.alloc(0));
  }

  /** Leaves those whose time is over. */
  leavePastRoots(nowMs: number): void {
    for (const past of this.#pastRoots.values()) if (past.untilMs <= nowMs) this.leavePastRoot(past);
  }

  /** The id under which a directory's revisions are stored. */
  revisionsId(directoryId: InodeId): InodeId {
    const mount = this.#byInode.get(directoryId) ?? this.#mounts.get(this.#pastRoots.get(directoryId)?.mountId ?? 0);
    return mount?.revisionsId ?? directoryId;
  }

  /** The directory whose revisions are stored under this id. */
  directoryOfRevisions(revisionsId: number): number {
    return this.#byRevisions.get(revisionsId)?.inodeId ?? revisionsId;
  }

  get intentCount(): number {
    return this.#intents.size;
  }

  /** In the order of their ids, which is that of their beginning. */
  intents(): Intent[] {
    return [...this.#intents.values()].sort((a, b) => a.id - b.id);
  }

  intent(id: number): Intent | undefined {
    return this.#intents.get(id);
  }

  intentAt(path: Path): Intent | undefined {
    return this.#held.get(path);
  }

  /** An intent that holds `path` or changes a directory above it. */
  intentAbove(path: Path): Intent | undefined {
    if (this.#intents.size === 0) return undefined;
    let at: Path | undefined = path;
    while (at !== undefined) {
      const intent = this.#held.get(at);
      if (intent !== undefined) return intent;
      at = parentPath(at);
    }
    return undefined;
  }

  /** The oldest intent that holds `path`, something above or something below it. */
  intentTouching(path: Path): Intent | undefined {
    let first: Intent | undefined = this.intentAbove(path);
    if (first !== undefined || this.#intents.size === 0) return first;
    for (const [held, intent] of this.#held) {
      if (isWithin(held, path) && (first === undefined || intent.id < first.id)) first = intent;
    }
    return first;
  }

  addIntent(intent: Intent): void {
    this.#remember(intent);
    this.#rows.set(rowKey(intentPrefix, intent.id), Buffer.from(JSON.stringify(intent)));
  }

  removeIntent(intent: Intent): void {
    this.#intents.delete(intent.id);
    if (this.#held.get(intent.path) === intent) this.#held.delete(intent.path);
    if (intent.toPath !== undefined && this.#held.get(intent.toPath) === intent) this.#held.delete(intent.toPath);
    this.#rows.set(rowKey(intentPrefix, intent.id), undefined);
  }

  #remember(intent: Intent): void {
    this.#intents.set(intent.id, intent);
    this.#held.set(intent.path, intent);
    if (intent.toPath !== undefined) this.#held.set(intent.toPath, intent);
  }
}

/** The error for a change that `finish-intent` undoes without a reason. */
export const undoneError: ErrorDocument = {
  code: "under-store",
  message: "the under store refused the change",
  retryable: true,
  outcome: "none",
};
