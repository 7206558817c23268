/**
 * A directory of the namespace in the layout of `files/` (docs/guides/model-files.md): the names of models
 * and aliases are symbolic links to `.versions/NAME/COMMIT`, and `.hub` is a cache for offline Hub clients. A process
 * that has followed a link stays on its commit.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { compareCodePoints } from "../../base/compare.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { mayHaveAlias } from "../../base/models/aliases.ts";
import { marksModel, repositoryName } from "../../base/models/model-roots.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, pathNames, rootPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { type Commit, CommitTree } from "./commit-tree.ts";
import type { Table } from "./mount-state.ts";
import { NamespaceTree } from "./namespace-tree.ts";
import { FuseError } from "./protocol.ts";
import {
  below,
  derivedIno,
  type Entry,
  type MountAccess,
  type NamedEntry,
  type Opened,
  type Tree,
  within,
} from "./tree.ts";

export type VersionedTreeParts = {
  readonly root: Path;
  readonly hubRoot: Path;
  readonly access: MountAccess;
  readonly clock: Clock;
  readonly cacheMs: number;
  /** The commits in use, by their path in the mount. They stay readable after the masters have dropped them. */
  readonly commits: Table<Path, Commit>;
  /** Whether the kernel still knows this directory. */
  readonly isInUse: (path: Path) => boolean;
  /** Where the worker exports the commit, if links should lead there. */
  readonly exported: (commit: Commit) => Promise<string | undefined>;
};

export const versionedTreeLimits = {
  /** Entries of a directory that are searched for weights. */
  markerEntriesMax: 1000,
  /** Directories for which it is cached whether they are models, and at which commit. */
  modelsMax: 10_000,
  /** Commits that are kept although no process uses them. */
  idleCommitsMax: 32,
} as const;

const versions = "/.versions" as Path;
const hub = "/.hub" as Path;
const commitPattern = /^[0-9a-f]{40}$/;

export class VersionedTree implements Tree {
  readonly #parts: VersionedTreeParts;
  readonly #live: NamespaceTree;
  readonly #trees = new WeakMap<Commit, CommitTree>();
  readonly #isModel: BoundedMap<Path, Promise<boolean>>;
  readonly #current: BoundedMap<Path, Promise<Path>>;

  constructor(parts: VersionedTreeParts) {
    this.#parts = parts;
    this.#live = new NamespaceTree(parts.root, parts.access);
    const expiry = { afterMs: parts.cacheMs, nowMs: () => parts.clock.monotonicMs() };
    this.#isModel = new BoundedMap({ entriesMax: versionedTreeLimits.modelsMax, expiry });
    this.#current = new BoundedMap({ entriesMax: versionedTreeLimits.modelsMax, expiry });
  }

