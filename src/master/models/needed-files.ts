/** The files of a version that engines need. Commits that agree in them differ only by housekeeping. Pure. */

import type { FileDescriptor } from "../../base/file.ts";
import { getOrCreate } from "../../base/maps.ts";
import { neededAmong } from "../../base/models/publish-rules.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { etagOf } from "../../under-store/cluster/contents.ts";
import { digestOf } from "./commits.ts";

export type VersionFiles = { readonly path: Path; readonly files: readonly FileDescriptor[] };

const digests = new WeakMap<VersionFiles["files"], string>();

/** By their names within the version. */
export function neededFiles({ path, files }: VersionFiles): Map<string, FileDescriptor> {
  const named = files.map((file) => [relativePath(file.path, path), file] as const);
  const needed = neededAmong(new Map(named.map(([name, { sizeBytes }]) => [name, sizeBytes])));
  return new Map(named.filter(([name]) => needed.has(name)));
}

/** A digest of their etags. It is `ModelVersion.contents`, unless they are a copy (`EarlierCommits.contentsIn`). */
export function listedContents(version: VersionFiles): string {
  return getOrCreate(digests, version.files, () =>
    digestOf(Array.from(neededFiles(version), ([path, file]) => ({ path, file: { ...file, etag: etagOf(file) } }))),
  );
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
