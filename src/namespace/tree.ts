/**
 * Path resolution, and the primitive tree changes that all commands use: add, move, detach and free. They maintain the
 * parents' versions, counts and times, and the path cache.
 */

import { BoundedMap } from "../base/bounded-map.ts";
import type { InodeId, MountId } from "../base/ids.ts";
import { joinPath, lastSlash, type Path, pathNames, rootPath } from "../base/path.ts";
import { quote } from "../base/quote.ts";
import { ArchiveBacklog } from "./archive-backlog.ts";
import type { Failed, RevisionFile } from "./command.ts";
import { Contents } from "./contents.ts";
import { fail, nameProblem, pathProblem } from "./failure.ts";
import { Inode } from "./inode.ts";
import { detachedPrefix, keptVersionPrefix, revisionPrefix, rowKey, ttlPrefix } from "./keys.ts";
import { PolicyTable } from "./policy.ts";
import { type MountRow, Registry } from "./registry.ts";
import { StagedWrites } from "./staged-writes.ts";
import type { State } from "./state.ts";

export type NewInode = { readonly mode: number; readonly owner: string; readonly group: string };

export type Place = {
  readonly path: Path;
  readonly mount: Pick<MountRow, "id" | "path" | "root">;
  readonly isPast: boolean;
};

export class Tree {
  readonly state: State;
  readonly registry: Registry;
  readonly contents: Contents;
  readonly writes: StagedWrites;
  readonly archives: ArchiveBacklog;
  readonly policies: PolicyTable;
  /** Recently resolved paths. An entry counts only while its inode is in memory. */
  readonly #directories: BoundedMap<string, Inode>;

  constructor(state: State, cachedDirectoriesMax: number) {
    this.state = state;
    this.registry = new Registry(state.rows);
    this.policies = new PolicyTable(state.rows);
    this.contents = new Contents(state, this.registry, this.policies);
    this.writes = new StagedWrites(state.rows);
    this.archives = new ArchiveBacklog(state.rows);
    this.#directories = new BoundedMap({ entriesMax: cachedDirectoriesMax });
  }

  resolve(path: Path): Inode | undefined {
    if (path === rootPath) return this.state.root;
    const slash = lastSlash(path);
    const parent = this.directoryAt(path, slash);
    return parent === undefined ? undefined : this.state.inodes.child(parent, path.slice(slash + 1));
  }

  /** Like `resolve`, for immediate read-only use (`InodeTable.peek`). */
  peek(path: Path): Inode | undefined {
    if (path === rootPath) return this.state.root;
    const slash = lastSlash(path);
    const parent = this.directoryAt(path, slash);
    return parent === undefined ? undefined : this.state.inodes.peek(parent, path.slice(slash + 1));
  }

  directory(path: Path): Inode | undefined {
    return path === rootPath ? this.state.root : this.directoryAt(path, path.length);
  }

  /** The directory that the first `length` characters of a path name; 0: the root. */
  directoryAt(path: Path, length: number): Inode | undefined {
    if (length === 0) return this.state.root;
    const own = path.slice(0, length) as Path;
    const cached = this.#directories.get(own);
    if (cached?.live === true && !cached.removed) {
      cached.referenced = true;
      return cached;
    }
    const inode = this.resolve(own);
    if (inode?.isDirectory !== true) return undefined;
    this.#directories.set(own, inode);
    return inode;
  }

  /** The error for a `path` that does not resolve to the wanted inode. */
  missing(path: Path): Failed {
    let at: Path = rootPath;
    for (const name of pathNames(path)) {
      const inode = this.resolve(at);
      if (inode === undefined) break;
      if (!inode.isDirectory)
        return fail("not-a-directory", `${quote(at)} is ${nounOf(inode)}: ${quote(path)} cannot be below it`);
      at = joinPath(at, name);
    }
    const inode = this.resolve(at);
    if (inode !== undefined) return fail("not-a-directory", `${quote(path)} is ${nounOf(inode)}`);
    return fail(
      "not-found",
      at === path ? `no such path: ${quote(path)}` : `no such path: ${quote(path)} (${quote(at)} is missing)`,
    );
  }

