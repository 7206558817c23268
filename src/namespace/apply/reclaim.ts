/** Incremental cleanup of removed trees, old request ids and expired TTLs. */

import type { InodeId } from "../../base/ids.ts";
import { type CommandOf, type ResultOf, requestIdKeptMs, type TouchedInode } from "../command.ts";
import { fail } from "../failure.ts";
import type { Inode } from "../inode.ts";
import { detachedPrefix, keyNumber, requestIdPrefix, requestTimePrefix, rowKey, textKey, ttlPrefix } from "../keys.ts";
import { intentsMax, keyOf } from "../registry.ts";
import type { Tree } from "../tree.ts";
import { awaitsArchive } from "./archives.ts";
import { setTtl } from "./attributes.ts";
import { countContents, isCounting } from "./contents.ts";

export const sliceMax = 10_000;

export function applyReclaim(tree: Tree, command: CommandOf<"reclaim">): ResultOf<"reclaim"> {
  const limit = sliceLimit(command.limit);
  if (limit === undefined) return fail("invalid", `a slice of ${command.limit} is not within 1 to ${sliceMax}`);
  tree.registry.leavePastRoots(tree.state.header.nowMs);
  const files: InodeId[] = [];
  let left = limit;
  while (left > 0) {
    const [row] = tree.state.rows.list(detachedPrefix, 1);
    if (row === undefined) break;
    left -= reclaimTree(tree, keyNumber(row.key, 0), row.value.toString("utf8"), left, files);
  }
  left -= forgetRequestIds(tree, left);
  left -= countContents(tree, left);
  const more =
    tree.state.rows.list(detachedPrefix, 1).length > 0 || oldRequestIds(tree, 1).length > 0 || isCounting(tree);
  return { ok: true, reclaimed: limit - left, files, more };
}

/** Frees up to `limit` children of a detached directory, and finally the directory. The row records the progress. */
function reclaimTree(tree: Tree, id: number, afterName: string, limit: number, files: InodeId[]): number {
  const { inodes, rows } = tree.state;
  const root = inodes.get(id);
  const key = rowKey(detachedPrefix, id);
  if (root === undefined) {
    rows.set(key, undefined);
    return 1;
  }
  let freed = 0;
  let last = afterName;
  for (const { name, inodeId } of inodes.list(root, afterName === "" ? undefined : afterName, limit)) {
    const child = inodes.get(inodeId);
    inodes.unlink(root, name);
    last = name;
    freed++;
    if (child === undefined) continue;
    if (child.childCount > 0) {
      inodes.touch(child);
      child.parentId = 0;
      rows.set(rowKey(detachedPrefix, child.id), Buffer.alloc(0));
      continue;
    }
    if (!child.isDirectory) files.push(child.id);
    tree.free(child);
  }
  inodes.touch(root);
  root.childCount -= freed;
  if (freed < limit) {
    rows.set(key, undefined);
    tree.free(root);
    return freed + 1;
  }
  rows.set(key, Buffer.from(last));
  return freed;
}

/** How many request ids may be forgotten at once, beside a command that brings a new one. */
export function forgetRequestIds(tree: Tree, limit: number): number {
  const old = oldRequestIds(tree, limit);
  for (const { key, value } of old) {
    tree.state.rows.set(key, undefined);
    tree.state.rows.set(textKey(requestIdPrefix, value.toString("utf8")), undefined);
    tree.state.header.requestIdCount--;
  }
  return old.length;
}

function oldRequestIds(tree: Tree, limit: number): { key: Buffer; value: Buffer }[] {
  if (limit <= 0 || tree.state.header.requestIdCount === 0) return [];
  const { nowMs } = tree.state.header;
  const rows = tree.state.rows.list(requestTimePrefix, limit);
  return rows.filter(({ key }) => keyNumber(key, 0) + requestIdKeptMs < nowMs);
}

export function applyExpireTtl(tree: Tree, command: CommandOf<"expire-ttl">): ResultOf<"expire-ttl"> {
  const limit = sliceLimit(command.limit);
  if (limit === undefined) return fail("invalid", `a slice of ${command.limit} is not within 1 to ${sliceMax}`);
  const { rows, header, inodes } = tree.state;
  const due = rows.list(ttlPrefix, limit + 1).filter(({ key }) => keyNumber(key, 0) <= header.nowMs);
  const free: TouchedInode[] = [];
  const removed: TouchedInode[] = [];
  const intents: number[] = [];
  for (const { key } of due.slice(0, limit)) {
    const inode = inodes.get(keyNumber(key, 1));
    const path = inode === undefined ? undefined : tree.pathOf(inode);
    if (inode === undefined || path === undefined) {
      // The inode is in a removed tree, whose remainder is reclaimed anyway.
      rows.set(key, undefined);
      if (inode !== undefined) {
        inodes.touch(inode);
        inode.ttlExpiresMs = 0;
        inode.ttlAction = "free";
      }
      continue;
    }
    const action = inode.ttlAction;
    inodes.touch(inode);
    inode.version = header.version;
    setTtl(tree, inode, 0, "free");
    const touched = { inodeId: inode.id, path };
    if (action === "free") {
      free.push(touched);
      continue;
    }
    // A mount made below it since keeps a directory alive.
    if (tree.registry.mountWithin(path) !== undefined) continue;
    const intentId = beginRemoval(tree, inode, touched);
    if (intentId === undefined) {
      tree.detach(inode, false);
      removed.push(touched);
    } else if (intentId !== 0) {
      intents.push(intentId);
    }
  }
  return { ok: true, free, removed, intents, more: due.length > limit };
}

/**
 * Begins the intent that removes an inode under a mount. Returns undefined outside mounts, and 0 if the removal must
 * wait and its TTL was postponed.
 */
function beginRemoval(tree: Tree, inode: Inode, { path, inodeId }: TouchedInode): number | undefined {
  const { header } = tree.state;
  const mount = tree.registry.mount(tree.mountIdOf(inode));
  if (mount === undefined) return undefined;
  if (tree.registry.intentTouching(path) !== undefined || tree.registry.intentCount >= intentsMax || mount.readOnly) {
    setTtl(tree, inode, header.nowMs + ttlPutOffMs, "delete");
    return 0;
  }
  if (awaitsArchive(tree, inode, path)) {
    setTtl(tree, inode, header.nowMs + archivePutOffMs, "delete");
    return 0;
  }
  // One command may begin several intents, so its version is not a unique id.
  const id = header.nextIntentId++;
  tree.registry.addIntent({
    id,
    kind: "remove",
    mountId: mount.id,
    path,
    key: keyOf(mount, path),
    inodeId,
    isDirectory: inode.isDirectory,
    recursive: true,
    startedMs: header.nowMs,
  });
  return id;
}

const ttlPutOffMs = 60_000;
/** A TTL that waits for the archive is checked again after this time. */
const archivePutOffMs = 5000;

function sliceLimit(limit: number): number | undefined {
  return Number.isSafeInteger(limit) && limit >= 1 && limit <= sliceMax ? limit : undefined;
}
