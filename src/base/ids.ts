/** Branded id types, so that an inode id cannot be passed where a mount id is expected. */

import { HeadpondError } from "./errors.ts";

declare const brand: unique symbol;
export type Brand<T, Name extends string> = T & { readonly [brand]: Name };

/** Identifies an inode; never reused, even after removal. The root is 1. */
export type InodeId = Brand<number, "InodeId">;
/** Identifies a mount; never reused. */
export type MountId = Brand<number, "MountId">;
/** Identifies a job, as `headpond jobs ls` shows it; never reused. From a number: `7 as JobId`. */
export type JobId = Brand<number, "JobId">;
/** A client's session: the scope of its sequence numbers. */
export type SessionId = Brand<number, "SessionId">;
/** Set by the operator or taken from the host on the first start, and stored in the worker's directory. */
export type WorkerId = Brand<string, "WorkerId">;
/** Chosen by the operator: `master.id`. */
export type MasterId = Brand<string, "MasterId">;
/** Generated when the cluster is bootstrapped. */
export type ClusterId = Brand<string, "ClusterId">;
/** Position of a block in its file, from 0. */
export type BlockIndex = Brand<number, "BlockIndex">;

/**
 * Identifies one immutable content of a file: `"<inodeId>-<contentVersion>"`, e.g. `"42-3"`. It is the unit of caching:
 * blocks, bitmaps and READY belong to a file version, so bytes of two contents are never mixed.
 */
export type FileVersionId = Brand<string, "FileVersionId">;

export const rootInodeId = 1 as InodeId;

export function fileVersionId(inodeId: InodeId, contentVersion: number): FileVersionId {
  return `${inodeId}-${contentVersion}` as FileVersionId;
}

/** Validates an untrusted id, which is used in file names, lists and addresses. Throws `invalid`. */
export function parseMasterId(text: unknown): MasterId {
  if (typeof text === "string" && /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/.test(text)) return text as MasterId;
  const shown = JSON.stringify(text)?.slice(0, 80);
  throw new HeadpondError(
    "invalid",
    `${shown} is not a valid master id: use at most 63 letters, digits, ".", "_" and "-"`,
  );
}

/** Validates an untrusted id. Throws `invalid`. */
export function parseClusterId(text: string): ClusterId {
  if (/^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/.test(text)) return text as ClusterId;
  const shown = JSON.stringify(text.slice(0, 80));
  throw new HeadpondError("invalid", `${shown} is not a valid cluster id: generate one with \`uuidgen\``);
}

/** Validates an untrusted id. Throws `invalid`. */
export function parseFileVersionId(text: string): {
  id: FileVersionId;
  inodeId: InodeId;
  contentVersion: number;
} {
  const match = /^([1-9][0-9]{0,15})-([1-9][0-9]{0,15})$/.exec(text);
  if (match === null) throw new HeadpondError("invalid", `not a file version id: ${JSON.stringify(text.slice(0, 64))}`);
  return { id: text as FileVersionId, inodeId: Number(match[1]) as InodeId, contentVersion: Number(match[2]) };
}
