/** Headpond paths as people type them: with patterns that no shell expands, because the files are not on this machine. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { joinPath, type Path, parsePath, pathNames, rootPath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";

type Names = Pick<HeadpondClient, "stat" | "list">;

/**
 * The paths that the words mean, in the order of the words. A word with `*`, `?` or `[...]` stands for all names that match, unless
 * something has just this name. Throws `not-found` when nothing matches.
 */
export async function namedPaths(
  client: Names,
  words: readonly string[],
  signal: AbortSignal,
): Promise<readonly Path[]> {
  const found: Path[] = [];
  for (const word of words) {
    const path = parsePath(word);
    if (!/[*?[]/.test(path) || (await isThere(client, path, signal))) found.push(path);
    else found.push(...(await matches(client, path, signal)));
  }
  return found;
}

/** `*` and `?` stand for any text and any character, `[a-c]` for one of some; the whole name has to match. */
export function globPattern(glob: string, flags = ""): RegExp {
  const source = glob.replace(/\[[!^]?[^\]]+\]|[^]/g, (part) => {
    if (part === "*") return ".*";
    if (part === "?") return ".";
    if (part.length > 1) return `[${part.slice(1, -1).replace(/^!/, "^").replaceAll("\\", "\\\\")}]`;
    return part.replace(/[.+^${}()|[\]\\]/, "\\$&");
  });
  return new RegExp(`^${source}$`, `su${flags}`);
}

async function isThere(client: Names, path: Path, signal: AbortSignal): Promise<boolean> {
  try {
    await client.stat(path, { signal });
    return true;
  } catch (error) {
    if (isHeadpondError(error, "not-found", "not-a-directory")) return false;
    throw error;
  }
}

async function matches(client: Names, pattern: Path, signal: AbortSignal): Promise<readonly Path[]> {
  let parents: readonly Path[] = [rootPath];
  const names = pathNames(pattern);
  for (const [depth, name] of names.entries()) {
    const isLast = depth === names.length - 1;
    if (!/[*?[]/.test(name)) {
      const children = parents.map((parent) => joinPath(parent, name));
      parents = isLast ? await filterThere(client, children, signal) : children;
      continue;
    }
    const wanted = globPattern(name);
    const children: Path[] = [];
    for (const parent of parents) {
      for await (const row of listIfThere(client, parent, signal)) {
        const child = row.path.slice(row.path.lastIndexOf("/") + 1);
        // As in a shell, hidden names have to be asked for.
        if (wanted.test(child) && (name.startsWith(".") || !child.startsWith("."))) children.push(row.path);
      }
    }
    parents = children;
  }
  if (parents.length === 0) throw new HeadpondError("not-found", `nothing matches ${pattern}`);
  return parents;
}

async function filterThere(client: Names, paths: readonly Path[], signal: AbortSignal): Promise<Path[]> {
  const there: Path[] = [];
  for (const path of paths) if (await isThere(client, path, signal)) there.push(path);
  return there;
}

async function* listIfThere(client: Names, path: Path, signal: AbortSignal): AsyncGenerator<{ readonly path: Path }> {
  try {
    yield* client.list(path, { signal });
  } catch (error) {
    if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
  }
}
