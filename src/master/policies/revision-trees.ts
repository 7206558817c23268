/**
 * Presents the files of a stored commit (master/models/revisions.ts) as a tree, for aliases that point to an
 * overwritten version. Commits are immutable, so trees are cached.
 */

import { blockSizeBytesDefault } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import type { InodeId } from "../../base/ids.ts";
import { joinPath, type Path } from "../../base/path.ts";
import type { RevisionFile } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { committedFile } from "../models/committed-files.ts";
import { type Revisions } from "../models/revisions.ts";
import type { BlockMap } from "../workers/block-map.ts";

const treesMax = 100;

/** By path, relative to the tree's root; `""` is the root itself. */
type Tree = {
  readonly files: ReadonlyMap<string, RevisionFile>;
  /** The names in each directory, in byte order. */
  readonly children: ReadonlyMap<string, readonly string[]>;
};

export class RevisionTrees {
  readonly #namespace: Pick<Namespace, "find" | "stat" | "revisions" | "mountWithSecrets">;
  readonly #blockMap: Pick<BlockMap, "cachedBytes">;
  readonly #revisions: Pick<Revisions, "idsTag">;
  readonly #trees = new BoundedMap<string, Tree>({ entriesMax: treesMax });

  constructor(dependencies: {
    readonly namespace: Pick<Namespace, "find" | "stat" | "revisions" | "mountWithSecrets">;
    readonly blockMap: Pick<BlockMap, "cachedBytes">;
    readonly revisions: Pick<Revisions, "idsTag">;
  }) {
    this.#revisions = dependencies.revisions;
    this.#namespace = dependencies.namespace;
    this.#blockMap = dependencies.blockMap;
  }

  /** All files of a commit. Throws `not-found` if the commit is no longer stored. */
  filesOf(root: Path, commit: string): FileDescriptor[] {
    return [...this.#tree(root, commit).files.values()].map((file) => committedFile(root, file));
  }

  /** Throws `not-found`, `is-a-directory`. */
  file(root: Path, commit: string, relative: string): FileDescriptor {
    const tree = this.#tree(root, commit);
    const file = tree.files.get(relative);
    if (file !== undefined) return committedFile(root, file);
    if (tree.children.has(relative)) throw new HeadpondError("is-a-directory", `${root}/${relative} is a directory`);
    throw missing(root, commit, relative);
  }

  /** The file in any retained commit that has this content. */
  withEtag(root: Path, relative: string, etag: string): FileDescriptor | undefined {
    const directory = this.#namespace.find(root);
    const commits = directory === undefined ? [] : this.#namespace.revisions(directory.inodeId);
    const file = commits.flatMap(({ files }) => files).findLast((each) => each.path === relative && each.etag === etag);
    return file && committedFile(root, file);
  }

  /** Throws `not-found`. */
  status(root: Path, commit: string, relative: string): FileStatus {
    return this.#statusOf(root, this.#tree(root, commit), commit, relative);
  }

  /** Listing a file yields the file itself. */
  *list(
    root: Path,
    commit: string,
    relative: string,
    options: { readonly recursive: boolean; readonly afterName?: string | undefined },
  ): Generator<FileStatus> {
    const tree = this.#tree(root, commit);
    const names = tree.children.get(relative);
    if (names === undefined) {
      yield this.#statusOf(root, tree, commit, relative);
      return;
    }
    const { afterName } = options;
    for (const name of names) {
      if (afterName !== undefined && compareBytes(name, afterName) <= 0) continue;
      const child = relative === "" ? name : `${relative}/${name}`;
      yield this.#statusOf(root, tree, commit, child);
      if (options.recursive && tree.children.has(child)) yield* this.list(root, commit, child, { recursive: true });
    }
  }

  #tree(root: Path, commit: string): Tree {
    const { inodeId } = this.#namespace.stat(root);
    const key = `${inodeId} ${commit} ${this.#revisions.idsTag}`;
    const known = this.#trees.get(key);
    if (known !== undefined) return known;
    const stored = this.#namespace.revisions(inodeId).findLast((revision) => revision.commit === commit);
    if (stored === undefined) {
      throw new HeadpondError("not-found", `${root} was overwritten, and its commit ${commit} is no longer stored`);
    }
    const tree = treeOf(stored.files);
    this.#trees.set(key, tree);
    return tree;
  }

  #statusOf(root: Path, { files, children }: Tree, commit: string, relative: string): FileStatus {
    const directory = this.#namespace.stat(root);
    const path = relative === "" ? root : joinPath(root, relative);
    const names = children.get(relative);
    const shared = { path, owner: directory.owner, group: directory.group, attributes: {}, complete: true };
    if (names !== undefined) {
      return { ...directory, ...shared, childCount: names.length };
    }
    const file = files.get(relative);
    if (file === undefined) throw missing(root, commit, relative);
    const { sizeBytes, contentVersion, modifiedMs, etag, digest } = file;
    const inodeId = file.inodeId as InodeId;
    const mount = this.#namespace.mountWithSecrets(file.mountId);
    return {
      ...shared,
      kind: "file",
      inodeId,
      version: contentVersion,
      sizeBytes,
      mode: 0o444,
      createdMs: modifiedMs,
      modifiedMs,
      cachedBytes: this.#blockMap.cachedBytes(inodeId, contentVersion, sizeBytes, blockSizeBytesDefault),
      contentVersion,
      pinned: false,
      etag,
      ...(mount === undefined ? {} : { mount: mount.path }),
      ...(digest === undefined ? {} : { digest }),
      ...(file.sameAs === undefined ? {} : { sameAs: file.sameAs }),
    };
  }
}

function treeOf(list: readonly RevisionFile[]): Tree {
  const files = new Map(list.map((file) => [file.path, file]));
  const children = new Map<string, Set<string>>([["", new Set()]]);
  for (const { path } of list) {
    for (let at = path; at !== "";) {
      const slash = at.lastIndexOf("/");
      const parent = slash < 0 ? "" : at.slice(0, slash);
      const names = children.get(parent);
      const name = at.slice(slash + 1);
      if (names?.has(name) === true) break;
      if (names === undefined) children.set(parent, new Set([name]));
      else names.add(name);
      at = parent;
    }
  }
  const sorted = Array.from(children, ([path, names]) => [path, [...names].sort(compareBytes)] as const);
  return { files, children: new Map(sorted) };
}

function missing(root: Path, commit: string, relative: string): HeadpondError {
  return new HeadpondError("not-found", `commit ${commit} of ${root} has no ${JSON.stringify(relative)}`);
}

function compareBytes(a: string, b: string): number {
  return Buffer.compare(Buffer.from(a), Buffer.from(b));
}
