/**
 * Builds the Hugging Face cache in which an engine finds its models by name: symbolic links to the worker's files, and
 * references that never move. The worker's own `files/.hub` is not used, because its `main` follows rollouts.
 *
 *     ID/models--org--name/refs/main
 *     ID/models--org--name/snapshots/COMMIT/FILE -> DIRECTORY/FILE
 *
 * Engines put the model's path into the keys of their compile caches, so `ID` is the same on every machine.
 */

import { randomUUID } from "node:crypto";
import { readdirSync } from "node:fs";
import { mkdir, mkdtemp, readdir, readFile, rename, rm, symlink, writeFile } from "node:fs/promises";
import { homedir } from "node:os";
import { basename, dirname, join, relative } from "node:path";
import { errnoOf } from "../../base/errors.ts";
import { getOrCreate } from "../../base/maps.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Environment } from "../artifacts/engine-process.ts";

export type CachedModel = {
  /** `org/name`. */
  readonly name: string;
  /** Absent for a model. */
  readonly kind?: string | undefined;
  readonly commit: string;
  /** The branches, tags or aliases that also lead to the commit, besides `main`. */
  readonly refs: readonly string[];
  /** The directory in which the worker exports the model, or the copy of a repository without weights. */
  readonly directory: string;
};

const idDigits = 16;

/**
 * Returns the cache's directory, which engines share. An online client rewrites references, so those get another cache
 * than offline ones. Where two models have one name, `main` is the first.
 */
export async function makeHubCache(root: string, models: readonly CachedModel[], goesOnline: boolean): Promise<string> {
  const idOf = (value: unknown): string =>
    digestHex("sha256", JSON.stringify(goesOnline ? { online: value } : value)).slice(0, idDigits);
  const sources = JSON.stringify(models.map(({ directory }) => directory));
  const portable = idOf(models.map((model) => ({ ...model, directory: basename(model.directory) })));
  await mkdir(root, { recursive: true });
  const staged = await mkdtemp(join(root, ".new-"));
  try {
    await writeFile(join(staged, "sources.json"), sources);
    // If the same files are exported elsewhere now, another engine may still use the old links.
    let path = join(root, portable);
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

/** Whether the user has let Hub clients go online. */
export function isOnline({ HF_HUB_OFFLINE }: Environment): boolean {
  return HF_HUB_OFFLINE !== undefined && !/^(?:1|on|yes|true)$/i.test(HF_HUB_OFFLINE);
}

/** Points engines at the cache. They stay offline, unless the user has decided otherwise. */
export function hubCacheEnvironment(cache: string, given: Environment): Environment {
  return {
    HF_HUB_OFFLINE: "1",
    LLAMA_OFFLINE: "1",
    LLAMA_ARG_OFFLINE: "1",
    KERNELS_CACHE: cacheWithKernels(given),
    ...given,
    HF_HUB_CACHE: cache,
    // These take precedence over `HF_HUB_CACHE`.
    LLAMA_CACHE: undefined,
    TRANSFORMERS_CACHE: undefined,
    SENTENCE_TRANSFORMERS_HOME: undefined,
  };
}

/** The Hub cache that the engine would use without `run`, if it has kernels. Images bring them to work offline. */
function cacheWithKernels({ HF_HUB_CACHE, HF_HOME, XDG_CACHE_HOME }: Environment): string | undefined {
  const home = HF_HOME || join(XDG_CACHE_HOME || join(homedir(), ".cache"), "huggingface");
  const cache = HF_HUB_CACHE || join(home, "hub");
  try {
    return readdirSync(cache).some((name) => /^(?:kernels--|models--kernels-)/.test(name)) ? cache : undefined;
  } catch {
    return undefined;
  }
}

/** Also restores what a client or a clean-up has changed since an earlier start. Other starts may do the same at once. */
async function fill(cache: string, models: readonly CachedModel[]): Promise<void> {
  const commits = new Map<string, string>();
  for (const { name, kind = "model", commit, refs, directory } of models) {
    const repository = join(cache, `${kind}s--${name.replaceAll("/", "--")}`);
    for (const ref of ["main", ...refs]) getOrCreate(commits, join(repository, "refs", ref), () => commit);
    await linkFiles(directory, join(repository, "snapshots", commit));
  }
  for (const [path, commit] of commits) {
    if ((await readFile(path, "utf8").catch(() => "")) === commit) continue;
    await mkdir(dirname(path), { recursive: true });
    const staged = join(cache, `.new-${randomUUID()}`);
    await writeFile(staged, commit);
    await rename(staged, path);
  }
}

/** Links to files rather than to the directory, so that a client's own downloads never land in the worker's cache. */
async function linkFiles(directory: string, snapshot: string): Promise<void> {
  for (const entry of await readdir(directory, { recursive: true, withFileTypes: true })) {
    if (entry.isDirectory()) continue;
    const target = join(entry.parentPath, entry.name);
    const path = join(snapshot, relative(directory, target));
    await mkdir(dirname(path), { recursive: true });
    await symlink(target, path).catch((error: unknown) => {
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
