/** Builds the public views of an inode: its status, and the descriptor of a file version. */

import { blockSizeBytesDefault } from "../base/blocks.ts";
import { contentKeyOf, type FileDescriptor, type FileStatus } from "../base/file.ts";
import { fileVersionId, type InodeId, type MountId } from "../base/ids.ts";
import { joinPath, type Path } from "../base/path.ts";
import type { RevisionFile } from "./command.ts";
import type { ContentKey } from "./contents.ts";
import { visibleAttributes } from "./explicit-directories.ts";
import type { Inode } from "./inode.ts";
import { keptVersionPrefix, keyNumber, rowKey } from "./keys.ts";
import { keyOf } from "./registry.ts";
import type { Place, Tree } from "./tree.ts";

/** `path` must be where the inode is. */
export function statusOf(tree: Tree, inode: Inode, path: Path): FileStatus {
  const { inodes } = tree.state;
  const { isDirectory } = inode;
  const holder = isDirectory ? inode : tree.parentOf(inode);
  if (holder !== undefined) inodes.inherit(holder);
  const mountId = holder?.inheritedMountId ?? 0;
  const replicasId = inode.replicasMax !== 0 ? inode.id : (holder?.inheritedReplicasId ?? 0);
  const status: FileStatus = {
    path,
    kind: isDirectory ? "directory" : "file",
    inodeId: inode.id,
    version: inode.version,
    sizeBytes: inode.sizeBytes,
    mode: inode.mode,
    owner: inode.owner,
    group: inode.group,
    createdMs: inode.createdMs,
    modifiedMs: inode.modifiedMs,
    attributes: visibleAttributes(inode),
    cachedBytes: 0,
    contentVersion: inode.contentVersion,
    complete: inode.complete,
    pinned: inode.pinned || (holder !== undefined && holder.inheritedPinId !== 0),
  };
  if (isDirectory) status.childCount = inode.childCount;
  if (inode.linkTarget !== "") status.linkTarget = inode.linkTarget;
  if (inode.etag !== "") status.etag = inode.etag;
  if (inode.digest !== undefined) status.digest = inode.digest;
  if (inode.cachedInodeId !== 0) {
    status.cachedAs = fileVersionId(inode.cachedInodeId as InodeId, inode.cachedVersion);
    const sameAs = tree.contents.sameAs(inode);
    if (sameAs !== undefined) status.sameAs = sameAs;
  }
  if (inode.ttlExpiresMs !== 0) status.ttl = { expiresMs: inode.ttlExpiresMs, action: inode.ttlAction };
  if (mountId !== 0) {
    const mount = tree.registry.mount(mountId);
    if (mount !== undefined) status.mount = mount.path;
  }
  if (replicasId !== 0) {
    const from = replicasId === inode.id ? inode : inodes.get(replicasId);
    if (from !== undefined) status.replicas = { min: from.replicasMin, max: from.replicasMax };
  }
  return status;
}

/** The descriptor of a file's readable content. Undefined for directories, links, and files without a content yet. */
export function descriptorOf(status: FileStatus, mount: Place["mount"] | undefined): FileDescriptor | undefined {
  if (status.kind !== "file" || !status.complete || status.linkTarget !== undefined) return undefined;
  const { path, sizeBytes, modifiedMs, pinned, digest } = status;
  const { inodeId, contentVersion } = contentKeyOf(status);
  const descriptor: FileDescriptor = {
    id: fileVersionId(inodeId, contentVersion),
    inodeId,
    contentVersion,
    path,
    sizeBytes,
    blockSizeBytes: blockSizeBytesDefault,
    // A file outside mounts has no bytes, so it needs no location.
    mountId: mount?.id ?? (0 as MountId),
    key: mount === undefined ? "" : keyOf(mount, path),
    etag: status.etag ?? "",
    modifiedMs,
    pinned,
  };
  if (digest !== undefined) descriptor.digest = digest;
  if (status.sameAs !== undefined) descriptor.sameAs = status.sameAs;
  return descriptor;
}

