/**
 * The manifest of an artifact set: its origin, and every file with its size and digest. All file data is stored in one
 * object in manifest order, so ten thousand small files cost one request.
 *
 * A compile cache is executable code, controlled by any writer of the set. A manifest is therefore accepted only if it
 * has nothing but files, directories and links, none of which escapes the target directory or gains privileges.
 */

import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import { MiB } from "../base/units.ts";
import { type ArtifactKey, keyOfDirectory } from "./artifact-key.ts";

export type ArtifactEntry =
  | { readonly kind: "directory"; readonly path: string; readonly mode: number }
  | { readonly kind: "link"; readonly path: string; readonly target: string }
  | {
      readonly kind: "file";
      readonly path: string;
      readonly mode: number;
      readonly sizeBytes: number;
      /** Preserved because ninja compares modification times to decide what to rebuild. */
      readonly modifiedMs: number;
      /** Hexadecimal. */
      readonly sha256: string;
    };
export type ArtifactFile = Extract<ArtifactEntry, { readonly kind: "file" }>;

/** One directory that was saved. */
export type ArtifactTree = {
  /** The original path. Some caches contain absolute paths and work only there. */
  readonly savedFrom: string;
  /** Each directory precedes its contents. */
  readonly entries: readonly ArtifactEntry[];
};

export type ArtifactManifest = {
  readonly format: 1;
  readonly model: string;
  readonly commit: string;
  /** `directoryName` of the key. */
  readonly key: string;
  /** Name of the directory beside the manifest that contains `content`. */
  readonly id: string;
  readonly sizeBytes: number;
  readonly savedMs: number;
  /** Host name of the machine. */
  readonly savedBy: string;
  /** Further information about the machine, such as its driver. */
  readonly facts: Readonly<Record<string, string>>;
  readonly trees: readonly ArtifactTree[];
};

export type SetLimits = {
  readonly bytesMax: number;
  /** Files, directories and links in one tree. */
  readonly entriesMax: number;
  readonly manifestBytesMax: number;
};

const entriesMax = 1_000_000;
export const pathLengthMax = 4096;
export const defaultSetLimits: SetLimits = {
  bytesMax: Number.MAX_SAFE_INTEGER,
  entriesMax,
  manifestBytesMax: 512 * MiB,
};

/** A manifest that is unsafe to install, as opposed to one that the caller may not read. */
export class RefusedManifest extends HeadpondError {
  constructor(where: string, why: string) {
    super("denied", `${where} is refused: ${why}`);
  }
}

/** Whether the error is a fault of the set itself, which no later attempt will get past. */
export function isDamage(error: unknown): boolean {
  return error instanceof RefusedManifest || isHeadpondError(error, "corrupt");
}

export function filesOf({ trees }: Pick<ArtifactManifest, "trees">): readonly ArtifactFile[] {
  return trees.flatMap(({ entries }) => entries.filter((entry) => entry.kind === "file"));
}

/** Throws `corrupt` for a malformed manifest and `denied` for an unsafe one. `where` names it in messages. */
export function parseManifest(bytes: Uint8Array, where: string): ArtifactManifest {
  let manifest: ArtifactManifest;
  try {
    manifest = JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(bytes)) as ArtifactManifest;
  } catch (error) {
    throw new HeadpondError("corrupt", `${where} cannot be read: ${(error as Error).message}`, { cause: error });
  }
  if (!isCount(manifest?.format)) throw new HeadpondError("corrupt", `${where} is not an artifact manifest`);
  if (manifest.format !== 1) {
    throw new HeadpondError("unsupported", `${where} has a format that this version does not know: upgrade Headpond`);
  }
  const texts = [manifest.model, manifest.commit, manifest.savedBy];
  const isValid =
    texts.every((text) => typeof text === "string") &&
    /^[0-9a-f-]{36}$/.test(manifest.id) &&
    [manifest.sizeBytes, manifest.savedMs].every(isCount) &&
    typeof manifest.facts === "object" &&
    manifest.facts !== null &&
    keyOf(manifest) !== undefined &&
    Array.isArray(manifest.trees) &&
    !manifest.trees.includes(null);
  if (!isValid) throw new HeadpondError("corrupt", `${where} is not an artifact manifest`);
  for (const { savedFrom, entries } of manifest.trees) {
    if (typeof savedFrom !== "string" || !Array.isArray(entries) || entries.length > entriesMax) {
      throw new HeadpondError("corrupt", `${where} is not an artifact manifest`);
    }
    checkEntries(entries, where);
  }
  const sizeBytes = filesOf(manifest).reduce((sum, file) => sum + file.sizeBytes, 0);
  if (sizeBytes !== manifest.sizeBytes)
    throw new HeadpondError("corrupt", `${where}: the file sizes do not add up to the total`);
  return manifest;
}

export function keyOf({ key }: Pick<ArtifactManifest, "key">): ArtifactKey | undefined {
  return typeof key === "string" ? keyOfDirectory(key) : undefined;
}

function checkEntries(entries: readonly ArtifactEntry[], where: string): void {
  const directories = new Set([""]);
  const seen = new Set<string>();
  for (const entry of entries) {
    const path = String(entry?.path);
    const refuse = (why: string): never => {
      throw new RefusedManifest(where, `${JSON.stringify(path.slice(0, 200))} ${why}`);
    };
    if (path !== entry?.path || !isInside(path)) refuse("leads out of the directory");
    const parent = path.slice(0, Math.max(0, path.lastIndexOf("/")));
    // This prevents writing through a link.
    if (!directories.has(parent)) refuse("lies in no directory of the set");
    if (seen.has(path)) refuse("is there twice");
    seen.add(path);
    switch (entry?.kind) {
      case "directory":
        directories.add(path);
        break;
      case "link":
        if (!linkStaysInside(path, String(entry.target))) refuse(`is a link out of the directory, to ${entry.target}`);
        continue;
      case "file":
        if (!isCount(entry.sizeBytes) || !isCount(entry.modifiedMs) || !/^[0-9a-f]{64}$/.test(entry.sha256)) {
          refuse("has no size, time or digest");
        }
        break;
      default:
        refuse("is neither a file, a directory nor a link");
    }
    if (!isCount(entry?.mode) || entry.mode > 0o777) refuse("would run with the rights of its owner");
  }
}

/** A relative path of plain names. */
function isInside(path: string): boolean {
  return (
    path.length <= pathLengthMax &&
    !path.includes("\0") &&
    path.split("/").every((name) => !["", ".", ".."].includes(name))
  );
}

/**
 * Whether a link at `path` stays within the directory. `..` is allowed only at the start of the target, because after a
 * name that may itself be a link its meaning is unknown.
 */
export function linkStaysInside(path: string, target: string): boolean {
  const [, up = "", rest = ""] = /^((?:\.\.(?:\/|$))*)(.*)$/s.exec(target) ?? [];
  const depth = path.split("/").length - 1;
  return up.split("..").length - 1 <= depth && (rest === "" ? up !== "" : isInside(rest));
}

function isCount(value: unknown): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 0;
}
