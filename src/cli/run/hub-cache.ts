/**
 * Builds the Hugging Face cache in which an engine finds its models by name: symbolic links to the worker's files, and
 * references to the named versions. The worker's own `files/.hub` is not used, because its `main` follows rollouts.
 *
 *     ID/hub/models--org--name/refs/main
 *     ID/hub/models--org--name/snapshots/COMMIT/FILE -> DIRECTORY/FILE
 *
 * Engines put the model's path into the keys of their compile caches, so `ID` is the same on every machine. Offline
 * engines share a cache. An online engine has one to itself, because a link that it found there from another run would
 * lead to files that it has not leased.
 */

import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import {
  mkdir,
  mkdtemp,
  readdir,
  readFile,
  readlink,
  rename,
  rm,
  stat,
  symlink,
  unlink,
  utimes,
  writeFile,
} from "node:fs/promises";
import { basename, dirname, isAbsolute, join, resolve } from "node:path";
import { errnoOf } from "../../base/errors.ts";
import { directoryOfRepository, refPath, snapshotPath } from "../../base/models/hub-layout.ts";
import type { NamedRepository } from "../../gateway/hub/engine-repositories.ts";
import { filesBelow } from "../../io/disk/local-tree.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { linkAhead } from "./loading-links.ts";

/** `path` is what the engine gets. The time of `ownerFile` tells other runs whether it is in use. */
export type OwnHubCache = { readonly path: string; readonly ownerFile: string };

const idDigits = 16;
/** An own cache that has not been touched for this long belongs to a run that was killed. */
const abandonedMs = 10 * 60_000;
/** A run of other models waits this long, because it does not put the same links back. */
const forgottenMs = 24 * 60 * 60_000;
/** The time of a cache that was released. */
const releasedMs = 0;
const ownerPrefix = "owner-";
const removedPrefix = ".old-";

/** Returns the directory of a cache that offline engines share. Where two models have one name, `main` is the first. */
export async function sharedHubCache(root: string, models: readonly NamedRepository[]): Promise<string> {
  const sources = JSON.stringify(models.map(({ directory }) => directory));
  await mkdir(root, { recursive: true });
  const staged = await mkdtemp(join(root, ".new-"));
  try {
    await writeFile(join(staged, "sources.json"), sources);
    // If the same files are exported elsewhere now, another engine may still use the old links.
    let path = join(root, portableId(models));
    await publishDirectory(staged, path);
    if ((await readFile(join(path, "sources.json"), "utf8").catch(() => "")) !== sources) {
      path = join(root, idOf(models));
      await publishDirectory(staged, path);
    }
    await fill(join(path, "hub"), models);
    return join(path, "hub");
  } finally {
    await rm(staged, { recursive: true, force: true });
  }
}

/** Makes a new cache, `ID-N` with the lowest free number. Its owner calls `touchHubCache` and `releaseHubCache`. */
export async function ownHubCache(root: string, models: readonly NamedRepository[]): Promise<OwnHubCache> {
  await mkdir(root, { recursive: true });
  // A model that is still loading has no directory, and must get the same path as later.
  const id = idOf(models.map((model) => ({ ...model, directory: JSON.stringify(model.selection) })));
  for (let number = 1; ; number++) {
    const directory = join(root, `${id}-${number}`);
    await removeIf(directory, (touchedMs) => Date.now() - touchedMs > abandonedMs);
    try {
      await mkdir(directory);
    } catch (error) {
      if (errnoOf(error) === "EEXIST") continue;
      throw error;
    }
    const cache = { path: join(directory, "hub"), ownerFile: join(directory, ownerPrefix + randomUUID()) };
    await writeFile(cache.ownerFile, "");
    await fill(cache.path, models);
    return cache;
  }
}

/** Shows other runs that an own cache is in use. */
export function touchHubCache({ ownerFile }: OwnHubCache): Promise<void> {
  return utimes(ownerFile, new Date(), new Date());
}

/**
 * Removes what the engine has downloaded, and frees the cache's name. The links of `models` stay, for a server that the
 * engine has left behind and that the helper cannot see.
 */
export async function releaseHubCache(cache: OwnHubCache, models: readonly NamedRepository[]): Promise<void> {
  // Fails if another run has taken the name.
  await touchHubCache(cache);
  const named = new Set(models.map(directoryOfRepository));
  for (const name of await readdir(cache.path)) {
    if (!named.has(name)) await rm(join(cache.path, name), { recursive: true, force: true });
  }
  for (const [name, path] of await filesBelow(cache.path)) {
    // The links that clients make are relative.
    const isKept = name.split("/")[1] === "refs" || isAbsolute(await readlink(path).catch(() => ""));
    if (!isKept) await rm(path, { force: true });
  }
  await utimes(cache.ownerFile, releasedMs, releasedMs);
}

