/** Finds the symbolic links of a `file://` store that would break if an entry of a directory were deleted, and those that are refused. */

import { errnoOf, isMissingFile, throwIfCancelled } from "../../base/errors.ts";
import { entriesPassed, isRefusedLink, type LinkUse } from "../../base/symlinks.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { CallOptions, LinkSearch } from "../under-store.ts";
import { ignoreAbsence } from "./errors.ts";
import type { LocalRoot } from "./root.ts";

const listingsAtOnce = 8;

export async function findLinks(disk: Disk, root: LocalRoot, key: string, search: LinkSearch): Promise<LinkUse[]> {
  const top = await root.resolve(key);
  const uses: LinkUse[] = [];
  const pending = search.only?.map((name) => `${name}/`) ?? (top === root.path ? [""] : ["", "../"]);
  const readLink = async (path: string) => disk.readLink?.(path).catch(ignoreOtherKinds);
  const visit = async (prefix: string): Promise<void> => {
    for (const { name, kind } of (await disk.listKinds?.(`${top}/${prefix}`).catch(ignoreAbsence)) ?? []) {
      const link = prefix + name;
      if (kind === "directory" && prefix !== "../") pending.push(`${link}/`);
      if (kind === "link") for (const entry of await entriesPassed(top, link, readLink)) uses.push({ link, entry });
    }
  };
  while (pending.length > 0) {
    throwIfCancelled(search.signal);
    await Promise.all(pending.splice(-listingsAtOnce).map(visit));
  }
  return uses;
}

export async function findRefusedLinks(disk: Disk, root: LocalRoot, key: string): Promise<string[]> {
  const directory = await root.resolve(key);
  const isBehindLink = root.keyOf(directory) !== key;
  const refused: string[] = [];
  for (const { name, kind } of (await disk.listKinds?.(directory)) ?? []) {
    if (kind !== "link" && !isBehindLink) continue;
    if (await root.resolve(key === "" ? name : `${key}/${name}`).then(() => false, isRefusedLink)) refused.push(name);
  }
  return refused;
}

export async function entriesPassedBy(
  disk: Disk,
  directory: string,
  paths: readonly string[],
  { signal }: CallOptions,
): Promise<string[]> {
  const targets = new Map<string, Promise<string | undefined>>();
  const readLink = (path: string) =>
    targets.getOrInsertComputed(path, async () => disk.readLink?.(path).catch(ignoreOtherKinds));
  const entries = new Set<string>();
  for (const path of paths) {
    throwIfCancelled(signal);
    for (const entry of await entriesPassed(directory, path, readLink)) entries.add(entry);
  }
  return [...entries];
}

/** A path that this process may not search leads nowhere for Headpond's readers either. */
function ignoreOtherKinds(error: unknown): undefined {
  if (isMissingFile(error) || errnoOf(error) === "EINVAL" || errnoOf(error) === "EACCES") return undefined;
  throw error;
}
