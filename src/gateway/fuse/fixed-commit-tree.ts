/** The tree of a mount that shows one commit, as that of a lazy volume does. It protects the files for the mount's life. */

import { present } from "../../base/assert.ts";
import type { Path } from "../../base/path.ts";
import type { CommitIds } from "./commit-ids.ts";
import { type Commit, CommitTree } from "./commit-tree.ts";
import type { Holds } from "./holds.ts";
import type { Entry, MountAccess, NamedEntry, Opened, Tree } from "./tree.ts";

type Parts = {
  readonly key: Path;
  /** Has the commit under `key`. `ids` replaces it when its files get other ids. */
  readonly commits: ReadonlyMap<Path, Commit>;
  readonly ids: Pick<CommitIds, "check">;
  readonly access: Pick<MountAccess, "caller">;
  readonly holds: Pick<Holds, "useCommit"> | undefined;
};

export class FixedCommitTree implements Tree {
  readonly #parts: Parts;
  #shown: { readonly commit: Commit; readonly tree: CommitTree; readonly leave: (() => void) | undefined } | undefined;

  constructor(parts: Parts) {
    this.#parts = parts;
    this.#tree();
  }

  lookup(path: Path): Promise<Entry> {
    return this.#tree().lookup(path);
  }

  list(path: Path, after: string | undefined, limit: number): Promise<NamedEntry[]> {
    return this.#tree().list(path, after, limit);
  }

  async open(path: Path): Promise<Opened> {
    await this.#parts.ids.check(this.#parts.key);
    return this.#tree().open(path);
  }

  readLink(): Promise<string> {
    return this.#tree().readLink();
  }

  #tree(): CommitTree {
    const { key, commits, access, holds } = this.#parts;
    const commit = present(commits.get(key), "the mount's commit");
    if (this.#shown?.commit === commit) return this.#shown.tree;
    this.#shown?.leave?.();
    this.#shown = { commit, tree: new CommitTree(commit, access), leave: holds?.useCommit(commit) };
    return this.#shown.tree;
  }
}
