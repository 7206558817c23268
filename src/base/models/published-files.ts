/** Relates a file to the manifest of its version (docs/formats/manifest.md). Pure. */

import { HeadpondError } from "../errors.ts";
import type { MountInfo } from "../file.ts";
import { baseName, isWithin, joinPath, type Path, parentPath } from "../path.ts";
import { frozenMarker, manifestName, uploadMarker } from "./model-files.ts";
import { type Revision } from "./model-status.ts";
import { isVersionName } from "./version-names.ts";

/** A file's entry in a manifest. `version` is the manifest's directory, and `checksums` has 8 bytes per block. */
export type PublishedFile = {
  readonly version: string;
  readonly sha256: string;
  readonly checksums: Uint8Array;
  /** The checksums do not stand in for the SHA-256, on which a file relies that this manifest does not speak for. */
  readonly needsHash?: boolean;
};

/** The leader's answer about one file. `none`: no manifest names it, or it has been changed since. `unreadable`: the store may answer later. */
export type ManifestAnswer = {
  readonly state: "none" | "published" | "refused" | "unreadable";
  /** Why it is `refused` or `unreadable`, or how the store's copy of a suspected block is damaged. Otherwise empty. */
  readonly reason: string;
  readonly published?: PublishedFile;
  /** The `ProblemCode` of a refusal, if it has one. */
  readonly problem?: string;
};

/**
 * On a model's directory: its last commit without a known defect. If the store's
 * metadata do not show that the shards are those of the manifest, as in a replica, the word `unproven` follows. They may
 * be half of a sync, so beside a manifest only the cached ones count, which workers have verified.
 */
export const wholeAttribute = "revision.whole";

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

type Modified = { readonly modifiedMs: number };

const namesShownMax = 3;
export const isDamaged = "is damaged in the store";
export const wasReplaced = "was replaced in the store after it was published";

export function describeReplaced(file: string, version: string, evidence: string): string {
  return `${file} ${wasReplaced} (${evidence}): ${remedyFor(version)}`;
}

/** `evidence` completes "FILE ...". */
export function describeDamaged(file: string, version: string, evidence: string): string {
  return `${file} ${isDamaged} (it ${evidence}): ${remedyFor(version)}`;
}

export function describeMixed(version: string, evidence: string): string {
  const remedy = `finish the copy, or restore the files. If that is intended, as with frozen layers, write the current time to ${version}/${frozenMarker}`;
  return `its shards do not belong together (${evidence}): ${remedy}`;
}

/** Whether a `frozenMarker` was written after these shards. */
export function isFrozenBy(marker: Modified | undefined, shards: readonly Modified[]): boolean {
  return marker !== undefined && shards.every(({ modifiedMs }) => modifiedMs <= marker.modifiedMs);
}

export function describeChanged(names: readonly string[]): string {
  const more = names.length > namesShownMax ? ` and ${names.length - namesShownMax} more` : "";
  return `${names.slice(0, namesShownMax).join(", ")}${more} changed in the store`;
}

export function remedyFor(version: string): string {
  const manifest = joinPath(version as Path, manifestName);
  return `restore it, or publish it as a new version with --upload-all. If the change is intended, remove ${manifest}, and any ${uploadMarker} beside it`;
}

/** The refusal of every interface. Hub clients show its message. */
export function unusableVersion(version: Path, defect: string): HeadpondError {
  const details = { unfinished: version, hubStatus: 404, hubError: "RevisionNotFound" };
  return new HeadpondError("not-found", `${version} is not complete: ${defect}`, { details });
}

/** Call before a revision's files go to an engine. */
export function usable<Found extends Pick<Revision, "path" | "defect" | "incomplete">>(revision: Found): Found {
  const defect = revision.defect ?? revision.incomplete;
  if (defect !== undefined) throw unusableVersion(revision.path, defect);
  return revision;
}
