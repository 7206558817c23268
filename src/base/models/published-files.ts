/** Relates a file to the manifest of its version (docs/formats/manifest.md). Pure. */

import type { MountInfo } from "../file.ts";
import { baseName, isWithin, joinPath, type Path, parentPath } from "../path.ts";
import { manifestName } from "./model-files.ts";
import { isVersionName } from "./version-names.ts";

/** A file's entry in a manifest. `version` is the manifest's directory, and `checksums` has 8 bytes per block. */
export type PublishedFile = { readonly version: string; readonly sha256: string; readonly checksums: Uint8Array };

/** The leader's answer about one file. `none`: no manifest names it. `unreadable`: the store may answer later. */
export type ManifestAnswer = {
  readonly state: "none" | "published" | "refused" | "unreadable";
  /** Empty unless the state is `refused` or `unreadable`. */
  readonly reason: string;
  readonly published?: PublishedFile;
  /** The `ProblemCode` of a refusal, if it has one. */
  readonly problem?: string;
};

export const notNamed: ManifestAnswer = { state: "none", reason: "" };
export const manifestAnswersMax = 1000;

/** Whether a manifest in this directory applies: it has the name of a version, here or in its store. */
export function isVersionDirectory(directory: Path, mount: Pick<MountInfo, "path" | "uri">): boolean {
  const storedName = directory === mount.path ? mount.uri.split("/").findLast(Boolean) : undefined;
  return isVersionName(baseName(directory)) || (storedName !== undefined && isVersionName(storedName));
}

/** The directories whose manifest could name the file, outermost first. */
export function versionsAbove(file: Path, mount: Pick<MountInfo, "path" | "uri">): Path[] {
  const versions: Path[] = [];
  for (let at = parentPath(file); at !== undefined && isWithin(at, mount.path); at = parentPath(at)) {
    if (isVersionDirectory(at, mount)) versions.unshift(at);
  }
  return versions;
}

export const wasReplaced = "was replaced in the store after it was published";

export function describeReplaced(file: string, version: string, evidence: string): string {
  const remedy = `restore it, or publish a new version. To accept the change, remove ${joinPath(version as Path, manifestName)}`;
  return `${file} ${wasReplaced} (${evidence}): ${remedy}`;
}
