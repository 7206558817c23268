/** The rules for the target of a symbolic link, and the error for a link where a file is required. */

import { HeadpondError, isHeadpondError } from "./errors.ts";
import { shell } from "./shell.ts";

/** As on Linux, whose `PATH_MAX` includes the final NUL. */
export const linkTargetBytesMax = 4095;
/** Links followed in one path, as on Linux. */
export const linksFollowedMax = 40;
const linksNamedMax = 3;

/** A link, relative to a directory, and an entry of that directory without which it would break. */
export type LinkUse = { readonly link: string; readonly entry: string };

/**
 * A key of a store that leads elsewhere through any number of links. `target` has no links in it: it is a key of the
 * same store, or an absolute path outside it.
 */
export type FollowedLink = { readonly key: string; readonly target: string; readonly use: "read" | "write" };
export type LinkGuard = (link: FollowedLink) => Promise<boolean>;

/**
 * The entries of `directory` that are passed while a path is resolved, link by link. The path is absolute, or
 * relative to `directory`, which is absolute and has no links in it. `readLink` returns undefined for anything but a link.
 */
export async function entriesPassed(
  directory: string,
  path: string,
  readLink: (path: string) => Promise<string | undefined>,
): Promise<Set<string>> {
  const passed = new Set<string>();
  const names = path.split("/");
  let at = path.startsWith("/") ? "" : directory;
  let followed = 0;
  for (let name = names.shift(); name !== undefined && followed <= linksFollowedMax; name = names.shift()) {
    if (name === "..") at = at.slice(0, Math.max(0, at.lastIndexOf("/")));
    if (name === ".." || name === "." || name === "") continue;
    if (at === directory) passed.add(name);
    const target = await readLink(`${at}/${name}`);
    if (target === undefined) {
      at = `${at}/${name}`;
      continue;
    }
    followed++;
    names.unshift(...target.split("/"));
    if (target.startsWith("/")) at = "";
  }
  return passed;
}

/** Why a link cannot point to `target`, if so. The target need not exist. */
export function linkTargetProblem(target: string): string | undefined {
  if (target === "") return "the target of a symbolic link cannot be empty";
  if (target.includes("\0")) return "the target of a symbolic link cannot contain a NUL";
  if (!target.isWellFormed()) return "the target of a symbolic link must be valid Unicode";
  const bytes = Buffer.byteLength(target);
  return bytes > linkTargetBytesMax
    ? `the target of a symbolic link has ${bytes} bytes, more than ${linkTargetBytesMax}`
    : undefined;
}

/** Does not name the target, so that only `stat` and `list` decide who sees it. */
export function notFollowed(path: string): HeadpondError {
  const message = `${path} is a symbolic link: use the path that it leads to (${shell`headpond fs stat -L ${path}`})`;
  return new HeadpondError("invalid", message, { details: { isLink: true } });
}

export function isNotFollowed(error: unknown): boolean {
  return isHeadpondError(error, "invalid") && error.details?.["isLink"] === true;
}

/** Does not name the target, which may be another team's. */
export function refusedLink({ key, use }: Omit<FollowedLink, "target">): HeadpondError {
  const users = use === "write" ? "users and scoped tokens" : "users";
  const cause = `${key} leads through a symbolic link to a place that not all of its ${users} may ${use}`;
  const remedy = "replace the link with a copy, grant them its target too, or mount with sharing=trusted";
  return new HeadpondError("denied", `${cause}: ${remedy}`, { details: { isLink: true } });
}

export function isRefusedLink(error: unknown): boolean {
  return isHeadpondError(error, "denied") && error.details?.["isLink"] === true;
}

/** For a token that asks for a whole model. */
export function hiddenLink(path: string): HeadpondError {
  const remedy = "use a token whose --only includes the target, or one that cannot write";
  return new HeadpondError("denied", `this token may not read the target of the symbolic link ${path}: ${remedy}`);
}

/** For a new token with a write scope on a file system that fails or hangs. */
export function uncheckedLinksWarning(path: string): string {
  return `the token cannot read ${path} until its file system responds and its symbolic links have been checked`;
}

/** For links that grants hide from everybody. Undefined if there are none. */
export function lostLinksWarning(paths: readonly string[]): string | undefined {
  if (paths.length === 0) return undefined;
  const more = paths.length > linksNamedMax ? ` and ${paths.length - linksNamedMax} more` : "";
  const cause = "a symbolic link is hidden from everybody unless all who may read it are granted its target";
  return `models that need ${paths.slice(0, linksNamedMax).join(", ")}${more} no longer start, because ${cause}: grant the target too, or replace the link with a copy`;
}
