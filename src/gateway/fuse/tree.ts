/** The interface to the files of a mount, by path, and the identity through which it reaches the cluster. */

import type { Right } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type Path, rootPath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import type { GatewayClient } from "../gateway-client.ts";
import type { Attributes } from "./replies.ts";

/** A file, directory or link. */
export type Entry = Omit<Attributes, "uid" | "gid" | "isRemoved"> & {
  /** Set if the namespace has recorded a numeric owner or group. */
  readonly uid?: number;
  readonly gid?: number;
  /** Files only: equal for equal bytes. It is the id of the descriptor, or the text, that `open` returns. */
  readonly content?: string;
  /** The path will never name anything else, so the kernel may cache it for good. */
  readonly isImmutable?: true;
};

export type NamedEntry = { readonly name: string; readonly entry: Entry };

/** The bytes of an open file: a file version, or a short generated text. */
export type Opened = { readonly file: FileDescriptor } | { readonly text: string };

/** Paths begin at the mount's root. Methods throw `HeadpondError`, and may be repeated. */
export interface Tree {
  lookup(path: Path, signal: AbortSignal): Promise<Entry>;
  /** Children after a name, in the order of their UTF-8 bytes. Fewer than `limit` means that there are no more. */
  list(path: Path, after: string | undefined, limit: number, signal: AbortSignal): Promise<readonly NamedEntry[]>;
  /** The current content, if the mount's identity may read it. */
  open(path: Path, signal: AbortSignal): Promise<Opened>;
  readLink(path: Path, signal: AbortSignal): Promise<string>;
}

/** The mount's identity, with its current permissions. */
export type MountCaller = {
  readonly client: GatewayClient;
  /** Throws `denied` or `unauthenticated`. */
  require(right: Right, path: Path): void;
  /** Set if `require` leaves the check to the masters. Asks them now, so that a writer is refused before it writes. */
  readonly requireWrite?: (path: Path) => Promise<void>;
  /** Throws `denied` if a link at or below the path is hidden from the caller. Unset if the masters check that. */
  readonly requireWhole?: (path: Path) => Promise<void>;
  /** Like `require("read")`, for a version that the path may no longer have. Also asks the Hub about gated files. */
  requireBytes(path: Path, file: FileDescriptor): Promise<void>;
};

export type MountAccess = {
  /** The server's own client. Use it only for what `caller` has permitted. */
  readonly client: HeadpondClient;
  /** Rejects with `unauthenticated` if the mount's token is not valid. */
  caller(): Promise<MountCaller>;
};

/** For a view with `isAdmitted`. Its tree limits it to one commit, so it may read all that it shows, and nothing more. */
export function admittedAccess({ client }: MountAccess): MountAccess {
  const require = (right: Right, path: Path): void => {
    if (right !== "read") throw new HeadpondError("denied", `the mount of a volume may not ${right} ${path}`);
  };
  return { client, caller: async () => ({ client, require, requireBytes: async () => {} }) };
}

/** `path` is relative to `base`, although it begins with a slash. */
export function below(base: Path, path: Path): Path {
  return path === rootPath ? base : base === rootPath ? path : (`${base}${path}` as Path);
}

/** The inverse of `below`. */
export function within(base: Path, path: Path): Path {
  return base === rootPath ? path : ((path.slice(base.length) || rootPath) as Path);
}

/** A stable inode number for an entry that has no inode. It lies above those of the namespace. */
export function derivedIno(text: string): number {
  return 2 ** 52 + Buffer.from(xxh64(Buffer.from(text))).readUIntLE(0, 6);
}

export function contentOf(opened: Opened): { readonly content: string; readonly sizeBytes: number } {
  return "text" in opened
    ? { content: opened.text, sizeBytes: Buffer.byteLength(opened.text) }
    : { content: opened.file.id, sizeBytes: opened.file.sizeBytes };
}
