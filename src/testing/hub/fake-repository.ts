/** A repository of the fake Hub: commits, the names that lead to them, and who may read. */

import { type FakeContent, type FakeFile, fakeContent, hex } from "./fake-content.ts";

export type RepositoryKind = "model" | "dataset" | "space" | "kernel";

export type RepositoryTraits = {
  /** The list of files is public all the same, as on the Hub. */
  readonly gated: false | "auto" | "manual";
  readonly private: boolean;
  readonly license: string | undefined;
  readonly tags: readonly string[];
};

export type FakeCommit = {
  readonly id: string;
  readonly files: ReadonlyMap<string, FakeContent>;
  readonly title: string;
  readonly dateMs: number;
  readonly parent: FakeCommit | undefined;
};

export type TreeEntry = {
  readonly type: "file" | "directory";
  readonly path: string;
  readonly size: number;
  readonly oid: string;
  readonly lfs?: { readonly oid: string; readonly size: number; readonly pointerSize: number };
  readonly xetHash?: string;
};

export class FakeRepository {
  readonly kind: RepositoryKind;
  /** `org/name`. */
  name: string;
  traits: RepositoryTraits = { gated: false, private: false, license: undefined, tags: [] };
  /** The allowed readers, if it is not public. */
  readonly readers: Set<string>;
  readonly #commits = new Map<string, FakeCommit>();
  /** By the name that a client gives as revision: `main`, `v1.0`, `refs/pr/1`. */
  readonly #refs = new Map<string, { readonly commit: string; readonly isTag: boolean }>();

  constructor(kind: RepositoryKind, name: string, readers: readonly string[]) {
    this.kind = kind;
    this.name = name;
    this.readers = new Set(readers);
  }

  /** Commits on top of `branch`; `null` removes a file. */
  commit(changes: Readonly<Record<string, FakeFile | null>>, branch: string, title: string): string {
    const parent = this.find(branch) ?? this.find("main");
    const files = new Map(parent?.files);
    for (const [path, file] of Object.entries(changes)) {
      if (file === null) files.delete(path);
      else files.set(path, fakeContent(path, file));
    }
    const count = this.#commits.size;
    const listed = [...files].map(([path, { gitId }]) => `${gitId} ${path}`).join("\n");
    const id = hex("sha1", `${this.kind} ${this.name} ${count} ${parent?.id}\n${listed}`);
    // An hour apart, from a fixed day on: the same script makes the same repository.
    this.#commits.set(id, { id, files, title, parent, dateMs: Date.UTC(2026, 0, 1, count) });
    this.#refs.set(branch, { commit: id, isTag: false });
    return id;
  }

  setRef(name: string, commit: string, isTag: boolean): void {
    if (!this.#commits.has(commit)) throw new Error(`${this.name} has no commit ${commit}`);
    this.#refs.set(name, { commit, isTag });
  }

  deleteRef(name: string): void {
    this.#refs.delete(name);
  }

  /** By a name or a full id. */
  find(revision: string): FakeCommit | undefined {
    const named = this.#refs.get(revision === "HEAD" ? "main" : revision);
    return this.#commits.get(named?.commit ?? revision);
  }

  /** As `/refs` answers. */
  refs(withPullRequests: boolean): Readonly<Record<string, unknown>> {
    const all = [...this.#refs].map(([name, { commit, isTag }]) => ({
      name: name.replace(/^refs\/(convert|pr)\//, ""),
      ref: name.startsWith("refs/") ? name : `refs/${isTag ? "tags" : "heads"}/${name}`,
      targetCommit: commit,
    }));
    const below = (prefix: string): unknown => all.filter(({ ref }) => ref.startsWith(prefix));
    return {
      branches: below("refs/heads/"),
      tags: below("refs/tags/"),
      converts: below("refs/convert/"),
      ...(withPullRequests ? { pullRequests: below("refs/pr/") } : {}),
    };
  }
}

/** Files and directories below `directory`, in the order of their paths; undefined if it is no directory. */
export function treeOf(
  { files }: FakeCommit,
  directory: string,
  recursive: boolean,
  hidesXet: boolean,
): readonly TreeEntry[] | undefined {
  const prefix = directory === "" ? "" : `${directory}/`;
  const entries = new Map<string, TreeEntry>();
  for (const [path, content] of files) {
    if (!path.startsWith(prefix)) continue;
    const names = path.slice(prefix.length).split("/");
    for (let depth = 1; depth < names.length; depth++) {
      const parent = prefix + names.slice(0, depth).join("/");
      if (recursive || depth === 1) {
        entries.set(parent, { type: "directory", path: parent, size: 0, oid: hex("sha1", `tree ${parent}`) });
      }
    }
    if (recursive || names.length === 1) entries.set(path, fileEntry(path, content, hidesXet));
  }
  if (entries.size === 0 && directory !== "") return undefined;
  return [...entries.values()].sort((a, b) => (a.path < b.path ? -1 : 1));
}

function fileEntry(path: string, { sizeBytes, gitId, lfs }: FakeContent, hidesXet: boolean): TreeEntry {
  const entry = { type: "file", path, size: sizeBytes, oid: gitId } as const;
  if (lfs === undefined) return entry;
  const xetHash = hidesXet ? "*".repeat(64) : lfs.xetHash;
  return { ...entry, lfs: { oid: lfs.sha256, size: sizeBytes, pointerSize: lfs.pointerSize }, xetHash };
}
