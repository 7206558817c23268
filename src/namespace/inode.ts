/**
 * An inode in memory and its row on disk (docs/formats/namespace.md). The object is changed in place, and only after
 * `InodeTable.touch`; the fields of bookkeeping belong to the table and are no part of the state.
 */

import type { Attributes, ContentDigest, FileKind, TtlAction } from "../base/file.ts";
import type { InodeId, MountId } from "../base/ids.ts";
import type { ByteReader, ByteWriter } from "./bytes.ts";
import { readDigest, name as readName, readRecord, writeDigest, writeRecord } from "./command-codec.ts";

export const noAttributes: Attributes = Object.freeze({});

/** A directory's name changes that are not in the store yet. The id 0 marks a removed name. */
export type NameChanges = Map<string, number>;

export class Inode {
  // The fields used during path traversal come first, to share a cache line: for a cold directory, memory latency is
  // most of the cost.
  readonly id: InodeId;
  readonly isDirectory: boolean;
  /** False after eviction: a holder of the object must look it up again. Bookkeeping, like `removed`. */
  live = true;
  removed = false;
  referenced = true;
  dirty = false;
  /** Flush state: 0 not frozen, 1 frozen but not encoded yet, 2 encoded and being written. */
  frozen: 0 | 1 | 2 = 0;
  /** Cached inherited values, valid while `inheritedEpoch` equals the table's epoch. Not stored. */
  inheritedEpoch = -1;
  inheritedMountId = 0 as MountId;
  version = 0;
  /** Directories only. */
  childCount = 0;
  modifiedMs = 0;
  /** For a directory: names that changed since the last flush, ... */
  names: NameChanges | undefined = undefined;
  /** ... its newest file among the fresh rows (0: none), ... */
  freshLast = 0;
  /** ... and the names of all these, in order, for listings; undefined after a change. */
  sortedNames: readonly string[] | undefined = undefined;

  /** 0: the root of the namespace, or of a removed tree that is not reclaimed yet. */
  parentId = 0;
  /** The nearest directory above (or itself) that is pinned; 0: none. Inherited, as the next. */
  inheritedPinId = 0;
  inheritedReplicasId = 0;
  name = "";
  mode = 0;
  owner = "";
  group = "";
  createdMs = 0;
  attributes: Attributes = noAttributes;
  pinned = false;
  /** 0: none. */
  ttlExpiresMs = 0;
  ttlAction: TtlAction = "free";
  replicasMin = 0;
  /** 0: no target of its own. */
  replicasMax = 0;

  // Files only.
  sizeBytes = 0;
  /** The content that readers see. */
  contentVersion = 0;
  /** Highest content version ever handed out for it; >= contentVersion. */
  contentVersionIssued = 0;
  /** The content that is being written; 0: none. */
  contentVersionPending = 0;
  complete = true;
  etag = "";
  digest: ContentDigest | undefined = undefined;
  /** The file under whose id the caches have these bytes, with the content version there (contents.ts); 0: under its own. */
  cachedInodeId = 0;
  cachedVersion = 0;
  /** If not empty, the file is a symbolic link and has no content. */
  linkTarget = "";
  /** On `workers://`, the team that wrote the content; empty if there is none, or it is not known. */
  writer = "";

  // Directories only.
  /** `version` of the state when a child last went other than by a sync: an older listing must not bring it back. */
  childRemovedVersion = 0;
  /** When a complete listing of the under store was last applied; 0: never. */
  syncedMs = 0;
  /** For a mount point, its mount; else 0. */
  mountId = 0 as MountId;

  // Bookkeeping of the table.
  /** The row as of the freeze, if the object changed before the flush encoded it. */
  frozenRow: Buffer | undefined = undefined;
  frozenRemoved = false;
  /** Like `names` and `freshLast`, for the running flush. */
  frozenNames: NameChanges | undefined = undefined;
  frozenFreshLast = 0;
  /** Hash of the row as counted in the digest. */
  hashLow = 0;
  hashHigh = 0;
  /** The parent's object, as a hint: check `live` and its id. */
  parent: Inode | undefined = undefined;

  constructor(id: InodeId, isDirectory: boolean) {
    this.id = id;
    this.isDirectory = isDirectory;
  }

  get kind(): FileKind {
    return this.isDirectory ? "directory" : "file";
  }

  /** Call when the inode gets content. A symbolic link then becomes a regular file, and the former writer no longer counts. */
  clearLink(): void {
    this.writer = "";
    if (this.linkTarget === "") return;
    this.linkTarget = "";
    this.mode = 0o644;
  }
}

