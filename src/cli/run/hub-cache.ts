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
import { mkdir, mkdtemp, readFile, rename, rm, stat, symlink, utimes, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { errnoOf } from "../../base/errors.ts";
import { getOrCreate } from "../../base/maps.ts";
import { directoryOfRepository, refPath, snapshotPath } from "../../base/models/hub-layout.ts";
import type { NamedRepository } from "../../gateway/hub/engine-repositories.ts";
import { filesBelow } from "../../io/disk/local-tree.ts";
import { digestHex } from "../../io/hash/hash.ts";

const idDigits = 16;
/** An own cache that has not been touched for this long belongs to a run that was killed. */
const abandonedMs = 10 * 60_000;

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

/** Returns the directory of a new cache, `ID-N` with the lowest free number. Its owner calls `touch` and `remove`. */
export async function ownHubCache(root: string, models: readonly NamedRepository[]): Promise<string> {
  await mkdir(root, { recursive: true });
  for (let number = 1; ; number++) {
    const path = join(root, `${portableId(models)}-${number}`);
    const cache = join(path, "hub");
    const { mtimeMs = Number.POSITIVE_INFINITY } = (await stat(path).catch(() => undefined)) ?? {};
    if (Date.now() - mtimeMs > abandonedMs) await removeHubCache(cache);
    try {
      await mkdir(path);
    } catch (error) {
      if (errnoOf(error) === "EEXIST") continue;
      throw error;
    }
    await fill(cache, models);
    return cache;
  }
}

/** Shows other runs that an own cache is in use. */
export function touchHubCache(cache: string): Promise<void> {
  return utimes(dirname(cache), new Date(), new Date());
}

/** Removes an own cache, with the copies that its engine has downloaded. Its name is free at once. */
export async function removeHubCache(cache: string): Promise<void> {
  const removed = join(dirname(dirname(cache)), `.old-${randomUUID()}`);
  await rename(dirname(cache), removed).catch((error: unknown) => {
    if (errnoOf(error) !== "ENOENT") throw error;
  });
  await rm(removed, { recursive: true, force: true });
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
    await symlink(target, join(snapshot, name)).catch((error: unknown) => {
      if (errnoOf(error) !== "EEXIST") throw error;
    });
  }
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
    for (const ref of ["main", ...model.refs]) getOrCreate(commits, refPath(repository, ref), () => model.commit);
    await linkFiles(cache, model);
  }
  for (const [path, commit] of commits) {
    if ((await readFile(path, "utf8").catch(() => "")) === commit) continue;
    await mkdir(dirname(path), { recursive: true });
    const staged = join(cache, `.new-${randomUUID()}`);
    await writeFile(staged, commit);
    await rename(staged, path);
  }
}
