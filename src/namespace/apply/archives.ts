/**
 * Keeps the archive backlog in step with the tree (docs/internals/write-back.md). Each function is called by the command
 * that writes, renames or removes, so a change and its entry are one atomic step, whichever client made it. All do
 * nothing for a mount without an archive.
 */

import { type FileVersionId, fileVersionId, type MountId } from "../../base/ids.ts";
import { markerRank } from "../../base/marker-files.ts";
import { uploadMarker } from "../../base/models/model-files.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { quote } from "../../base/quote.ts";
import { backticked } from "../../base/shell.ts";
import { formatBytes, formatCount, MiB } from "../../base/units.ts";
import { archiveOf } from "../../base/worker-storage.ts";
import {
  type ArchiveEntry,
  archiveEntriesMax,
  type CopyEntry,
  isKeyWithin,
  type RemoveEntry,
} from "../archive-backlog.ts";
import { copiesToRetain, endOfSuccessor, renameRotationLevel, rotatesOut } from "../checkpoint-rotation.ts";
import type { Failed } from "../command.ts";
import { idOf } from "../contents.ts";
import { fail } from "../failure.ts";
import { rotationLevel } from "../feature-level.ts";
import type { Inode } from "../inode.ts";
import { keyOf, type MountRow } from "../registry.ts";
import type { Tree } from "../tree.ts";

type Since = Pick<CopyEntry, "version" | "sinceMs">;
/** `below` is the part of its path below the root of the walk: empty, or beginning with a slash. */
type FoundFile = { readonly inode: Inode; readonly below: string };

// Every master must replay a log with the same values, so changing one needs a feature level.
/** A file that is written again within this time, and with nothing in between, is copied once. */
const coalesceMs = 5000;
/** A file up to this size may name other files, as `latest` does. */
const pointerBytesMax = MiB;
/** The etag of a `workers://` file is its SHA-256. An empty file that a master created has no other digest. */
const sha256Of = (inode: Inode): string => inode.etag;

/** The file at `path` has a new content. */
export function archiveWritten(tree: Tree, inode: Inode, path: Path): void {
  const mount = archivedMountOf(tree, inode);
  if (mount === undefined) return;
  const { archives, state } = tree;
  const key = keyOf(mount, path);
  const queue = archives.of(mount.id);
  const last = queue.copiesAt(key).at(-1);
  // An earlier version stays if an entry after it may depend on it, or if a file that keeps changing would starve.
  const isReplaced =
    last !== undefined && queue.isLast(last) && (last !== queue.head || state.header.nowMs < last.sinceMs + coalesceMs);
  if (isReplaced) archives.delete(last);
  archives.setFile(inode.id, { ...archives.file(inode.id), order: state.header.version });
  appendCopy(tree, mount.id, inode, key, isReplaced ? last : now(tree));
}

/** A staged write is installed in the archive. */
export function archivePublished(tree: Tree, writeId: FileVersionId): void {
  const entry = tree.archives.publishedBy(writeId);
  if (entry !== undefined) tree.archives.delete(entry);
}

/** Call before `inode` is detached. The archive keeps what it has, and finishes a checkpoint that it has begun. */
export function archiveRemoved(tree: Tree, inode: Inode, path: Path): void {
  const mount = tree.archives.isEmpty ? undefined : archivedMountOf(tree, inode);
  if (mount === undefined) return;
  const { archives } = tree;
  const isMarker = !inode.isDirectory && inode.name === uploadMarker && inode.sizeBytes === 0;
  if (isMarker && tree.state.header.featureLevel >= renameRotationLevel) {
    removeUploadMarker(tree, mount.id, inode, keyOf(mount, path));
    return;
  }
  const copies = retainCheckpoint(tree, mount, inode, path);
  // Until a rename is complete in the archive, only the old directory there is whole.
  for (const entry of removalsAfter(tree, mount.id, copies)) archives.delete(entry);
  dropPointers(tree, mount.id, copies);
  for (const entry of copies.toReversed()) {
    const { sequence, mountId, key } = entry;
    const queue = archives.of(mountId);
    if (inode.isDirectory || queue.get(sequence) === undefined || queue.isLast(entry)) archives.delete(entry);
    else archives.set({ kind: "pause", sequence, mountId, key, ...now(tree) });
  }
}