const isDirectoryFlag = 1;
const completeFlag = 2;
const pinnedFlag = 4;
const ttlFlag = 8;
const replicasFlag = 16;
const digestFlag = 32;
const attributesFlag = 64;
const etagFlag = 128;
const pendingFlag = 256;
const mountFlag = 512;
const childRemovedFlag = 1024;
const syncedFlag = 2048;
const ttlDeleteFlag = 4096;
const cachedFlag = 8192;
const linkFlag = 16_384;
const writerFlag = 32_768;

export function writeInode(w: ByteWriter, inode: Inode): void {
  const hasAttributes = inode.attributes !== noAttributes;
  w.varint(
    (inode.isDirectory ? isDirectoryFlag : 0) |
      (inode.complete ? completeFlag : 0) |
      (inode.pinned ? pinnedFlag : 0) |
      (inode.ttlExpiresMs !== 0 ? ttlFlag | (inode.ttlAction === "delete" ? ttlDeleteFlag : 0) : 0) |
      (inode.replicasMax !== 0 ? replicasFlag : 0) |
      (inode.digest !== undefined ? digestFlag : 0) |
      (hasAttributes ? attributesFlag : 0) |
      (inode.etag !== "" ? etagFlag : 0) |
      (inode.contentVersionPending !== 0 || inode.contentVersionIssued !== inode.contentVersion ? pendingFlag : 0) |
      (inode.mountId !== 0 ? mountFlag : 0) |
      (inode.childRemovedVersion !== 0 ? childRemovedFlag : 0) |
      (inode.syncedMs !== 0 ? syncedFlag : 0) |
      (inode.cachedInodeId !== 0 ? cachedFlag : 0) |
      (inode.linkTarget !== "" ? linkFlag : 0) |
      (inode.writer !== "" ? writerFlag : 0),
  );
  w.varint(inode.parentId);
  w.string(inode.name);
  w.varint(inode.version);
  w.varint(inode.mode);
  w.string(inode.owner);
  w.string(inode.group);
  w.uint48(inode.createdMs);
  w.uint48(inode.modifiedMs);
  if (inode.isDirectory) {
    w.varint(inode.childCount);
    if (inode.childRemovedVersion !== 0) w.varint(inode.childRemovedVersion);
    if (inode.syncedMs !== 0) w.uint48(inode.syncedMs);
    if (inode.mountId !== 0) w.varint(inode.mountId);
  } else {
    w.varint(inode.sizeBytes);
    w.varint(inode.contentVersion);
    if (inode.contentVersionPending !== 0 || inode.contentVersionIssued !== inode.contentVersion) {
      w.varint(inode.contentVersionIssued);
      w.varint(inode.contentVersionPending);
    }
    if (inode.etag !== "") w.string(inode.etag);
    if (inode.digest !== undefined) writeDigest(w, inode.digest);
    if (inode.cachedInodeId !== 0) {
      w.varint(inode.cachedInodeId);
      w.varint(inode.cachedVersion);
    }
    if (inode.linkTarget !== "") w.string(inode.linkTarget);
    if (inode.writer !== "") w.string(inode.writer);
  }
  if (inode.ttlExpiresMs !== 0) w.uint48(inode.ttlExpiresMs);
  if (inode.replicasMax !== 0) {
    w.varint(inode.replicasMin);
    w.varint(inode.replicasMax);
  }
  if (hasAttributes) writeRecord(w, inode.attributes);
}

/** Throws `corrupt`. */
export function readInode(r: ByteReader, id: InodeId): Inode {
  const flags = r.varint();
  const inode = new Inode(id, (flags & isDirectoryFlag) !== 0);
  inode.parentId = r.varint();
  inode.name = r.string();
  readFields(r, inode, flags);
  return inode;
}

/** Reads a file's row, except its name and bookkeeping, into a reused object. Returns false for a directory. */
export function readFileInto(r: ByteReader, inode: Inode, id: InodeId): boolean {
  const flags = r.varint();
  if ((flags & isDirectoryFlag) !== 0) return false;
  (inode as { id: InodeId }).id = id;
  inode.parentId = r.varint();
  r.skipString();
  readFields(r, inode, flags);
  return true;
}