  async lookup(path: Path, signal: AbortSignal): Promise<Entry> {
    if (this.#isInHub(path)) return this.#hubEntry(path, signal);
    if (!isWithin(path, versions)) return this.#shown(path, await this.#live.lookup(path, signal));
    const found = await this.#commitAt(path);
    if (found !== undefined) return found.tree.lookup(found.path);
    const isKept = [...this.#parts.commits.rows.keys()].some((kept) => isWithin(kept, path));
    if (isKept || (await this.#live.lookup(within(versions, path), signal)).kind === "directory") return folder(path);
    throw new FuseError("ENOENT");
  }

  async list(path: Path, after: string | undefined, limit: number, signal: AbortSignal): Promise<NamedEntry[]> {
    const found = isWithin(path, versions) ? await this.#commitAt(path) : undefined;
    if (found !== undefined) return found.tree.list(found.path, after, limit);
    const isGenerated = isWithin(path, versions) || this.#isInHub(path);
    const live = isGenerated ? [] : await this.#live.list(path, after, limit, signal);
    const entries = new Map<string, Entry>();
    for (const { name, entry } of live) entries.set(name, await this.#shown(joinPath(path, name), entry));
    for (const name of await this.#generatedNames(path)) {
      if (after !== undefined && compareCodePoints(name, after) <= 0) continue;
      const entry = await this.lookup(joinPath(path, name), signal).catch(ignoreMissing);
      if (entry !== undefined) entries.set(name, entry);
    }
    const sorted = [...entries].sort(([a], [b]) => compareCodePoints(a, b));
    return sorted.slice(0, limit).map(([name, entry]) => ({ name, entry }));
  }

  async open(path: Path, signal: AbortSignal): Promise<Opened> {
    if (this.#isInHub(path)) return { text: baseName(await this.#hubTarget(path)) };
    const found = isWithin(path, versions) ? await this.#commitAt(path) : undefined;
    return found === undefined ? this.#live.open(path, signal) : found.tree.open(found.path);
  }

  async readLink(path: Path): Promise<string> {
    const target = this.#isInHub(path) ? await this.#hubTarget(path) : await this.#currentCommit(path);
    const commit = this.#parts.commits.rows.get(target);
    return (commit && (await this.#parts.exported(commit))) ?? relativeLink(path, target);
  }

  /** Turns the directory of a model into a link. */
  async #shown(path: Path, entry: Entry): Promise<Entry> {
    return entry.kind === "directory" && (await this.#namesModel(path)) ? link(path, entry.modifiedMs) : entry;
  }

  #namesModel(path: Path): Promise<boolean> {
    const { root, hubRoot } = this.#parts;
    if (path === rootPath || repositoryName(below(root, path), hubRoot) === undefined) return Promise.resolve(false);
    return cached(this.#isModel, path, async () => {
      const { markerEntriesMax } = versionedTreeLimits;
      const entries = await this.#live.list(path, undefined, markerEntriesMax, new AbortController().signal);
      return entries.some(({ name, entry }) => entry.kind === "file" && marksModel(name));
    });
  }

  /** The path below `.versions` of the commit that a name or alias has now. */
  #currentCommit(path: Path): Promise<Path> {
    return cached(this.#current, path, () => this.#keep(path, "main"));
  }

  async #keep(model: Path, revision: string): Promise<Path> {
    const { root, access, commits, isInUse } = this.#parts;
    const caller = await access.caller();
    const { path: named, target = named } = await caller.client.stat(below(root, model));
    caller.require("read", target);
    const { path, commit, files } = await access.client.revision(named, revision);
    const isRenamed = revision === "main" && isWithin(path, root);
    const key = joinPath(below(versions, isRenamed ? within(root, path) : model), commit);
    if (commits.rows.has(key)) return key;
    const idle = [...commits.rows.keys()].filter((kept) => !isInUse(kept));
    for (const old of idle.slice(0, -versionedTreeLimits.idleCommitsMax)) commits.delete(old);
    commits.set(key, { path, commit, files });
    return key;
  }

  /** Splits a path below `.versions` at its commit, if it has one. */
  async #commitAt(path: Path): Promise<{ readonly tree: CommitTree; readonly path: Path } | undefined> {
    const names = pathNames(path);
    // A Hub snapshot is itself named by a commit.
    const at = names.findIndex((name, i) => commitPattern.test(name) && names[i - 1] !== "snapshots");
    if (at < 0) return undefined;
    const { commits, access } = this.#parts;
    const key = `/${names.slice(0, at + 1).join("/")}` as Path;
    if (!commits.rows.has(key)) await this.#keep(within(versions, parentPath(key) ?? versions), baseName(key));
    const commit = commits.rows.get(key);
    if (commit === undefined) throw new FuseError("ENOENT");
    const tree = this.#trees.get(commit) ?? new CommitTree(commit, access);
    this.#trees.set(commit, tree);
    return { tree, path: within(key, path) };
  }

  /** Names that may exist in a directory although the namespace does not list them. */
  async #generatedNames(path: Path): Promise<readonly string[]> {
    const { root, hubRoot, access, commits } = this.#parts;
    const kept = [...commits.rows.keys()];
    if (isWithin(path, versions)) {
      return kept.flatMap((key) => (isWithin(key, path) ? pathNames(within(path, key)).slice(0, 1) : []));
    }
    const aliasesIn = async (directory: Path): Promise<string[]> =>
      (await access.client.aliases.list({ path: directory, historyMax: 0 }))
        .filter((alias) => parentPath(alias.path) === directory)
        .map((alias) => baseName(alias.path));
    if (!this.#isInHub(path)) {
      const top = path === rootPath ? [versions, ...(this.#isInHub(hub) ? [hub] : [])].map(baseName) : [];
      return isWithin(below(root, path), hubRoot) ? [...top, ...(await aliasesIn(below(root, path)))] : top;
    }
    if (path === hub) {
      const models = await access.client.models({ path: hubRoot });
      const names = models.flatMap((model) => repositoryName(model.path, hubRoot)?.name.split("/", 2).join("--") ?? []);
      return names.map((name) => `models--${name}`);
    }
    const { model, part } = this.#parseHub(path);
    if (part === undefined) return ["refs", "snapshots"];
    if (part === "snapshots") {
      await this.#hubTarget(joinPath(parentPath(path) ?? hub, "refs/main")).catch(ignoreMissing);
      return [...commits.rows.keys()].filter((key) => isWithin(key, below(versions, model))).map(baseName);
    }
    const prefix = `${baseName(model)}@`;
    const aliases = await aliasesIn(parentPath(below(root, model)) ?? root);
    return ["main", ...aliases.flatMap((name) => (name.startsWith(prefix) ? name.slice(prefix.length) : []))];
  }

  #isInHub(path: Path): boolean {
    return isWithin(path, hub) && isWithin(this.#parts.hubRoot, this.#parts.root);
  }

  /** `.hub/models--org--name/PART/LEAF`. */
  #parseHub(path: Path): { model: Path; part: string | undefined; leaf: string | undefined } {
    const [, repository = "", part, leaf, ...rest] = pathNames(path);
    const [kind, ...names] = repository.split("--");
    const isName = names.length <= 2 && names.length > 0 && names.every((name) => /^[^.]/.test(name));
    const isPart = part === undefined || part === "refs" || part === "snapshots";
    if (kind !== "models" || !isName || !isPart || rest.length > 0) throw new FuseError("ENOENT");
    const { root, hubRoot } = this.#parts;
    return { model: within(root, joinPath(hubRoot, names.join("/"))), part, leaf };
  }

  async #hubEntry(path: Path, signal: AbortSignal): Promise<Entry> {
    if (path === hub) return folder(path);
    const { model, part, leaf } = this.#parseHub(path);
    if (leaf === undefined) return this.#live.lookup(model, signal).then(() => folder(path));
    const target = await this.#hubTarget(path);
    if (part === "snapshots") return { ...link(path, 0), sizeBytes: relativeLink(path, target).length };
    const commit = baseName(target);
    return { ...folder(path), kind: "file", mode: 0o644, sizeBytes: commit.length, content: commit };
  }

  /** The path below `.versions` that a ref or a snapshot stands for. */
  async #hubTarget(path: Path): Promise<Path> {
    const { model, part, leaf = "" } = this.#parseHub(path);
    if (part === "snapshots") {
      if (!commitPattern.test(leaf)) throw new FuseError("ENOENT");
      const isIt = (key: Path): boolean => baseName(key) === leaf && isWithin(key, below(versions, model));
      return [...this.#parts.commits.rows.keys()].find(isIt) ?? this.#keep(model, leaf);
    }
    const named = leaf === "main" ? model : (`${model}@${leaf}` as Path);
    if (!mayHaveAlias(named) && !(await this.#namesModel(named))) throw new FuseError("ENOENT");
    return this.#currentCommit(named);
  }
}

function folder(path: Path): Entry {
  return { kind: "directory", ino: derivedIno(path), sizeBytes: 0, mode: 0o755, modifiedMs: 0 };
}

function link(path: Path, modifiedMs: number): Entry {
  const sizeBytes = Buffer.byteLength(relativeLink(path, joinPath(below(versions, path), "0".repeat(40))));
  return { kind: "symlink", ino: derivedIno(path), sizeBytes, mode: 0o777, modifiedMs };
}

/** Relative, so that it also works where the mount is bound to another path. */
function relativeLink(from: Path, to: Path): string {
  return "../".repeat(pathNames(from).length - 1) + to.slice(1);
}

/** Shares one request among callers. A failure is not cached. */
function cached<T>(cache: BoundedMap<Path, Promise<T>>, path: Path, ask: () => Promise<T>): Promise<T> {
  const known = cache.get(path);
  if (known !== undefined) return known;
  const answer = ask();
  cache.set(path, answer);
  answer.catch(() => cache.delete(path));
  return answer;
}

function ignoreMissing(error: unknown): undefined {
  if (error instanceof FuseError || isHeadpondError(error, "not-found", "denied", "invalid")) return undefined;
  throw error;
}