/**
 * Call before `inode` moves, and before the file that it replaces is detached. Its files are copied to their new names
 * in the order of their commits, and the old names are then removed in the reverse order. So neither directory ever
 * shows a marker without its shards. A checkpoint that is rotated out is first finished under its old name.
 */
export function archiveRenamed(tree: Tree, inode: Inode, from: Path, to: Path, replaced: Inode | undefined): void {
  const mount = archivedMountOf(tree, inode);
  if (mount === undefined) return;
  const { archives } = tree;
  const fromKey = keyOf(mount, from);
  const toKey = keyOf(mount, to);
  const waiting = copiesOf(tree, mount, inode, from);
  const oldest = new Map(waiting.toReversed().map((entry) => [entry.key, entry]));
  const isRotatedOut = rotatesOut(archives.of(mount.id), fromKey, toKey, tree.state.header.featureLevel);
  const cancelled = isRotatedOut ? retainCheckpoint(tree, mount, inode, from) : waiting;
  const postponed = removalsAfter(tree, mount.id, cancelled);
  if (inode.isDirectory) dropPointers(tree, mount.id, cancelled);
  for (const entry of [...cancelled, ...postponed]) archives.delete(entry);
  const inherited = replaced === undefined ? undefined : archives.file(replaced.id)?.sha256;
  const oldNames: Pick<RemoveEntry, "key" | "toKey" | "sha256" | "undoes">[] = [];
  for (const { inode: file, below } of inCommitOrder(tree, filesOf(tree, inode) ?? [])) {
    const order = orderOf(tree, file);
    const content = contentToRemove(tree, mount.id, file, fromKey + below);
    appendCopy(tree, mount.id, file, toKey + below, oldest.get(fromKey + below) ?? now(tree), isRotatedOut);
    if (content !== undefined) oldNames.push({ key: fromKey + below, toKey: toKey + below, ...content });
    archives.setFile(file.id, {
      order: inode.isDirectory ? order : tree.state.header.version,
      ...(inherited === undefined ? {} : { sha256: inherited }),
    });
  }
  for (const entry of postponed) {
    const isMoved = isKeyWithin(entry.toKey, fromKey);
    archives.append(isMoved ? { ...entry, toKey: toKey + entry.toKey.slice(fromKey.length) } : entry);
  }
  for (const name of oldNames.toReversed())
    archives.append({ kind: "remove", mountId: mount.id, ...name, ...now(tree) });
}

/** Takes an entry out. The next version of a skipped copy stands for it, so that `persist` still waits for the file. */
export function skipEntry({ archives }: Tree, entry: ArchiveEntry): void {
  const copies = entry.kind === "copy" ? archives.of(entry.mountId).copiesAt(entry.key) : [];
  const next = copies.find(({ sequence }) => sequence > entry.sequence);
  const { version, sinceMs } = archives.of(entry.mountId).get(entry.sequence) ?? entry;
  archives.delete(entry);
  if (next !== undefined && version < next.version) archives.set({ ...next, version, sinceMs });
}

/** Whether a file at or below `path` is not archived yet. */
export function awaitsArchive(tree: Tree, inode: Inode, path: Path): boolean {
  const mount = tree.archives.isEmpty ? undefined : archivedMountOf(tree, inode);
  return mount !== undefined && copiesOf(tree, mount, inode, path).length > 0;
}

/** One command walks a renamed directory, so its size is limited. */
export function refuseArchivedRename(tree: Tree, inode: Inode, from: Path): Failed | undefined {
  if (archivedMountOf(tree, inode) === undefined || filesOf(tree, inode) !== undefined) return undefined;
  return fail(
    "unsupported",
    `${quote(from)} has more than ${archiveEntriesMax} names, too many to rename in the archive: rename its subdirectories`,
  );
}