/** Sets all of an object that is not its name or bookkeeping. */
function readFields(r: ByteReader, inode: Inode, flags: number): void {
  inode.complete = (flags & completeFlag) !== 0;
  inode.pinned = (flags & pinnedFlag) !== 0;
  inode.version = r.varint();
  inode.mode = r.varint();
  inode.owner = readName(r);
  inode.group = readName(r);
  inode.createdMs = r.uint48();
  inode.modifiedMs = r.uint48();
  if (inode.isDirectory) {
    inode.childCount = r.varint();
    inode.childRemovedVersion = (flags & childRemovedFlag) !== 0 ? r.varint() : 0;
    inode.syncedMs = (flags & syncedFlag) !== 0 ? r.uint48() : 0;
    inode.mountId = ((flags & mountFlag) !== 0 ? r.varint() : 0) as MountId;
  } else {
    inode.sizeBytes = r.varint();
    inode.contentVersion = r.varint();
    inode.contentVersionIssued = (flags & pendingFlag) !== 0 ? r.varint() : inode.contentVersion;
    inode.contentVersionPending = (flags & pendingFlag) !== 0 ? r.varint() : 0;
    inode.etag = (flags & etagFlag) !== 0 ? r.string() : "";
    inode.digest = (flags & digestFlag) !== 0 ? readDigest(r) : undefined;
    inode.cachedInodeId = (flags & cachedFlag) !== 0 ? r.varint() : 0;
    inode.cachedVersion = (flags & cachedFlag) !== 0 ? r.varint() : 0;
    inode.linkTarget = (flags & linkFlag) !== 0 ? r.string() : "";
    inode.writer = (flags & writerFlag) !== 0 ? r.string() : "";
  }
  inode.ttlExpiresMs = (flags & ttlFlag) !== 0 ? r.uint48() : 0;
  inode.ttlAction = (flags & ttlDeleteFlag) !== 0 ? "delete" : "free";
  inode.replicasMin = (flags & replicasFlag) !== 0 ? r.varint() : 0;
  inode.replicasMax = (flags & replicasFlag) !== 0 ? r.varint() : 0;
  inode.attributes = (flags & attributesFlag) !== 0 ? readRecord(r) : noAttributes;
}

/**
 * The position of the name in the row that `findName` last examined. An object per call would cost more than the
 * search.
 */
export let nameStart = 0;
export let nameEnd = 0;

/** Finds the name in a row, and returns the parent's id. The row is one of ours: it is not checked. */
export function findName(row: Buffer, start: number): number {
  let at = start;
  while ((row[at++] as number) >= 0x80);
  let parentId = 0;
  let factor = 1;
  let byte: number;
  do {
    byte = row[at++] as number;
    parentId += (byte & 0x7f) * factor;
    factor *= 128;
  } while (byte >= 0x80);
  let length = 0;
  factor = 1;
  do {
    byte = row[at++] as number;
    length += (byte & 0x7f) * factor;
    factor *= 128;
  } while (byte >= 0x80);
  nameStart = at;
  nameEnd = at + length;
  return parentId;
}

/** Whether the row that begins at `start` is of an inode that has a replica target of its own. */
export function rowHasReplicas(row: Buffer, start: number): boolean {
  return ((row[start] as number) & replicasFlag) !== 0;
}

/** Whether the row that begins at `start` is of an inode that has this name in this directory. */
export function rowIsNamed(row: Buffer, start: number, directoryId: number, name: string): boolean {
  if (findName(row, start) !== directoryId) return false;
  const { length } = name;
  // UTF-8 has at least as many bytes as there are units.
  if (nameEnd - nameStart < length) return false;
  for (let i = 0; i < length; i++) {
    const unit = name.charCodeAt(i);
    if (unit >= 0x80) return row.toString("utf8", nameStart, nameEnd) === name;
    if (unit !== row[nameStart + i]) return false;
  }
  return nameEnd - nameStart === length;
}

/**
 * Compares names by their UTF-8 bytes, which is the store's order. It equals JavaScript's, except that surrogates sort
 * last.
 */
export function compareNames(a: string, b: string): number {
  if (a === b) return 0;
  const length = Math.min(a.length, b.length);
  for (let i = 0; i < length; i++) {
    const x = a.charCodeAt(i);
    const y = b.charCodeAt(i);
    if (x !== y) {
      if (x >= 0xd800 && y >= 0xd800) {
        const xIsSurrogate = x < 0xe000;
        if (xIsSurrogate !== y < 0xe000) return xIsSurrogate ? 1 : -1;
      }
      return x - y;
    }
  }
  return a.length - b.length;
}
