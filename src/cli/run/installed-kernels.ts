/** Finds the Hub kernels that an engine has without `run`. Images bring them to work without a network. */

import { readdir, readFile } from "node:fs/promises";
import { homedir } from "node:os";
import { join } from "node:path";
import { refPath, repositoryOfDirectory, snapshotPath } from "../../base/models/hub-layout.ts";
import type { NamedRepository } from "../../gateway/hub/engine-repositories.ts";
import { filesBelow } from "../../io/disk/local-tree.ts";
import type { Environment } from "../artifacts/engine-process.ts";

type InstalledKernels = { readonly cache: string; readonly versions: readonly NamedRepository[] };

/** Undefined if the cache in which the `kernels` library would look has none. */
export async function installedKernels(environment: Environment): Promise<InstalledKernels | undefined> {
  const { KERNELS_CACHE, HF_HUB_CACHE, HF_HOME, XDG_CACHE_HOME } = environment;
  const home = HF_HOME || join(XDG_CACHE_HOME || join(homedir(), ".cache"), "huggingface");
  const cache = KERNELS_CACHE || HF_HUB_CACHE || join(home, "hub");
  const names = (await readdir(cache).catch(() => [])).filter((name) => /^(?:kernels--|models--kernels-)/.test(name));
  if (names.length === 0) return undefined;
  const versions = await Promise.all(names.map((name) => versionsIn(cache, name).catch(() => [])));
  return { cache, versions: versions.flat() };
}

/** The version of `main` comes first. */
async function versionsIn(cache: string, name: string): Promise<NamedRepository[]> {
  const repository = repositoryOfDirectory(name);
  if (repository === undefined) return [];
  const root = join(cache, name);
  const files = await filesBelow(refPath(root)).catch(() => new Map<string, string>());
  const refs = await Promise.all(
    Array.from(files, async ([ref, file]) => ({ ref, commit: (await readFile(file, "utf8")).trim() })),
  );
  const versions = (await readdir(snapshotPath(root))).map((commit) => ({
    ...repository,
    commit,
    refs: refs.filter((each) => each.commit === commit).map(({ ref }) => ref),
    directory: snapshotPath(root, commit),
  }));
  return versions.toSorted((a, b) => Number(b.refs.includes("main")) - Number(a.refs.includes("main")));
}
