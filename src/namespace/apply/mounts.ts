/** Applies mount commands, and merges under store listings into the namespace. */

import type { ListedRow } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { joinPath, type Path, rootPath } from "../../base/path.ts";
import { quote } from "../../base/quote.ts";
import { isSameRepository } from "../../base/repository-mounts.ts";
import { showsSameHome } from "../../base/site-mount.ts";
import { archiveOf, copiesOf, isWorkerStorage } from "../../base/worker-storage.ts";
import { type CommandOf, type Failed, type ResultOf, syncRowsMax } from "../command.ts";
import { fail, isFailed, nameProblem, pathProblem } from "../failure.ts";
import { customersLevel, registriesLevel } from "../feature-level.ts";
import type { Inode } from "../inode.ts";
import type { MountRow } from "../registry.ts";
import type { Tree } from "../tree.ts";
import { changeArchive, refuseArchiveUnmount } from "./archives.ts";

export const mountsMax = 10_000;
/** Below `customersLevel`. */
const earlierMountsMax = 1000;
const optionsBytesMax = 64 * 1024;

export function applyMount(tree: Tree, command: CommandOf<"mount">): ResultOf<"mount"> {
  const { registry, state } = tree;
  const { path, uri, options, secretOptions, readOnly, repositoryDepth, root } = command;
  if (path === rootPath) return fail("invalid", "nothing can be mounted at /: mount at a directory, e.g. /data");
  const present = registry.mountAt(path);
  if (present !== undefined) return changeMount(tree, present, command);
  const countMax = state.header.featureLevel >= customersLevel ? mountsMax : earlierMountsMax;
  if (registry.mountCount >= countMax) return fail("overloaded", `there are ${countMax} mounts already`);
  if (Buffer.byteLength(uri) + Buffer.byteLength(JSON.stringify(options)) > optionsBytesMax) {
    return fail("invalid", `URI and options of the mount have more than ${optionsBytesMax} bytes`);
  }
  const inFlight = registry.intentTouching(path);
  if (inFlight !== undefined) {
    return fail(
      "unavailable",
      `a ${inFlight.kind} of ${quote(inFlight.path)} is under way: ${quote(path)} cannot be mounted until it ends`,
    );
  }
  const around = registry.mountHolding(path);
  if (around?.root !== undefined) {
    return fail("invalid", `what ${quote(around.path)} shows is replaced as a whole: nothing can be mounted inside`);
  }
  const existing = tree.resolve(path);
  if (existing !== undefined && !existing.isDirectory)
    return fail("not-a-directory", `${quote(path)} is a file: mount at a directory`);
  if (existing !== undefined && existing.childCount > 0) {
    return fail("not-empty", `${quote(path)} has ${existing.childCount} children: mount at an empty directory`);
  }
  const point = existing ?? tree.makeDirectories(path, { mode: 0o755, owner: "root", group: "root" });
  if (isFailed(point)) return point;
  const id = state.header.nextMountId++ as MountId;
  state.inodes.touch(point);
  point.mountId = id;
  point.version = state.header.version;
  const { nowMs: rootMs, version: rootVersion } = state.header;
  registry.setMount({
    id,
    path,
    inodeId: point.id,
    uri,
    options,
    secretOptions,
    readOnly: readOnly || root !== undefined,
    madeDirectory: existing === undefined,
    ...(repositoryDepth === undefined ? {} : { repositoryDepth }),
    ...(root === undefined ? {} : { root, rootMs, rootVersion }),
  });
  tree.changedTree();
  return { ok: true, inodeId: point.id, version: point.version, mountId: id };
}

/** Changes options in place, where remounting would lose files (`workers://`) or pins and cached data (`replaces`). */
function changeMount(tree: Tree, mount: MountRow, command: CommandOf<"mount">): ResultOf<"mount"> {
  const { options, secretOptions, readOnly, uri } = command;
  const isSameArchive =
    archiveOf(command) === archiveOf(mount) && options["archiveBacklog"] === mount.options["archiveBacklog"];
  const isSame = readOnly === mount.readOnly && copiesOf(command) === copiesOf(mount) && isSameArchive;
  const mayChange = command.replaces === true || (isWorkerStorage(mount) && !isSame);
  const mayMove = tree.state.header.featureLevel >= registriesLevel && isSameRepository(mount.uri, uri);
  if (!mayChange || (uri !== mount.uri && !mayMove && !showsSameHome(mount, command))) {
    return fail("already-exists", `${quote(mount.path)} is a mount already`);
  }
  const refusal = changeArchive(tree, mount, command);
  if (refusal !== undefined) return refusal;
  // The leader moves the root once the new one can be listed.
  const unchecked = mayMove && command.root !== mount.root ? { rootMs: 0 } : {};
  tree.registry.setMount({
    ...mount,
    ...unchecked,
    uri,
    options,
    readOnly,
    ...(command.replaces === true ? { secretOptions } : {}),
  });
  tree.changedTree();
  return { ok: true, inodeId: mount.inodeId, version: tree.state.header.version, mountId: mount.id };
}

