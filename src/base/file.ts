/** Schemas of files: `FileStatus` for clients and `FileDescriptor` for the caches. */

import type { Static } from "typebox";
import { isSameFile } from "./file-system-etag.ts";
import { type InodeId, parseFileVersionId } from "./ids.ts";
import {
  Count,
  FileVersionIdSchema,
  InodeIdSchema,
  MountIdSchema,
  oneOf,
  PathSchema,
  TimeMs,
  Type,
  withGap,
} from "./schema.ts";

/** A whole-file digest provided by the under store. `value` is lower-case hexadecimal. */
export const ContentDigest = Type.Object({
  algorithm: oneOf("sha256", "crc32", "crc32c", "crc64nvme"),
  value: Type.String({ pattern: "^[0-9a-f]{8,64}$" }),
});
export type ContentDigest = Static<typeof ContentDigest>;

/** The type of an inode. A symbolic link is a `file` with a `linkTarget`. */
export const FileKind = oneOf("file", "directory");
export type FileKind = Static<typeof FileKind>;

/** User attributes: at most 4 KiB per value and 64 KiB per inode. */
export const Attributes = Type.Record(Type.String(), Type.String());
export type Attributes = Static<typeof Attributes>;

/** The action when a TTL expires: evict the cached bytes, or delete the file. */
export const TtlAction = oneOf("free", "delete");
export type TtlAction = Static<typeof TtlAction>;

/** An inode and its path, as `fs stat` and `fs ls` show them. Times are milliseconds since 1970. */
export const FileStatus = withGap(
  Type.Object({
    path: PathSchema,
    kind: FileKind,
    inodeId: InodeIdSchema,
    /** Incremented by every change of the inode; for a directory, also when a child is added or removed. */
    version: Count,
    /** 0 for a directory. */
    sizeBytes: Count,
    /** POSIX permission bits. */
    mode: Count,
    owner: Type.String(),
    group: Type.String(),
    createdMs: TimeMs,
    modifiedMs: TimeMs,
    attributes: Attributes,
    /** Bytes of a file's current content cached on at least one live worker. Set by the master; 0 in the state. */
    cachedBytes: Count,
    /** Incremented when the content changes. */
    contentVersion: Count,
    /** False while a file is being written through to its under store. */
    complete: Type.Boolean(),
    /** Its cached bytes are not evicted. */
    pinned: Type.Boolean(),
    /** Expiry time and action. */
    ttl: Type.Optional(Type.Object({ expiresMs: TimeMs, action: TtlAction })),
    /** Number of workers that should have a complete copy. */
    replicas: Type.Optional(Type.Object({ min: Count, max: Count })),
    /** Path of the mount that contains it. */
    mount: Type.Optional(PathSchema),
    /** The under store's identifier of the current content. */
    etag: Type.Optional(Type.String()),
    digest: Type.Optional(ContentDigest),
    /** Directories only. */
    childCount: Type.Optional(Count),
    /** The real path, if `path` goes through an alias. */
    target: Type.Optional(PathSchema),
    /** For a file with the same bytes as an earlier one: the id under which both are cached. */
    cachedAs: Type.Optional(FileVersionIdSchema),
    /** Present if this is a symbolic link: the text that it points to. A link has no content. */
    linkTarget: Type.Optional(Type.String()),
    /** As in `FileDescriptor`. */
    sameAs: Type.Optional(Type.String()),
  }),
  20,
);
export type FileStatus = Static<typeof FileStatus>;

/** The cache key of a file's current content. */
export function contentKeyOf(status: FileStatus): { readonly inodeId: InodeId; readonly contentVersion: number } {
  return status.cachedAs === undefined ? status : parseFileVersionId(status.cachedAs);
}

/**
 * One immutable content of a file, with all that a worker needs to fetch, verify and serve it. It is stored beside the
 * cached blocks, so that a worker can serve them while no master is reachable.
 */
export const FileDescriptor = Type.Object({
  id: FileVersionIdSchema,
  /** The parts of the id. Files with identical bytes share an id; the remaining fields describe one of them. */
  inodeId: InodeIdSchema,
  contentVersion: Count,
  /** The file's path when it was described; for messages only. */
  path: PathSchema,
  sizeBytes: Count,
  blockSizeBytes: Count,
  mountId: MountIdSchema,
  /** The object's key, relative to the mount. */
  key: Type.String(),
  /** The under store's identifier of this content. Every read is conditional on it. */
  etag: Type.String(),
  modifiedMs: TimeMs,
  digest: Type.Optional(ContentDigest),
  pinned: Type.Boolean(),
  /** If the file reuses the cached content of another version: that content's SHA-256, or else its etag. */
  sameAs: Type.Optional(Type.String()),
});
export type FileDescriptor = Static<typeof FileDescriptor>;

export function sha256Of({ digest }: Pick<FileDescriptor, "digest">): string | undefined {
  return digest?.algorithm === "sha256" ? digest.value : undefined;
}

/** Whether one of two descriptors with the same id reuses the content of the other, or both that of a third. */
export function isReusedContent(one: FileDescriptor, other: FileDescriptor): boolean {
  const reuses = ({ sameAs }: FileDescriptor, first: FileDescriptor): boolean =>
    sameAs !== undefined && (sameAs === first.sameAs || sameAs === sha256Of(first) || isSameFile(sameAs, first.etag));
  return reuses(one, other) || reuses(other, one);
}

/** Whether descriptors of different clusters, whose ids mean nothing to each other, have the same content at one path. */
export function isSameObject(one: FileDescriptor, other: FileDescriptor): boolean {
  if (one.path !== other.path || one.etag !== other.etag || one.sizeBytes !== other.sizeBytes) return false;
  const isComparable = one.digest !== undefined && one.digest.algorithm === other.digest?.algorithm;
  return isComparable ? one.digest?.value === other.digest?.value : one.modifiedMs === other.modifiedMs;
}

/** Whether a reader of one may continue with the other, which has another id in the same cluster. */
export function isRenumbered(one: FileDescriptor, other: FileDescriptor): boolean {
  // A store that returns equal bytes for an etag may have received them twice.
  const isInSameStore = one.mountId === other.mountId && one.etag !== "";
  return isSameObject(one, isInSameStore ? { ...other, modifiedMs: one.modifiedMs } : other);
}

/** An under store mounted at `path`. */
export const MountInfo = withGap(
  Type.Object({
    id: MountIdSchema,
    path: PathSchema,
    /** Without secrets. */
    uri: Type.String(),
    readOnly: Type.Boolean(),
    /** Without those that have a secret value. */
    options: Type.Record(Type.String(), Type.String()),
    /** The store's location for pricing, e.g. `aws/us-east-1` or `internet`. */
    spot: Type.Optional(Type.String()),
    /** The currently mounted directory, for stores whose root is switched atomically. */
    root: Type.Optional(Type.String()),
    /** Only in the reply to `mount`: the mount works, but probably not as intended. */
    warning: Type.Optional(Type.String()),
    /** The names of the options that have a secret value, if there are any. */
    secretOptions: Type.Optional(Type.Array(Type.String())),
  }),
  4,
);
export type MountInfo = Static<typeof MountInfo>;

/** An object or directory in an under store listing. `namespace` turns rows into inodes. */
export const ListedRow = Type.Object({
  name: Type.String(),
  kind: FileKind,
  sizeBytes: Count,
  etag: Type.String(),
  modifiedMs: TimeMs,
  digest: Type.Optional(ContentDigest),
});
export type ListedRow = Static<typeof ListedRow>;