/** Call before the options of `mount` become those of `next`. A new archive gets all files. */
export function changeArchive(
  tree: Tree,
  mount: MountRow,
  next: Pick<MountRow, "uri" | "options">,
): Failed | undefined {
  const before = archiveOf(mount);
  const after = archiveOf(next);
  if (before === after) return undefined;
  const backlog = backlogOf(tree, mount);
  if (after === undefined && backlog !== undefined) {
    return fail("not-empty", `${backlog}: keep the option archive, or wait with \`headpond fs persist\``);
  }
  const files = after === undefined ? [] : filesOf(tree, tree.state.inodes.get(mount.inodeId) as Inode);
  if (files === undefined) {
    return fail(
      "unsupported",
      `${quote(mount.path)} has more than ${archiveEntriesMax} names, too many to add an archive: make a new mount`,
    );
  }
  tree.archives.clear(mount.id);
  for (const { inode, below } of inCommitOrder(tree, files)) {
    tree.archives.setFile(inode.id, { order: orderOf(tree, inode) });
    appendCopy(tree, mount.id, inode, below.slice(1), now(tree));
  }
  return undefined;
}

/** Refuses to unmount either end of a backlog. */
export function refuseArchiveUnmount(tree: Tree, mount: MountRow): Failed | undefined {
  for (const source of tree.archives.isEmpty ? [] : tree.registry.mounts()) {
    const archive = archiveOf(source);
    const isTarget = archive !== undefined && isWithin(archive, mount.path);
    const backlog = source === mount || isTarget ? backlogOf(tree, source) : undefined;
    if (backlog === undefined) continue;
    const forced = isTarget ? "force it, and they wait for a new mount there" : "force it to lose them";
    return fail("not-empty", `${backlog}: wait with ${backticked`headpond fs persist ${source.path}`}, or ${forced}`);
  }
  return undefined;
}

/** Describes the files that wait, if any do. */
function backlogOf(tree: Tree, mount: MountRow): string | undefined {
  const queue = tree.archives.of(mount.id);
  const count = [...queue.entries()].filter(({ kind }) => kind === "copy").length;
  if (count === 0) return undefined;
  const files = `${formatCount(count, "file")} (${formatBytes(queue.bytes)})`;
  return `the archive ${archiveOf(mount)} still lacks ${files} of ${mount.path}`;
}

function archivedMountOf(tree: Tree, inode: Inode): MountRow | undefined {
  const mount = tree.registry.mount(tree.mountIdOf(inode));
  return archiveOf(mount) === undefined ? undefined : mount;
}

/** The copies of files at or below `path`, oldest first. */
function copiesOf(tree: Tree, mount: MountRow, inode: Inode, path: Path): CopyEntry[] {
  const queue = tree.archives.of(mount.id);
  const key = keyOf(mount, path);
  if (!inode.isDirectory) return queue.copiesAt(key);
  if (inode.childCount === 0) return [];
  return [...queue.entries()].filter((entry) => entry.kind === "copy").filter((entry) => isKeyWithin(entry.key, key));
}

/** Retains the checkpoint that `path` belongs to, if it is its turn. Returns the copies of `path` that may be cancelled. */
function retainCheckpoint(tree: Tree, mount: MountRow, inode: Inode, path: Path): CopyEntry[] {
  const {
    archives,
    state: { header },
  } = tree;
  const cancellable = () => copiesOf(tree, mount, inode, path).filter(({ isRetained }) => isRetained !== true);
  const [first] = header.featureLevel >= renameRotationLevel ? cancellable() : copiesOf(tree, mount, inode, path);
  if (first !== undefined && header.featureLevel >= rotationLevel) {
    for (const entry of copiesToRetain(archives.of(mount.id), first, header))
      archives.set({ ...entry, isRetained: true });
  }
  return cancellable();
}

/** The only delete that reaches the archive, where the version would otherwise stay unfinished. */
function removeUploadMarker(tree: Tree, mountId: MountId, marker: Inode, key: string): void {
  const content = contentToRemove(tree, mountId, marker, key);
  if (content === undefined) return;
  const folder = key.slice(0, -marker.name.length);
  // As in a rename, the removal is cancelled with the copy of `toKey`.
  const last = [...tree.archives.of(mountId).entries()].findLast(
    (each) => each.kind === "copy" && each.key.startsWith(folder),
  );
  tree.archives.append({ kind: "remove", mountId, key, toKey: last?.key ?? key, ...content, ...now(tree) });
}

