/** Applies the commands that deduplicate cached content between files (contents.ts). */

import { fileVersionId } from "../../base/ids.ts";
import { type CommandOf, type ResultOf, syncRowsMax } from "../command.ts";
import { idOf } from "../contents.ts";
import { fail } from "../failure.ts";
import { contentsLevel } from "../feature-level.ts";
import { uncountedPrefix } from "../keys.ts";
import type { Tree } from "../tree.ts";

export function applyShareContents(tree: Tree, { files }: CommandOf<"share-contents">): ResultOf<"share-contents"> {
  if (files.length > syncRowsMax) return fail("invalid", `${files.length} files at once, more than ${syncRowsMax}`);
  let shared = 0;
  for (const { path, id, as, sameAs } of files) {
    const inode = tree.resolve(path);
    if (inode === undefined || inode.isDirectory || !inode.complete) continue;
    const { inodeId, contentVersion } = idOf(inode);
    if (fileVersionId(inodeId, contentVersion) !== id) continue;
    if (sameAs === undefined ? tree.contents.share(inode, as) : tree.contents.reuse(inode, as, sameAs)) shared++;
  }
  return { ok: true, shared };
}

/** The inodes from `next` to before `end` that an upgraded state has not yet indexed by digest. */
type Uncounted = { readonly next: number; readonly end: number };

/** After a feature level upgrade, schedules the existing files for indexing in later `reclaim` slices. */
export function beginCounting(tree: Tree, levelBefore: number): void {
  const { header, rows } = tree.state;
  if (levelBefore >= contentsLevel || header.featureLevel < contentsLevel || header.fileCount === 0) return;
  rows.set(uncountedPrefix, encode({ next: 2, end: header.nextInodeId }));
}

export function isCounting(tree: Tree): boolean {
  return tree.state.rows.get(uncountedPrefix) !== undefined;
}

/** Indexes the digests of up to `limit` inodes, and returns how many it visited. */
export function countContents(tree: Tree, limit: number): number {
  const { rows, inodes } = tree.state;
  const row = rows.get(uncountedPrefix);
  if (row === undefined || limit <= 0) return 0;
  const { next, end } = JSON.parse(row.toString("utf8")) as Uncounted;
  const until = Math.min(end, next + limit);
  for (let id = next; id < until; id++) {
    const inode = inodes.get(id);
    if (inode?.isDirectory === false) tree.contents.note(inode);
  }
  rows.set(uncountedPrefix, until < end ? encode({ next: until, end }) : undefined);
  return until - next;
}

function encode(uncounted: Uncounted): Buffer {
  return Buffer.from(JSON.stringify(uncounted));
}
