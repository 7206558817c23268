/** Expands glob patterns in Headpond paths, which the shell cannot do because the files are not local. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { joinPath, type Path, parsePath, pathNames, rootPath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";

type Names = Pick<HeadpondClient, "stat" | "list">;

/**
 * Expands the words in order. A word with `*`, `?` or `[...]` is a pattern unless a path with exactly that name exists.
 * Throws `not-found` if a pattern matches nothing.
 */
export async function namedPaths(
  client: Names,
  words: readonly string[],
  signal: AbortSignal,
): Promise<readonly Path[]> {
  const found: Path[] = [];
  for (const word of words) {
    const path = parsePath(word);
    if (!/[*?[]/.test(path) || (await exists(client, path, signal))) found.push(path);
    else found.push(...(await matches(client, path, signal)));
  }
  return found;
}

/** Converts a glob (`*`, `?`, `[a-c]`) to a regular expression that matches a whole name. */
export function globPattern(glob: string, flags = ""): RegExp {
  const source = glob.replace(/\[[!^]?[^\]]+\]|[^]/g, (part) => {
    if (part === "*") return ".*";
    if (part === "?") return ".";
    if (part.length > 1) return `[${part.slice(1, -1).replace(/^!/, "^").replaceAll("\\", "\\\\")}]`;
    return part.replace(/[.+^${}()|[\]\\]/, "\\$&");
  });
  return new RegExp(`^${source}$`, `su${flags}`);
}

async function exists(client: Names, path: Path, signal: AbortSignal): Promise<boolean> {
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
      parents = isLast ? await filterExisting(client, children, signal) : children;
      continue;
    }
    const wanted = globPattern(name);
    const children: Path[] = [];
    for (const parent of parents) {
      for await (const row of listIfExists(client, parent, signal)) {
        const child = row.path.slice(row.path.lastIndexOf("/") + 1);
        // As in a shell, a hidden name matches only an explicit leading dot.
        if (wanted.test(child) && (name.startsWith(".") || !child.startsWith("."))) children.push(row.path);
      }
    }
    parents = children;
  }
  if (parents.length === 0) throw new HeadpondError("not-found", `nothing matches ${pattern}`);
  return parents;
}

async function filterExisting(client: Names, paths: readonly Path[], signal: AbortSignal): Promise<Path[]> {
  const existing: Path[] = [];
  for (const path of paths) if (await exists(client, path, signal)) existing.push(path);
  return existing;
}

async function* listIfExists(client: Names, path: Path, signal: AbortSignal): AsyncGenerator<{ readonly path: Path }> {
  try {
    yield* client.list(path, { signal });
  } catch (error) {
    if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
  }
}