export function applyUnmount(
  tree: Tree,
  command: CommandOf<"unmount">,
  giveUp: (intentId: number) => void,
): ResultOf<"unmount"> {
  const { registry, state } = tree;
  const { path, force } = command;
  const mount = registry.mountAt(path);
  if (mount === undefined) return fail("not-found", `${quote(path)} is no mount`);
  const inner = registry.mountsWithin(path).find((other) => other.id !== mount.id);
  if (inner !== undefined) return fail("invalid", `the mount ${quote(inner.path)} lies inside: unmount that first`);
  const backlog = force ? undefined : refuseArchiveUnmount(tree, mount);
  if (backlog !== undefined) return backlog;
  const intents = registry.intents().filter((intent) => intent.mountId === mount.id);
  const writes = tree.writes.all().filter((write) => write.mountId === mount.id);
  const inFlight = intents.length + writes.filter((write) => write.state === "open").length;
  if (inFlight > 0 && !force) {
    return fail(
      "unavailable",
      `${inFlight} changes below ${quote(path)} are under way: try again, or force it to give them up`,
    );
  }
  const point = state.inodes.get(mount.inodeId) as Inode;
  if (isWorkerStorage(mount) && point.childCount > 0 && !force) {
    return fail(
      "not-empty",
      `what is in ${quote(path)} is nowhere else: remove it, or force the unmounting to lose it`,
    );
  }
  for (const intent of intents) giveUp(intent.id);
  for (const write of writes) tree.writes.delete(write.id);
  tree.archives.clear(mount.id);
  if (mount.revisionsId !== undefined) tree.dropRevisions(mount.revisionsId, 0);
  const parent = tree.parentOf(point) as Inode;
  registry.removeMount(mount.id);
  state.inodes.touch(point);
  point.mountId = 0 as MountId;
  if (point.childCount > 0 || mount.madeDirectory) {
    const { name, mode, owner, group, attributes } = point;
    tree.detach(point, false);
    if (!mount.madeDirectory) tree.add(parent, name, true, { mode, owner, group }).attributes = attributes;
  } else {
    point.version = state.header.version;
    point.syncedMs = 0;
  }
  tree.changedTree();
  return { ok: true, mountId: mount.id };
}

export function applySealMount(
  { registry }: Tree,
  { mountId, options }: CommandOf<"seal-mount">,
): ResultOf<"seal-mount"> {
  const mount = registry.mount(mountId);
  if (mount === undefined) return fail("not-found", `there is no mount ${mountId} any more`);
  const unknown = Object.keys(options).find((name) => !mount.secretOptions.includes(name));
  if (unknown !== undefined) return fail("invalid", `${quote(mount.path)} has no secret ${quote(unknown)}`);
  registry.setMount({ ...mount, options: { ...mount.options, ...options } });
  return { ok: true };
}

export function applySyncRows(tree: Tree, command: CommandOf<"sync-rows">): ResultOf<"sync-rows"> {
  const { mountId, directoryInodeId, listingBeganVersion: began, rows } = command;
  if (rows.length > syncRowsMax) return fail("invalid", `${rows.length} rows in one sync, more than ${syncRowsMax}`);
  const found = syncedDirectory(tree, directoryInodeId);
  if (isFailed(found)) return found;
  const { directory, path: directoryPath } = found;
  if (tree.state.inodes.mountIdBelow(directory) !== mountId) {
    return fail("not-found", `${quote(directoryPath)} is not under mount ${mountId} any more`);
  }
  // Ignore a listing that was made below another root.
  if ((tree.registry.mount(mountId)?.rootVersion ?? 0) > began) {
    return { ok: true, added: 0, changed: 0, removed: 0, dropped: rows.length };
  }
  const counts: Record<RowOutcome, number> = { added: 0, changed: 0, dropped: 0, same: 0 };
  for (const row of rows) {
    const path = joinPath(directoryPath, row.name);
    // Names that no path can spell are left out: object keys may be anything.
    const impossible = nameProblem(row.name) !== undefined || pathProblem(path) !== undefined;
    counts[impossible ? "dropped" : syncRow(tree, directory, path, row, command)]++;
  }
  const { added, changed, dropped } = counts;
  return { ok: true, added, changed, removed: 0, dropped };
}

type RowOutcome = "added" | "changed" | "dropped" | "same";

