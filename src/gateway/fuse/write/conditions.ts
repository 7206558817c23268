/**
 * The condition of a publish. The masters and the under store evaluate it at the commit. This file only
 * names it, and judges what a refused publish finds at its path. Pure.
 */

import type { WriteCondition } from "../../../base/content-metadata.ts";
import { contentKeyOf, type FileDescriptor, type FileStatus } from "../../../base/file.ts";
import { fileVersionId } from "../../../base/ids.ts";
import type { Path } from "../../../base/path.ts";
import { FuseError } from "../protocol.ts";
import { contentOf, type Opened } from "../tree.ts";

/** One content of a file. `content` is its id in the caches. */
export type Version = {
  readonly etag: string;
  readonly sizeBytes: number;
  readonly content?: string;
  readonly sha256?: string;
};

/** The state of a path when a draft began, or was last published. `other` is a directory or a link. */
export type Base = Version | "absent" | "other";

/**
 * - `any`: the content replaces whatever is there.
 * - `exclusive`: no file may exist, not even an empty one.
 * - Otherwise the path must still hold `base`. If it does not, a publish that `yields` succeeds and changes nothing.
 */
export type Condition = "any" | "exclusive" | { readonly base: Base; readonly yields: boolean };

export type CommitCondition = Pick<WriteCondition, "exclusive" | "ifEtag">;

export function commitConditionOf(condition: Condition): CommitCondition {
  if (condition === "any") return {};
  return condition === "exclusive" || typeof condition.base === "string"
    ? { exclusive: true }
    : { ifEtag: condition.base.etag };
}

export function versionOf(opened: Opened): Version {
  return { ...contentOf(opened), ...("file" in opened ? identityOf(opened.file) : { etag: "" }) };
}

export function baseOf(status: FileStatus | undefined): Base {
  if (status === undefined) return "absent";
  if (status.kind !== "file" || status.linkTarget !== undefined) return "other";
  const { inodeId, contentVersion } = contentKeyOf(status);
  return { content: fileVersionId(inodeId, contentVersion), sizeBytes: status.sizeBytes, ...identityOf(status) };
}

/** Whether a draft that began from `base` loses nothing of `now`. A rename or a copy may change the etag alone. */
export function isUnchanged(base: Base, now: Base): boolean {
  if (typeof now === "string") return now === base;
  if (typeof base === "string" || base.sizeBytes === 0) return now.sizeBytes === 0;
  return (["etag", "content", "sha256"] as const).some((name) => Boolean(base[name]) && base[name] === now[name]);
}

/** NFS also reports ESTALE for an open file that another client has removed or replaced. */
export function conflict(path: Path, base: Base, now: Base): FuseError {
  const verb = now === "absent" ? "removed or renamed" : base === "absent" ? "created" : "changed";
  return new FuseError(
    "ESTALE",
    `${path} was ${verb} by another writer while it was open here (${describe(base)} then, ${describe(now)} now), ` +
      "so the changes made here were not stored: open it again and repeat them, or give each node its own file",
  );
}

function identityOf({ etag = "", digest }: Partial<Pick<FileDescriptor, "etag" | "digest">>) {
  return { etag, ...(digest?.algorithm === "sha256" && { sha256: digest.value }) };
}

function describe(base: Base): string {
  if (typeof base === "string") return base === "absent" ? "no file" : "a directory or link";
  return `${base.sizeBytes} bytes with etag ${base.etag}`;
}