/** The files that have a content. Those in a mount's past roots come last. */
export function describeFiles(tree: Tree, content: ContentKey): FileDescriptor[] {
  const { inodeId, contentVersion } = content;
  const id = fileVersionId(inodeId, contentVersion);
  const present: FileDescriptor[] = [];
  const past: FileDescriptor[] = [];
  for (const inode of tree.contents.names(content)) {
    const place = tree.placeOf(inode);
    const file = place === undefined ? undefined : descriptorOf(statusOf(tree, inode, place.path), place.mount);
    if (place === undefined || file === undefined) continue;
    // The file may be cached under another id by now, but the caller knows it by this one.
    if (place.isPast) past.push({ ...file, id, inodeId, contentVersion, pinned: false });
    else present.push({ ...file, id, inodeId, contentVersion });
  }
  return [...present, ...past];
}

/** A file whose path leads to this content now: not one in a past root, or one that is cached under another id. */
export function describeAtPath(tree: Tree, content: ContentKey): FileDescriptor | undefined {
  const id = fileVersionId(content.inodeId, content.contentVersion);
  for (const inode of tree.contents.names(content)) {
    const place = tree.placeOf(inode);
    if (place === undefined || place.isPast) continue;
    const file = descriptorOf(statusOf(tree, inode, place.path), place.mount);
    if (file?.id === id) return file;
  }
  return undefined;
}

/** The descriptor of a content that a kept revision names. */
export function describeKept(tree: Tree, { inodeId, contentVersion }: ContentKey): FileDescriptor | undefined {
  const [row] = tree.state.rows.list(rowKey(keptVersionPrefix, inodeId, contentVersion), 1);
  if (row === undefined) return undefined;
  const file = JSON.parse(row.value.toString("utf8")) as RevisionFile;
  const directory = tree.state.inodes.get(tree.registry.directoryOfRevisions(keyNumber(row.key, 2)));
  const directoryPath = directory === undefined ? undefined : (tree.pathOf(directory) ?? tree.placeOf(directory)?.path);
  if (directory === undefined || directoryPath === undefined) return undefined;
  return describeRevisionFile(directoryPath, file, pinIdBelow(tree, directory) !== 0);
}

export function describeRevisionFile(root: Path, file: RevisionFile, pinned: boolean): FileDescriptor {
  const { inodeId, contentVersion, sizeBytes, mountId, key, etag, modifiedMs, digest } = file;
  const descriptor: FileDescriptor = {
    id: fileVersionId(inodeId, contentVersion),
    inodeId,
    contentVersion,
    path: joinPath(root, file.path),
    sizeBytes,
    blockSizeBytes: blockSizeBytesDefault,
    mountId,
    key,
    etag,
    modifiedMs,
    pinned,
  };
  if (digest !== undefined) descriptor.digest = digest;
  if (file.sameAs !== undefined) descriptor.sameAs = file.sameAs;
  return descriptor;
}

/** The descriptor of a content that its archive still lacks. Its file may have been overwritten since. */
export function describeUnarchived(tree: Tree, { inodeId, contentVersion }: ContentKey): FileDescriptor | undefined {
  const id = fileVersionId(inodeId, contentVersion);
  const entry = tree.archives.copyOf(id);
  const mount = entry && tree.registry.mount(entry.mountId);
  if (entry === undefined || mount === undefined) return undefined;
  const { sizeBytes, mountId, key, sha256, sinceMs } = entry;
  return {
    id,
    inodeId,
    contentVersion,
    path: joinPath(mount.path, key),
    sizeBytes,
    mountId,
    key,
    blockSizeBytes: blockSizeBytesDefault,
    etag: sha256,
    modifiedMs: sinceMs,
    pinned: false,
    digest: { algorithm: "sha256", value: sha256 },
  };
}

/** The pinned directory that covers the children of `directory`; 0 if there is none. */
export function pinIdBelow(tree: Tree, directory: Inode | undefined): number {
  if (directory === undefined) return 0;
  tree.state.inodes.inherit(directory);
  return directory.inheritedPinId;
}
