/**
 * The two directory layouts in which models are offered, as pure functions. Workers, FUSE trees, volumes, `run` and the
 * `hf://` store build them from links, mounts or nodes.
 *
 *     models--org--name/refs/NAME            a file with a commit id       the cache of Hub clients
 *     models--org--name/snapshots/COMMIT/    that commit's files
 *
 *     .versions/org/name/COMMIT[-SUBSET]/    a commit's files              docs/reference/model-files.md
 *     .hub/                                  a cache of Hub clients that leads there
 */

import { defined } from "../defined.ts";
import { type HubRepository, isRepositoryNamePart, repositoryKinds } from "./hub-uri.ts";
import { isConfiguration, isModelWeights } from "./model-files.ts";
import { commitSource } from "./name.ts";

export const versionsDirectory = ".versions";
export const hubCacheDirectory = ".hub";

/** A commit of a model, or the files of one selection of it. `name` may include a version directory. */
export type VersionName = { readonly name: string; readonly commit: string; readonly subset?: string };

const snapshotPattern = new RegExp(`^(.+?)/snapshots/(${commitSource})(?=/|$)`, "s");
const versionPattern = new RegExp(`(?:^|/)\\.versions/(.+)/(${commitSource})(?:-([0-9a-f]+))?$`, "s");

/** `models--org--name`. */
export function directoryOfRepository({ kind, name }: { readonly kind: string; readonly name: string }): string {
  return `${kind}s--${name.replaceAll("/", "--")}`;
}

/** Parses `models--org--name`. Undefined if it is not a valid repository directory. */
export function repositoryOfDirectory(directory: string): HubRepository | undefined {
  const [plural, ...parts] = directory.split("--");
  const kind = repositoryKinds.find((each) => plural === `${each}s`);
  if (kind === undefined || parts.length < 1 || parts.length > 2 || !parts.every(isRepositoryNamePart))
    return undefined;
  return { kind, name: parts.join("/") };
}

/** A quick test of an unparsed path. If it fails, no part of the path is a repository's directory. */
export function mayBeInRepository(path: string): boolean {
  return path.includes("s--");
}

/** The first directory of `path` that is named like a repository, without an alias. */
export function repositoryDirectoryIn(path: string): string | undefined {
  if (!mayBeInRepository(path)) return undefined;
  const names = path.split("/");
  const index = names.findIndex((name) => repositoryOfDirectory(name.replace(/@.*/s, "")) !== undefined);
  return index < 0 ? undefined : [...names.slice(0, index), names[index]?.replace(/@.*/s, "")].join("/");
}

/** The file that names the commit of a branch or tag. Without `ref`, the directory of these files. */
export function refPath(repository: string, ref?: string): string {
  return ref === undefined ? `${repository}/refs` : `${repository}/refs/${ref}`;
}

/** The directory of a commit's files. Without `commit`, the directory of all commits. */
export function snapshotPath(repository: string, commit?: string): string {
  return commit === undefined ? `${repository}/snapshots` : `${repository}/snapshots/${commit}`;
}

/** The snapshot at or above `path`, if any. */
export function snapshotOf(
  path: string,
): { readonly path: string; readonly repository: string; readonly commit: string } | undefined {
  // Scans of the namespace ask this for every directory.
  if (!path.includes("/snapshots/")) return undefined;
  const [snapshot, repository = "", commit = ""] = snapshotPattern.exec(path) ?? [];
  return snapshot === undefined ? undefined : { path: snapshot, repository, commit };
}

/** Whether the files of a directory, by relative path, are those of one repository in a cache of Hub clients. */
export function isCachedRepository(files: readonly { readonly path: string }[]): boolean {
  return snapshotsOfCache(files.map(({ path }) => path)).length > 0;
}

/** The folders `snapshots/COMMIT` of such a repository. Clients keep adding folders of metadata, so these do not count. */
export function snapshotsOfCache(paths: readonly string[]): string[] {
  const isOwn = (path: string): boolean =>
    !path.startsWith("snapshots/") && (isModelWeights(path) || isConfiguration(path) || /^[^./][^/]*$/.test(path));
  if (paths.some(isOwn)) return [];
  return [...new Set(paths.flatMap((path) => /^snapshots\/[^/]+(?=\/)/.exec(path) ?? []))];
}

/** `.versions/org/name/COMMIT[-SUBSET]`. */
export function versionPath({ name, commit, subset }: VersionName): string {
  return `${versionsDirectory}/${name}/${subset === undefined ? commit : `${commit}-${subset}`}`;
}

/** Parses a path that ends with a `versionPath`. */
export function versionOfPath(path: string): VersionName | undefined {
  const [, name, commit = "", subset] = versionPattern.exec(path) ?? [];
  return name === undefined ? undefined : { name, commit, ...defined({ subset }) };
}

/** `org/name@ref` as the name of a link, in which `%2F` stands for a slash of the ref. */
export function linkOfRef(name: string, ref: string): string {
  return `${name}@${ref.replaceAll("/", "%2F")}`;
}

/** For Hub clients, the links `org/name`, `org/name/v12` and `org/name@prod` are refs of one repository. */
export function refOfLink(link: string): { readonly name: string; readonly ref: string } {
  const [org = "", model, version] = link.split("/");
  if (model !== undefined && version !== undefined) return { name: `${org}/${model}`, ref: version };
  const at = link.lastIndexOf("@");
  return at > link.lastIndexOf("/") + 1
    ? { name: link.slice(0, at), ref: link.slice(at + 1).replaceAll(/%2F/gi, "/") }
    : { name: link, ref: "main" };
}

/** In a worker's cache directory: the rejected versions, one on each line as `PATH`, or `PATH COMMIT` if overwritten in place. */
export const rejectedListName = "files/.rejected";

export function isOnRejectedList(list: string, path: string, commit: string | undefined): boolean {
  return list.split("\n").some((line) => line === path || line === `${path} ${commit}`);
}
