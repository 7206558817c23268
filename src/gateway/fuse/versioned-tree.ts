/**
 * A directory of the namespace in the layout of `files/` (docs/reference/model-files.md): the names of models
 * and aliases are symbolic links to `.versions/NAME/COMMIT`, and `.hub` is a cache for offline Hub clients. A process
 * that has followed a link stays on its commit. Models from the Hub fill the names that the namespace leaves free.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { compareCodePoints } from "../../base/compare.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { getOrRequest } from "../../base/maps.ts";
import { mayHaveAlias } from "../../base/models/aliases.ts";
import {
  directoryOfRepository,
  hubCacheDirectory,
  refOfLink,
  refPath,
  snapshotOf,
  versionsDirectory,
} from "../../base/models/hub-layout.ts";
import { marksModel, repositoryName } from "../../base/models/model-roots.ts";
import { commitPattern } from "../../base/models/name.ts";
import { usable } from "../../base/models/published-files.ts";
import {
  baseName,
  isWithin,
  joinPath,
  type Path,
  parentPath,
  pathNames,
  relativePath,
  rootPath,
} from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { CommitIds } from "./commit-ids.ts";
import { type Commit, CommitTree } from "./commit-tree.ts";
import { HubModels } from "./hub-models.ts";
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
  readonly ids: Pick<CommitIds, "check" | "renew">;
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

const versions = joinPath(rootPath, versionsDirectory);
const hub = joinPath(rootPath, hubCacheDirectory);

/** The directory of the commit that a path below `.versions` lies in, if any. */
export function commitDirectoryOf(path: Path): Path | undefined {
  if (!isWithin(path, versions)) return undefined;
  const names = pathNames(path);
  // A Hub snapshot is itself named by a commit.
  const at = names.findIndex((name, i) => commitPattern.test(name) && names[i - 1] !== "snapshots");
  return at < 0 ? undefined : (`/${names.slice(0, at + 1).join("/")}` as Path);
}

export class VersionedTree implements Tree {
  readonly #parts: VersionedTreeParts;
  readonly #live: Tree;
  readonly #hubModels: HubModels;
  readonly #trees = new WeakMap<Commit, CommitTree>();
  readonly #isModel: BoundedMap<Path, Promise<boolean>>;
  readonly #current: BoundedMap<Path, Promise<Path>>;

  constructor(parts: VersionedTreeParts) {
    this.#parts = parts;
    this.#live = new NamespaceTree(parts.root, parts.access);
    this.#hubModels = new HubModels(parts);
    const expiry = { afterMs: parts.cacheMs, nowMs: () => parts.clock.monotonicMs() };
    this.#isModel = new BoundedMap({ entriesMax: versionedTreeLimits.modelsMax, expiry });
    this.#current = new BoundedMap({ entriesMax: versionedTreeLimits.modelsMax, expiry });
  }