/** What the archive has at `key` once the waiting copies are done. */
function contentToRemove(
  { archives }: Tree,
  mountId: MountId,
  file: Inode,
  key: string,
): Pick<RemoveEntry, "sha256" | "undoes"> | undefined {
  const last = archives.of(mountId).copiesAt(key).at(-1);
  if (last !== undefined) return { sha256: last.sha256, undoes: last.sequence };
  const sha256 = archives.file(file.id)?.sha256;
  return sha256 === undefined ? undefined : { sha256 };
}

/** All removals of the renames that these copies are part of, in order. They are cancelled or postponed only together. */
function removalsAfter(tree: Tree, mountId: MountId, copies: readonly CopyEntry[]): RemoveEntry[] {
  const queue = tree.archives.of(mountId);
  const renames = new Set(copies.flatMap(({ key }) => queue.oldNamesOf(key)).map(({ version }) => version));
  if (renames.size === 0) return [];
  return [...queue.entries()].filter((entry) => entry.kind === "remove").filter(({ version }) => renames.has(version));
}

/**
 * An overwritten version of `latest` must not reach the archive if the checkpoint that it names never will. It lies in
 * a directory above that checkpoint. A small file elsewhere may be part of another checkpoint, whose marker needs it.
 */
function dropPointers(tree: Tree, mountId: MountId, cancelled: readonly CopyEntry[]): void {
  const [first] = cancelled;
  if (first === undefined) return;
  const largestBytes = cancelled.reduce((bytes, { sizeBytes }) => Math.max(bytes, sizeBytes), 0);
  const queue = tree.archives.of(mountId);
  const superseded = queue.superseded();
  const { featureLevel } = tree.state.header;
  const isBounded = superseded.length > 0 && featureLevel >= rotationLevel;
  const end = (isBounded ? endOfSuccessor(queue, cancelled.at(-1) ?? first, featureLevel) : undefined) ?? Infinity;
  for (const entry of superseded) {
    const isPointer = entry.sizeBytes <= pointerBytesMax && entry.sizeBytes < largestBytes;
    const isAbove = first.key.startsWith(entry.key.slice(0, entry.key.lastIndexOf("/") + 1));
    if (isPointer && isAbove && entry.sequence > first.sequence && entry.sequence < end) skipEntry(tree, entry);
  }
}

function appendCopy(
  tree: Tree,
  mountId: MountId,
  inode: Inode,
  key: string,
  { version, sinceMs }: Since,
  isRotatedOut = false,
): void {
  const { inodeId, contentVersion } = idOf(inode);
  const content = { id: fileVersionId(inodeId, contentVersion), sizeBytes: inode.sizeBytes, sha256: sha256Of(inode) };
  tree.archives.append({
    kind: "copy",
    mountId,
    key,
    ...content,
    version,
    sinceMs,
    ...(isRotatedOut && { isRotatedOut }),
  });
}

function now({ state: { header } }: Tree): Since {
  return { version: header.version, sinceMs: header.nowMs };
}

function orderOf(tree: Tree, inode: Inode): number {
  return tree.archives.file(inode.id)?.order ?? inode.version;
}

/** The files appeared together, so markers can go last even if a shard was written again after them. */
function inCommitOrder(tree: Tree, files: readonly FoundFile[]): FoundFile[] {
  return files
    .map((file) => ({ file, rank: markerRank(file.inode.name), order: orderOf(tree, file.inode) }))
    .sort((a, b) => a.rank - b.rank || a.order - b.order)
    .map(({ file }) => file);
}

/** The files at or below `root` that have a content. Undefined if there are too many names. */
function filesOf(tree: Tree, root: Inode): FoundFile[] | undefined {
  const { inodes } = tree.state;
  const found: FoundFile[] = [{ inode: root, below: "" }];
  for (const { inode, below } of found) {
    if (inode.childCount === 0) continue;
    if (found.length + inode.childCount > archiveEntriesMax + 1) return undefined;
    for (const { name, inodeId } of inodes.list(inode, undefined, inode.childCount)) {
      const child = inodes.get(inodeId);
      if (child?.mountId === 0) found.push({ inode: child, below: `${below}/${name}` });
    }
  }
  return found.filter(({ inode }) => !inode.isDirectory && inode.complete && inode.linkTarget === "");
}