  /** An inode's path; undefined once it or an ancestor was removed. */
  pathOf(inode: Inode): Path | undefined {
    if (inode.id === 1) return rootPath;
    let path = "";
    let at: Inode | undefined = inode;
    while (at !== undefined && at.id !== 1) {
      if (at.parentId === 0) return undefined;
      path = `/${at.name}${path}`;
      at = this.state.inodes.parentOf(at);
    }
    return at === undefined ? undefined : (path as Path);
  }

  /** An inode's location in a mount, including a previous root that is still readable. */
  placeOf(inode: Inode): Place | undefined {
    let at = inode;
    let below = "";
    for (let parent = this.parentOf(at); parent !== undefined; parent = this.parentOf(at)) {
      below = `/${at.name}${below}`;
      at = parent;
    }
    const past = this.registry.pastRoot(at.id);
    if (past !== undefined) {
      const { mountId: id, path, root } = past;
      return { path: `${path}${below}` as Path, mount: { id, path, root }, isPast: true };
    }
    const mount = at.id === 1 ? this.registry.mount(this.mountIdOf(inode)) : undefined;
    return mount === undefined ? undefined : { path: below as Path, mount, isPast: false };
  }

  parentOf(inode: Inode): Inode | undefined {
    return this.state.inodes.parentOf(inode);
  }

  /** The mount that contains an inode. A mount point belongs to its own mount. */
  mountIdOf(inode: Inode): MountId {
    if (inode.isDirectory) return this.state.inodes.mountIdBelow(inode);
    const parent = this.parentOf(inode);
    return parent === undefined ? (0 as MountId) : this.state.inodes.mountIdBelow(parent);
  }

  /** Creates the missing directories of `path`. */
  makeDirectories(path: Path, like: NewInode): Inode | Failed {
    const existing = this.resolve(path);
    if (existing !== undefined) {
      return existing.isDirectory ? existing : fail("not-a-directory", `${quote(path)} is ${nounOf(existing)}`);
    }
    const problem = pathProblem(path);
    if (problem !== undefined) return fail("invalid", problem);
    const names = pathNames(path);
    // All names are checked first: a refused command leaves nothing behind.
    for (const name of names) {
      const wrong = nameProblem(name);
      if (wrong !== undefined) return fail("invalid", wrong);
    }
    let at: Path = rootPath;
    let directory = this.state.root;
    for (const name of names) {
      const child = this.state.inodes.child(directory, name);
      at = joinPath(at, name);
      if (child === undefined) directory = this.add(directory, name, true, like);
      else if (child.isDirectory) directory = child;
      else return fail("not-a-directory", `${quote(at)} is ${nounOf(child)}: ${quote(path)} cannot be below it`);
    }
    return directory;
  }

  /** Adds an inode under a free, validated name. The caller sets its other fields at once. */
  add(parent: Inode, name: string, isDirectory: boolean, like: NewInode): Inode {
    const { inodes, header } = this.state;
    const inode = new Inode(this.state.newInodeId(), isDirectory);
    inode.parentId = parent.id;
    inode.parent = parent;
    inode.name = name;
    inode.version = header.version;
    inode.mode = like.mode;
    inode.owner = like.owner;
    inode.group = like.group;
    inode.createdMs = header.nowMs;
    inode.modifiedMs = header.nowMs;
    if (isDirectory) header.directoryCount++;
    else header.fileCount++;
    inodes.insert(inode, parent);
    this.#countChild(parent, 1);
    return inode;
  }

