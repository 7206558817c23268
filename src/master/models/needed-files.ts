/** The files of a version that engines need. Commits that agree in them differ only by housekeeping. Pure. */

import type { FileDescriptor } from "../../base/file.ts";
import { getOrCreate } from "../../base/maps.ts";
import { formerlyNeeded, isNeeded, rolesOf } from "../../base/models/file-roles.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { etagOf } from "../../under-store/cluster/contents.ts";
import { digestOf } from "./commits.ts";

export type VersionFiles = { readonly path: Path; readonly files: readonly FileDescriptor[] };

/** The files that count: for commits of one `directory`, for a `copy` in another, and in the digests of `0.11.0`. */
type Scope = "directory" | "copy" | "0.11.0";

const digests = new WeakMap<VersionFiles["files"], Partial<Record<Scope, string>>>();

/** By their names within the version. */
export function neededFiles({ path, files }: VersionFiles, scope: Scope = "directory"): Map<string, FileDescriptor> {
  const named = files.map((file) => [relativePath(file.path, path), file] as const);
  const roles = rolesOf(new Map(named.map(([name, { sizeBytes }]) => [name, sizeBytes])));
  const former = scope === "0.11.0" ? formerlyNeeded(roles) : undefined;
  const counts = (name: string) => (scope === "copy" ? roles.get(name) !== "by-product" : isNeeded(roles.get(name)));
  return new Map(named.filter(([name]) => former?.has(name) ?? counts(name)));
}

/** A digest of their etags. `EarlierCommits.contentsIn` makes `ModelVersion.contents` of it. */
export function listedContents(version: VersionFiles, scope: Scope = "directory"): string {
  const known = getOrCreate(digests, version.files, (): Partial<Record<Scope, string>> => ({}));
  return (known[scope] ??= digestOf(
    Array.from(neededFiles(version, scope), ([path, file]) => ({ path, file: { ...file, etag: etagOf(file) } })),
  ));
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