  async lookup(path: Path, signal: AbortSignal): Promise<Entry> {
    if (this.#isInHub(path)) return this.#hubEntry(path, signal);
    if (!isWithin(path, versions)) return this.#shown(path, await this.#named(path, signal));
    const found = await this.#commitAt(path);
    if (found !== undefined) return found.tree.lookup(found.path);
    if (this.#leadsToCommit(path) || (await this.#named(within(versions, path), signal)).kind !== "file")
      return folder(path);
    throw new FuseError("ENOENT");
  }

  async list(path: Path, after: string | undefined, limit: number, signal: AbortSignal): Promise<NamedEntry[]> {
    const found = await this.#commitAt(path);
    if (found !== undefined) return found.tree.list(found.path, after, limit);
    const isGenerated = isWithin(path, versions) || this.#isInHub(path);
    const live = isGenerated ? [] : await this.#listLive(path, after, limit, signal);
    const entries = new Map<string, Entry>();
    for (const { name, entry } of live) entries.set(name, await this.#shown(joinPath(path, name), entry));
    for (const name of await this.#generatedNames(path)) {
      if (entries.has(name) && !name.startsWith(".")) continue;
      if (after !== undefined && compareCodePoints(name, after) <= 0) continue;
      const entry = await this.lookup(joinPath(path, name), signal).catch(ignoreMissing);
      if (entry !== undefined) entries.set(name, entry);
    }
    const sorted = [...entries].sort(([a], [b]) => compareCodePoints(a, b));
    return sorted.slice(0, limit).map(([name, entry]) => ({ name, entry }));
  }

  async open(path: Path, signal: AbortSignal): Promise<Opened> {
    if (this.#isInHub(path)) return { text: baseName(await this.#hubTarget(path)) };
    const key = commitDirectoryOf(path);
    if (key !== undefined) await this.#parts.ids.check(key);
    const found = await this.#commitAt(path);
    return found === undefined ? this.#live.open(path, signal) : found.tree.open(found.path);
  }

  async readLink(path: Path, signal: AbortSignal): Promise<string> {
    const live = this.#isInHub(path) ? undefined : await this.#live.lookup(path, signal).catch(ignoreMissing);
    if (live?.kind === "symlink") return this.#live.readLink(path, signal);
    const target = this.#isInHub(path) ? await this.#hubTarget(path) : await this.#currentCommit(path);
    const commit = this.#parts.commits.rows.get(target);
    return (commit && (await this.#parts.exported(commit))) ?? relativeLink(path, target);
  }

  /** The entry of the namespace, else a link for a model from the Hub, or a directory that leads to one. */
  async #named(path: Path, signal: AbortSignal): Promise<Entry> {
    try {
      return await this.#live.lookup(path, signal);
    } catch (error) {
      if (!isHeadpondError(error, "not-found")) throw error;
      const { name, revision } = this.#hubName(path) ?? {};
      // Listing the names must not query the Hub for each of them.
      if (
        name !== undefined &&
        (await (revision === undefined ? this.#hubModels.has(name) : this.#find(name, revision)))
      )
        return link(path, 0);
      if (await this.#leadsToHubName(path)) return folder(path);
      throw error;
    }
  }

  async #listLive(path: Path, after: string | undefined, limit: number, signal: AbortSignal): ReturnType<Tree["list"]> {
    try {
      return await this.#live.list(path, after, limit, signal);
    } catch (error) {
      if (!isHeadpondError(error, "not-found")) throw error;
      if (path === rootPath || (await this.#leadsToHubName(path))) return [];
      throw error;
    }
  }

  /** Splits `org/name@revision` below the Hub root. A slash in a revision is written `%2F`. */
  #hubName(path: Path): { readonly name: string; readonly revision: string | undefined } | undefined {
    const { root, hubRoot } = this.#parts;
    const full = below(root, path);
    const relative = isWithin(full, hubRoot) ? relativePath(full, hubRoot) : "";
    if (!/^[^/@]+(?:\/[^/@]+)?(?:@[^/]+)?$/.test(relative)) return undefined;
    const { name, ref } = refOfLink(relative);
    return { name, revision: name === relative ? undefined : ref };
  }

  /** A revision that the mount may not read does not exist. */
  #find(name: string, revision: string): ReturnType<HubModels["find"]> {
    return this.#hubModels.find(name, revision).catch(ignoreMissing);
  }

  async #leadsToHubName(path: Path): Promise<boolean> {
    const { root, hubRoot } = this.#parts;
    const full = below(root, path);
    if (parentPath(full) === hubRoot) return this.#hubModels.hasOrganisation(baseName(full));
    return isWithin(hubRoot, full) && (await this.#hubModels.hasOrganisation(""));
  }

  /** The entries of a directory that are models from the Hub or their aliases, or lead to one. */
  async #hubNamesIn(path: Path): Promise<string[]> {
    const { root, hubRoot } = this.#parts;
    const full = below(root, path);
    if (!isWithin(hubRoot, full) && parentPath(full) !== hubRoot) return [];
    const own = await this.#hubModels.names(isWithin(hubRoot, full) ? "" : baseName(full));
    const names = own.length === 0 ? [] : [...own, ...(await this.#hubModels.aliases())];
    const paths = names.map((name) => joinPath(hubRoot, name)).filter((each) => each !== full && isWithin(each, full));
    return [...new Set(paths.map((each) => pathNames(within(full, each))[0] ?? ""))];
  }

  /** Turns the directory of a model into a link. */
  async #shown(path: Path, entry: Entry): Promise<Entry> {
    return entry.kind === "directory" && (await this.#namesModel(path)) ? link(path, entry.modifiedMs) : entry;
  }

  #namesModel(path: Path): Promise<boolean> {
    const { root, hubRoot } = this.#parts;
    if (path === rootPath || repositoryName(below(root, path), hubRoot) === undefined) return Promise.resolve(false);
    return getOrRequest(this.#isModel, path, async () => {
      const { markerEntriesMax } = versionedTreeLimits;
      const entries = await this.#listLive(path, undefined, markerEntriesMax, new AbortController().signal);
      return entries.some(({ name, entry }) => entry.kind === "file" && marksModel(name));
    });
  }

  /** The path below `.versions` of the commit that a name or alias has now. */
  #currentCommit(path: Path): Promise<Path> {
    return getOrRequest(this.#current, path, () => this.#keep(path, "main"));
  }

  async #keep(model: Path, revision: string): Promise<Path> {
    const { access, commits, ids, isInUse } = this.#parts;
    const { key, path, commit, files } = await this.#resolve(model, revision);
    // A commit names every file, so none can be left out.
    await (await access.caller()).requireWhole?.(path);
    ids.renew(key, files);
    if (commits.rows.has(key)) return key;
    const idle = [...commits.rows.keys()].filter((kept) => !isInUse(kept));
    for (const old of idle.slice(0, -versionedTreeLimits.idleCommitsMax)) commits.delete(old);
    commits.set(key, { path, commit, files });
    return key;
  }

  async #resolve(model: Path, revision: string): Promise<Commit & { readonly key: Path }> {
    const { root, hubRoot, access } = this.#parts;
    const caller = await access.caller();
    const status = await caller.client.stat(below(root, model)).catch(ignoreMissing);
    const keyOf = (path: Path, commit: string): Path => {
      const isRenamed = revision === "main" && isWithin(path, root);
      return joinPath(below(versions, isRenamed ? within(root, path) : model), commit);
    };
    const named = this.#hubName(model);
    // A directory of the namespace or an alias needs no resolving, unless a commit is one that it has recorded.
    if (status !== undefined) {
      caller.require("read", status.target ?? status.path);
      const found = await access.client.revision(status.path, revision).catch((error: unknown) => {
        if (named === undefined || revision === "main" || !isHeadpondError(error, "not-found")) throw error;
      });
      if (found !== undefined) return { ...usable(found), key: keyOf(found.path, found.commit) };
    }
    const found =
      named && (await this.#hubModels.find(named.name, revision === "main" ? (named.revision ?? revision) : revision));
    if (named === undefined || found === undefined) throw new FuseError("ENOENT");
    const repository = joinPath(hubRoot, named.name);
    const isOwn = revision === "main" && found.listed !== undefined && isWithin(found.listed.path, repository);
    const directory = isOwn && snapshotOf(found.path) === undefined ? found.listed.path : repository;
    const key = joinPath(below(versions, within(root, directory)), found.commit);
    const known = this.#parts.commits.rows.get(key);
    const listing = this.#hubModels.files(found);
    return { ...(await (known === undefined ? listing : listing.catch(() => known))), key };
  }

  /** Splits a path below `.versions` at its commit, if it has one. */
  async #commitAt(path: Path): Promise<{ readonly tree: CommitTree; readonly path: Path } | undefined> {
    const key = commitDirectoryOf(path);
    if (key === undefined) return undefined;
    const { commits, access } = this.#parts;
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
      const aliases = isWithin(below(root, path), hubRoot) ? await aliasesIn(below(root, path)) : [];
      return [...top, ...aliases, ...(await this.#hubNamesIn(path))];
    }
    if (path === hub) {
      const models = await access.client.models({ path: hubRoot, isRecent: true });
      const own = models.flatMap((model) => repositoryName(model.path, hubRoot)?.name ?? []);
      return [...own, ...(await this.#hubModels.names())].map((name) =>
        directoryOfRepository({ kind: "model", name: refOfLink(name).name }),
      );
    }
    const { model, part } = this.#parseHub(path);
    if (part === undefined) return ["refs", "snapshots"];
    if (part === "snapshots") {
      await this.#hubTarget(refPath(parentPath(path) ?? hub, "main") as Path).catch(ignoreMissing);
      return [...commits.rows.keys()].filter((key) => isWithin(key, below(versions, model))).map(baseName);
    }
    const prefix = `${baseName(model)}@`;
    const parent = parentPath(model) ?? rootPath;
    const aliases = [...(await aliasesIn(below(root, parent))), ...(await this.#hubNamesIn(parent))];
    return ["main", ...aliases.flatMap((name) => (name.startsWith(prefix) ? name.slice(prefix.length) : []))];
  }

  /** Whether a kept commit lies at or below this path of `.versions`. The way to it must not need a master. */
  #leadsToCommit(path: Path): boolean {
    return [...this.#parts.commits.rows.keys()].some((kept) => isWithin(kept, path));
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
    if (leaf === undefined) {
      if (!this.#leadsToCommit(below(versions, model))) await this.#named(model, signal);
      return folder(path);
    }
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
    const isModel = mayHaveAlias(named) || (await this.lookup(named, new AbortController().signal)).kind === "symlink";
    if (isModel) return this.#currentCommit(named);
    // The `main` of a directory of versions may be one of them.
    const found = await this.#find(this.#hubName(model)?.name ?? "", leaf);
    if (found === undefined || found.path === found.repository) throw new FuseError("ENOENT");
    return this.#currentCommit(`${model}@${leaf}` as Path);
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

function ignoreMissing(error: unknown): undefined {
  if (error instanceof FuseError || isHeadpondError(error, "not-found", "denied", "invalid")) return undefined;
  throw error;
}
