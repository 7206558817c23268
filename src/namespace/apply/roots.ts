/**
 * Switches a mount to another root of its store atomically, so that no reader sees files of both. The mount point
 * becomes a new directory with the old one's metadata. The old one keeps its children, outside the tree, for reads in
 * progress.
 */

import { quote } from "../../base/quote.ts";
import type { CommandOf, ResultOf } from "../command.ts";
import { fail } from "../failure.ts";
import type { Inode } from "../inode.ts";
import type { MountRow } from "../registry.ts";
import type { Tree } from "../tree.ts";
import { setTtl } from "./attributes.ts";

/** How long a mount's previous root stays readable by id. */
export const pastRootMs = 3600_000;
/** Maximum past roots per mount. The oldest are dropped first. */
export const pastRootsMax = 16;

export function applyMoveRoot(tree: Tree, { mountId, root }: CommandOf<"move-root">): ResultOf<"move-root"> {
  const { registry, state } = tree;
  const { nowMs: rootMs, version: rootVersion } = state.header;
  const mount = registry.mount(mountId);
  if (mount === undefined) return fail("not-found", `there is no mount ${mountId} any more`);
  if (mount.root === undefined) return fail("invalid", `${quote(mount.path)} shows all of its under store`);
  const old = state.inodes.get(mount.inodeId) as Inode;
  if (mount.root === root) {
    registry.setMount({ ...mount, rootMs });
    return { ok: true, inodeId: old.id, version: old.version, moved: false };
  }
  const point = replacePoint(tree, old, mount, rootMs + pastRootMs);
  registry.setMount({
    ...mount,
    inodeId: point.id,
    root,
    rootMs,
    rootVersion,
    revisionsId: mount.revisionsId ?? old.id,
  });
  const past = registry.pastRootsOf(mountId);
  for (const oldest of past.slice(0, Math.max(0, past.length - pastRootsMax))) registry.leavePastRoot(oldest);
  tree.changedTree();
  return { ok: true, inodeId: point.id, version: point.version, moved: true };
}

function replacePoint(tree: Tree, old: Inode, { id, path, root = "" }: MountRow, untilMs: number): Inode {
  const { ttlExpiresMs, ttlAction } = old;
  const parent = tree.parentOf(old) as Inode;
  tree.state.inodes.touch(old);
  setTtl(tree, old, 0, "free");
  tree.takeOut(old);
  tree.registry.addPastRoot({ inodeId: old.id, mountId: id, path, root, untilMs });
  const point = tree.add(parent, old.name, true, old);
  point.mountId = id;
  point.createdMs = old.createdMs;
  point.attributes = old.attributes;
  point.pinned = old.pinned;
  point.replicasMin = old.replicasMin;
  point.replicasMax = old.replicasMax;
  if (point.replicasMax !== 0) tree.state.replicaTargets.note(point.id);
  setTtl(tree, point, ttlExpiresMs, ttlAction);
  return point;
}