/** Removes the caches beside this one whose helper was killed, as happens whenever a container ends. */
export async function removeAbandonedCaches({ ownerFile }: OwnHubCache): Promise<void> {
  const root = dirname(dirname(ownerFile));
  const isForgotten = (touchedMs: number): boolean => touchedMs !== releasedMs && Date.now() - touchedMs > forgottenMs;
  for (const name of await readdir(root)) {
    if (name.startsWith(removedPrefix)) await rm(join(root, name), { recursive: true, force: true });
    else await removeIf(join(root, name), isForgotten);
  }
}

/** Of several runs that find the same unused cache, only the one that removes its owner's file continues. */
async function removeIf(directory: string, isUnused: (touchedMs: number) => boolean): Promise<void> {
  const removed = join(dirname(directory), removedPrefix + randomUUID());
  try {
    const owner = (await readdir(directory)).find((name) => name.startsWith(ownerPrefix));
    if (owner === undefined || !isUnused((await stat(join(directory, owner))).mtimeMs)) return;
    await unlink(join(directory, owner));
    await rename(directory, removed);
    await rm(removed, { recursive: true, force: true });
  } catch {
    // There is no such cache, another run has been first, or it belongs to another user.
  }
}

/** Links to files rather than to the directory, so that a client's own downloads never land in the worker's cache. */
export async function linkFiles(
  cache: string,
  model: Pick<NamedRepository, "kind" | "name" | "commit" | "directory">,
  isWanted: (path: string) => boolean = () => true,
): Promise<void> {
  if (model.directory === undefined) return;
  const snapshot = snapshotPath(join(cache, directoryOfRepository(model)), model.commit);
  for (const [name, target] of await filesBelow(model.directory)) {
    if (!isWanted(name)) continue;
    await mkdir(dirname(join(snapshot, name)), { recursive: true });
    await link(target, join(snapshot, name));
  }
}

/** Leaves a client's own copy alone. Replaces our earlier link, because an evicted version can return on another drive. */
async function link(target: string, path: string): Promise<void> {
  try {
    await symlink(target, path);
  } catch (error) {
    if (errnoOf(error) !== "EEXIST") throw error;
    if (existsSync(path)) return;
    const staged = join(dirname(path), `.new-${randomUUID()}`);
    await symlink(target, staged);
    await rename(staged, path);
  }
}

/** Removes one version that the engine has downloaded: its links, and the copies that no other version shares. */
export async function removeSnapshot(
  cache: string,
  model: Pick<NamedRepository, "kind" | "name" | "commit">,
): Promise<void> {
  const remove = (path: string): Promise<void> => rm(path, { recursive: true, force: true });
  const repository = join(cache, directoryOfRepository(model));
  const snapshot = snapshotPath(repository, model.commit);
  const own = await linkTargets(snapshot);
  await remove(snapshot);
  if ((await readdir(dirname(snapshot))).length === 0) {
    await remove(join(cache, ".locks", basename(repository)));
    return remove(repository);
  }
  const shared = await linkTargets(dirname(snapshot));
  for (const path of own) if (!shared.has(path) && dirname(path) === resolve(repository, "blobs")) await remove(path);
}

async function linkTargets(directory: string): Promise<Set<string>> {
  const targetOf = async (path: string) => resolve(dirname(path), await readlink(path).catch(() => path));
  return new Set(await Promise.all(Array.from((await filesBelow(directory)).values(), targetOf)));
}

/** Renames a finished directory. Does nothing if another process has been first. */
export async function publishDirectory(staged: string, path: string): Promise<void> {
  await rename(staged, path).catch((error: unknown) => {
    if (errnoOf(error) !== "ENOTEMPTY" && errnoOf(error) !== "EEXIST") throw error;
  });
}

function portableId(models: readonly NamedRepository[]): string {
  return idOf(models.map((model) => ({ ...model, directory: basename(model.directory ?? "") })));
}

function idOf(models: readonly NamedRepository[]): string {
  const parts = models.map(({ name, kind, commit, refs, directory }) => {
    return { name, kind: kind === "model" ? undefined : kind, commit, refs, directory };
  });
  return digestHex("sha256", JSON.stringify(parts)).slice(0, idDigits);
}

/** Also restores what a client or a clean-up has changed since an earlier start. Other starts may do the same at once. */
async function fill(cache: string, models: readonly NamedRepository[]): Promise<void> {
  const commits = new Map<string, string>();
  for (const model of models) {
    const repository = join(cache, directoryOfRepository(model));
    for (const ref of ["main", ...model.refs])
      commits.getOrInsertComputed(refPath(repository, ref), () => model.commit);
    await linkFiles(cache, model);
    await linkAhead(cache, model);
  }
  for (const [path, commit] of commits) {
    if ((await readFile(path, "utf8").catch(() => "")) === commit) continue;
    await mkdir(dirname(path), { recursive: true });
    const staged = join(cache, `.new-${randomUUID()}`);
    await writeFile(staged, commit);
    await rename(staged, path);
  }
}
