/**
 * Finds the version directory that a revision means. Only the namespace is read, and only this model's part of it.
 * Aliases come first (services/alias-middleware.ts).
 */

import type { FileStatus } from "../../base/file.ts";
import { uploadMarker } from "../../base/models/model-files.ts";
import { commitPattern } from "../../base/models/name.ts";
import { compareVersionNames, isVersionName, mainAttribute, versionOrder } from "../../base/models/version-names.ts";
import { baseName, joinPath, type Path } from "../../base/path.ts";
import type { Leadership } from "../leader/leadership.ts";

type Namespace = Leadership["namespace"];

const entriesPerPage = 500;

/** Whether `headpond publish` is still uploading the version, or was cut off. */
export function isUploading(namespace: Namespace, version: Path): boolean {
  return namespace.find(joinPath(version, uploadMarker)) !== undefined;
}

/**
 * The version directory that `main` means, if `headpond publish` has recorded one. If that was removed since, it is the
 * newest of those before it.
 */
export function publishedVersion(namespace: Namespace, model: Path): Path | undefined {
  const recorded = namespace.find(model)?.attributes[mainAttribute];
  if (recorded === undefined || !isVersionName(recorded)) return undefined;
  const isComplete = (version: Path): boolean =>
    (namespace.find(version)?.childCount ?? 0) > 0 && !isUploading(namespace, version);
  if (isComplete(joinPath(model, recorded))) return joinPath(model, recorded);
  return versionsOf(namespace, model).findLast(
    ({ path }) => (versionOrder(baseName(path), recorded) ?? 0) < 0 && isComplete(path),
  )?.path;
}

/** The version directory that has this name or has had this commit, and what the revision is called in it. */
export function versionOfRevision(
  namespace: Namespace,
  model: Path,
  revision: string,
): { readonly path: Path; readonly revision: string } | undefined {
  if (commitPattern.test(revision)) {
    const path = versionsByCommit(namespace, model).get(revision);
    return path && { path, revision };
  }
  if (!isVersionName(revision)) return undefined;
  const path = joinPath(model, revision);
  return namespace.find(path)?.kind === "directory" ? { path, revision: "main" } : undefined;
}

/** The retained commits of the model's version directories. Of versions with the same commit, the newest counts. */
export function versionsByCommit(namespace: Namespace, model: Path): ReadonlyMap<string, Path> {
  return new Map(
    versionsOf(namespace, model)
      .filter(({ path }) => !isUploading(namespace, path))
      .flatMap(({ path, inodeId }) => namespace.revisions(inodeId).map(({ commit }) => [commit, path] as const)),
  );
}

/** Oldest first. */
function versionsOf(namespace: Namespace, model: Path): FileStatus[] {
  if (namespace.find(model)?.kind !== "directory") return [];
  return [...namespace.children(model, { limit: entriesPerPage })]
    .flat()
    .filter(({ kind, path }) => kind === "directory" && isVersionName(baseName(path)))
    .sort((a, b) => compareVersionNames(baseName(a.path), baseName(b.path)));
}
