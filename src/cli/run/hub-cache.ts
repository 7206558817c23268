/**
 * Builds the Hugging Face cache in which an engine finds its models by name: symbolic links to the worker's files, and
 * references that never move. The worker's own `files/.hub` is not used, because its `main` follows rollouts.
 *
 *     ID/models--org--name/refs/main
 *     ID/models--org--name/snapshots/COMMIT/FILE -> DIRECTORY/FILE
 *
 * Engines put the model's path into the keys of their compile caches, so `ID` is the same on every machine.
 */

import { mkdir, mkdtemp, readdir, readFile, rename, rm, symlink, writeFile } from "node:fs/promises";
import { basename, dirname, join, relative } from "node:path";
import { errnoOf } from "../../base/errors.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Environment } from "../artifacts/engine-process.ts";

export type CachedModel = {
  /** `org/name`. */
  readonly name: string;
  readonly commit: string;
  /** The branches, tags or aliases that also lead to the commit, besides `main`. */
  readonly refs: readonly string[];
  /** The directory in which the worker exports the model. */
  readonly directory: string;
};

const idDigits = 16;

/** Returns the cache's directory. A cache is never changed, so engines can share it. */
export async function makeHubCache(root: string, models: readonly CachedModel[]): Promise<string> {
  const idOf = (value: unknown): string => digestHex("sha256", JSON.stringify(value)).slice(0, idDigits);
  const sources = JSON.stringify(models.map(({ directory }) => directory));
  const portable = idOf(models.map((model) => ({ ...model, directory: basename(model.directory) })));
  await mkdir(root, { recursive: true });
  const staged = await mkdtemp(join(root, ".new-"));
  try {
    for (const model of models) await addModel(join(staged, "hub"), model);
    await writeFile(join(staged, "sources.json"), sources);
    // If the same files are exported elsewhere now, another engine may still use the old links.
    let path = join(root, portable);
    await publish(staged, path);
    if ((await readFile(join(path, "sources.json"), "utf8").catch(() => "")) !== sources) {
      path = join(root, idOf(models));
      await publish(staged, path);
    }
    return join(path, "hub");
  } finally {
    await rm(staged, { recursive: true, force: true });
  }
}

/** Points engines at the cache. They stay offline, unless the user has decided otherwise. */
export function hubCacheEnvironment(cache: string, given: Environment): Environment {
  return {
    HF_HUB_OFFLINE: "1",
    LLAMA_OFFLINE: "1",
    LLAMA_ARG_OFFLINE: "1",
    ...given,
    HF_HUB_CACHE: cache,
    // These take precedence over `HF_HUB_CACHE`.
    LLAMA_CACHE: undefined,
    TRANSFORMERS_CACHE: undefined,
    SENTENCE_TRANSFORMERS_HOME: undefined,
  };
}

async function addModel(cache: string, { name, commit, refs, directory }: CachedModel): Promise<void> {
  const repository = join(cache, `models--${name.replaceAll("/", "--")}`);
  for (const ref of new Set(["main", ...refs])) {
    const path = join(repository, "refs", ref);
    await mkdir(dirname(path), { recursive: true });
    await writeFile(path, commit);
  }
  // Links to files rather than to the directory, so that a client's own downloads never land in the worker's cache.
  for (const entry of await readdir(directory, { recursive: true, withFileTypes: true })) {
    if (entry.isDirectory()) continue;
    const target = join(entry.parentPath, entry.name);
    const path = join(repository, "snapshots", commit, relative(directory, target));
    await mkdir(dirname(path), { recursive: true });
    await symlink(target, path);
  }
}

/** Does nothing if the cache already exists. */
async function publish(staged: string, path: string): Promise<void> {
  await rename(staged, path).catch((error: unknown) => {
    if (errnoOf(error) !== "ENOTEMPTY" && errnoOf(error) !== "EEXIST") throw error;
  });
}
