/** The files of a version that engines need. Commits that agree in them differ only by housekeeping. Pure. */

import type { FileDescriptor } from "../../base/file.ts";
import { withoutChangeTime } from "../../base/file-system-etag.ts";
import { type FileRole, formerlyNeeded, isNeeded, rolesOf } from "../../base/models/file-roles.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { etagOf } from "../../under-store/cluster/contents.ts";
import { digestOf } from "./commits.ts";

export type VersionFiles = { readonly path: Path; readonly files: readonly FileDescriptor[] };

/**
 * The files that count: for commits of one `directory`, for a `copy` in another, in the digests of `0.11.0`, and for the
 * `model` itself, whatever lies beside it.
 */
export type Scope = "directory" | "copy" | "0.11.0" | "model";

const counts: Record<Exclude<Scope, "0.11.0">, (role: FileRole | undefined) => boolean> = {
  directory: isNeeded,
  copy: (role) => role !== "by-product",
  model: (role) => role === "weights" || role === "configuration",
};

const digests = new WeakMap<VersionFiles["files"], Record<string, string>>();

/** By their names within the version. */
export function neededFiles(version: VersionFiles, scope: Scope = "directory"): Map<string, FileDescriptor> {
  const roles = rolesIn(version);
  if (scope !== "0.11.0") return new Map(named(version).filter(([name]) => counts[scope](roles.get(name))));
  const former = formerlyNeeded(roles);
  return new Map(named(version).filter(([name]) => former.has(name)));
}

/** The files of an unknown kind that are not among the `original` ones. */
export function addedNames(original: VersionFiles, now: VersionFiles): string[] {
  const known = neededFiles(original);
  return [...rolesIn(now)].flatMap(([name, role]) => (role === "unknown" && !known.has(name) ? name : []));
}

export function without({ path, files }: VersionFiles, names: readonly string[]): VersionFiles {
  const omitted = new Set(names);
  return {
    path,
    files: omitted.size === 0 ? files : files.filter((file) => !omitted.has(relativePath(file.path, path))),
  };
}

/** A digest of their etags. `EarlierCommits.contentsIn` makes `ModelVersion.contents` of it. */
export function listedContents(version: VersionFiles, scope: Scope = "directory"): string {
  return digestWith(version, scope, scope, etagOf);
}

/** A digest of their etags that `chmod` and hard links do not change. That of the `model` is a stored format. */
export function stableDigest(version: VersionFiles, scope: "directory" | "model"): string {
  return digestWith(version, scope, `stable ${scope}`, (file) => withoutChangeTime(etagOf(file))).slice(0, 16);
}

/** The needed files that were added, replaced or removed. */
export function changedNames(before: VersionFiles, now: VersionFiles): string[] {
  const old = neededFiles(before);
  const present = neededFiles(now);
  const identityOf = (file: FileDescriptor | undefined) => file && `${file.sizeBytes} ${etagOf(file)}`;
  return [...new Set([...old.keys(), ...present.keys()])]
    .filter((name) => identityOf(old.get(name)) !== identityOf(present.get(name)))
    .sort();
}

function digestWith(version: VersionFiles, scope: Scope, key: string, etag: typeof etagOf): string {
  const known = digests.getOrInsertComputed(version.files, (): Record<string, string> => ({}));
  return (known[key] ??= digestOf(
    Array.from(neededFiles(version, scope), ([path, file]) => ({ path, file: { ...file, etag: etag(file) } })),
  ));
}

function named({ path, files }: VersionFiles): (readonly [string, FileDescriptor])[] {
  return files.map((file) => [relativePath(file.path, path), file]);
}

function rolesIn(version: VersionFiles): Map<string, FileRole> {
  return rolesOf(new Map(named(version).map(([name, { sizeBytes }]) => [name, sizeBytes])));
}