  /** Moves an inode to a free name. */
  move(inode: Inode, parent: Inode, name: string): void {
    const { inodes, header } = this.state;
    const from = this.parentOf(inode) as Inode;
    inodes.unlink(from, inode.name);
    inodes.link(parent, name, inode.id);
    inodes.touch(inode);
    inode.parentId = parent.id;
    inode.name = name;
    inode.version = header.version;
    this.#countChild(from, -1);
    from.childRemovedVersion = header.version;
    this.#countChild(parent, 1);
    if (inode.isDirectory) this.changedTree();
  }

  /**
   * Removes an inode and its subtree from the tree at once. Its children are reclaimed later, in slices. `bySync`: the
   * under store no longer has it, so no listing can bring it back by mistake.
   */
  detach(inode: Inode, bySync: boolean): void {
    const parent = this.parentOf(inode) as Inode;
    if (!bySync) {
      this.state.inodes.touch(parent);
      parent.childRemovedVersion = this.state.header.version;
    }
    this.takeOut(inode);
    if (inode.childCount === 0) {
      this.free(inode);
      return;
    }
    this.state.rows.set(rowKey(detachedPrefix, inode.id), Buffer.alloc(0));
    this.changedTree();
  }

  /** Like `detach`, but the caller is responsible for the inode and its subtree. */
  takeOut(inode: Inode): void {
    const { inodes, header } = this.state;
    const parent = this.parentOf(inode) as Inode;
    inodes.unlink(parent, inode.name);
    this.#countChild(parent, -1);
    inodes.touch(inode);
    inode.parentId = 0;
    inode.version = header.version;
  }

  /** Frees an inode that no longer has a name or children. */
  free(inode: Inode): void {
    const { inodes, header, rows } = this.state;
    if (inode.ttlExpiresMs !== 0) rows.set(rowKey(ttlPrefix, inode.ttlExpiresMs, inode.id), undefined);
    if (inode.isDirectory) {
      header.directoryCount--;
      // Those of a mount's own directory outlive its roots.
      if (this.registry.directoryOfRevisions(inode.id) === inode.id) this.dropRevisions(inode.id, 0);
    } else {
      this.contents.leave(inode);
      // Files outside mounts have no etag.
      if (inode.etag !== "") this.archives.setFile(inode.id, undefined);
      header.fileCount--;
      header.sizeBytes -= inode.sizeBytes;
    }
    inodes.remove(inode);
  }

  /** Forgets all but the last `keep` revisions of a directory. */
  dropRevisions(directoryId: InodeId, keep: number): void {
    const { rows } = this.state;
    const kept = rows.list(rowKey(revisionPrefix, directoryId), Number.POSITIVE_INFINITY);
    for (const { key, value } of kept.slice(0, Math.max(0, kept.length - keep))) {
      const number = key.readUIntBE(7, 6);
      const { files } = JSON.parse(value.toString("utf8")) as { files: readonly RevisionFile[] };
      for (const { inodeId, contentVersion } of files) {
        rows.set(rowKey(keptVersionPrefix, inodeId, contentVersion, directoryId, number), undefined);
      }
      rows.set(key, undefined);
      for (const file of files) this.contents.dropped(file);
    }
  }

  /** A directory was moved or removed, or changed what its children inherit. */
  changedTree(): void {
    this.state.inodes.epoch++;
    this.#directories.clear();
  }

  #countChild(parent: Inode, change: 1 | -1): void {
    const { inodes, header } = this.state;
    inodes.touch(parent);
    parent.childCount += change;
    parent.version = header.version;
    parent.modifiedMs = header.nowMs;
  }
}

/** Parent and name of a path other than `/`. */
export function splitPath(path: Path): { readonly parent: Path; readonly name: string } {
  const slash = lastSlash(path);
  return { parent: slash === 0 ? rootPath : (path.slice(0, slash) as Path), name: path.slice(slash + 1) };
}

/** For messages about an inode that is not a directory. */
function nounOf({ linkTarget }: Inode): string {
  return linkTarget === "" ? "a file" : "a symbolic link";
}