function syncRow(
  tree: Tree,
  directory: Inode,
  path: Path,
  row: ListedRow,
  command: CommandOf<"sync-rows">,
): RowOutcome {
  const { listingBeganVersion: began, keepsIds = false } = command;
  const { state, registry } = tree;
  const child = state.inodes.child(directory, row.name);
  const inFlight = registry.intentAbove(path);
  // A file that is being overwritten keeps the content that its store shows. The writer may be dead, or may have
  // uploaded without completing yet.
  const isWrittenOver = inFlight?.kind === "create" && inFlight.path === path && child?.complete === true;
  // A path that is being changed is described by its intent, not by a listing.
  if (inFlight !== undefined && !isWrittenOver) return "dropped";
  if (child === undefined) {
    if (directory.childRemovedVersion > began) return "dropped";
    addRow(tree, directory, row, keepsIds);
    return "added";
  }
  if (child.mountId !== 0) return "dropped";
  const isDirectory = row.kind === "directory";
  if (child.isDirectory && isDirectory) return "same";
  if (child.version > began || (child.contentVersionPending !== 0 && !isWrittenOver)) return "dropped";
  if (child.isDirectory !== isDirectory) {
    if (registry.mountWithin(path) !== undefined || registry.intentTouching(path) !== undefined) return "dropped";
    tree.detach(child, true);
    addRow(tree, directory, row, keepsIds);
    return "changed";
  }
  if (child.etag === row.etag && child.sizeBytes === row.sizeBytes) {
    if (row.digest === undefined || child.digest !== undefined) return "same";
    state.inodes.touch(child);
    child.digest = row.digest;
    child.version = state.header.version;
    tree.contents.note(child);
    return "changed";
  }
  state.inodes.touch(child);
  child.contentVersionIssued = state.nextContentVersion(child);
  child.version = state.header.version;
  tree.contents.leave(child);
  // The empty object of a link may get another etag when it is renamed.
  if (row.sizeBytes > 0) child.clearLink();
  setContent(tree, child, row, keepsIds);
  return "changed";
}

function addRow(tree: Tree, directory: Inode, row: ListedRow, keepsId: boolean): void {
  const { owner, group } = directory;
  const isDirectory = row.kind === "directory";
  const inode = tree.add(directory, row.name, isDirectory, { mode: isDirectory ? 0o755 : 0o644, owner, group });
  if (isDirectory) {
    inode.modifiedMs = row.modifiedMs;
    return;
  }
  inode.contentVersionIssued = tree.state.nextContentVersion();
  setContent(tree, inode, row, keepsId);
}

function setContent(tree: Tree, inode: Inode, row: ListedRow, keepsId: boolean): void {
  tree.state.header.sizeBytes += row.sizeBytes - inode.sizeBytes;
  inode.contentVersion = inode.contentVersionIssued;
  inode.sizeBytes = row.sizeBytes;
  inode.etag = row.etag;
  inode.modifiedMs = row.modifiedMs;
  inode.digest = row.digest;
  if (keepsId) tree.contents.note(inode);
  else tree.contents.join(inode);
}

export function applySyncEnd(tree: Tree, command: CommandOf<"sync-end">): ResultOf<"sync-end"> {
  const { directoryInodeId, listingBeganVersion: began, goneNames, finished } = command;
  if (goneNames.length > syncRowsMax)
    return fail("invalid", `${goneNames.length} names in one sync-end, more than ${syncRowsMax}`);
  const found = syncedDirectory(tree, directoryInodeId);
  if (isFailed(found)) return found;
  const { directory, path: directoryPath } = found;
  const { state, registry } = tree;
  const done = { ok: true as const, added: 0, changed: 0, removed: 0, dropped: 0 };
  for (const name of goneNames) {
    const child = state.inodes.child(directory, name);
    if (child === undefined) continue;
    const path = joinPath(directoryPath, name);
    if (
      child.version > began ||
      registry.mountWithin(path) !== undefined ||
      registry.intentTouching(path) !== undefined
    ) {
      done.dropped++;
      continue;
    }
    tree.detach(child, true);
    done.removed++;
  }
  const isOfRoot = (registry.mount(state.inodes.mountIdBelow(directory))?.rootVersion ?? 0) <= began;
  if (finished && isOfRoot) {
    state.inodes.touch(directory);
    directory.syncedMs = state.header.nowMs;
  }
  return done;
}

function syncedDirectory(tree: Tree, id: number): { readonly directory: Inode; readonly path: Path } | Failed {
  const directory = tree.state.inodes.get(id);
  const path = directory?.isDirectory === true ? tree.pathOf(directory) : undefined;
  if (directory === undefined || path === undefined) return fail("not-found", `inode ${id} is no directory any more`);
  if (tree.state.inodes.mountIdBelow(directory) === 0) return fail("no-mount", `${quote(path)} is under no mount`);
  return { directory, path };
}
