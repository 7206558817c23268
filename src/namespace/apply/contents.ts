/** Applies the commands that deduplicate cached content between files (contents.ts). */

import { present } from "../../base/assert.ts";
import { defined } from "../../base/defined.ts";
import { fileVersionId } from "../../base/ids.ts";
import { type Path, parentPath, relativePath } from "../../base/path.ts";
import { type CommandOf, type ResultOf, syncRowsMax } from "../command.ts";
import { type ContentKey, idOf } from "../contents.ts";
import { fail } from "../failure.ts";
import { contentsLevel, heldVersionsLevel } from "../feature-level.ts";
import { keptVersionPrefix, keyNumber, rowKey, uncountedPrefix } from "../keys.ts";
import type { Tree } from "../tree.ts";
import { isSameKey, renumberInRevision } from "./revision-ids.ts";

type Merge = {
  readonly path: Path;
  readonly from: ContentKey;
  readonly to: ContentKey;
  readonly sameAs: string | undefined;
  readonly sha256: string | undefined;
};

export function applyShareContents(tree: Tree, { files }: CommandOf<"share-contents">): ResultOf<"share-contents"> {
  if (files.length > syncRowsMax) return fail("invalid", `${files.length} files at once, more than ${syncRowsMax}`);
  const merged: Merge[] = [];
  for (const { path, id, as, sameAs } of files) {
    const inode = tree.resolve(path);
    if (inode === undefined || inode.isDirectory || !inode.complete) continue;
    const { inodeId, contentVersion } = idOf(inode);
    if (fileVersionId(inodeId, contentVersion) !== id) continue;
    if (sameAs === undefined ? tree.contents.share(inode, as) : tree.contents.reuse(inode, as, sameAs))
      merged.push({ path, from: { inodeId, contentVersion }, to: idOf(inode), sameAs, sha256: inode.digest?.value });
  }
  if (tree.state.header.featureLevel >= heldVersionsLevel) mergeInRevisions(tree, merged);
  return { ok: true, shared: merged.length };
}

/** Otherwise a commit would name an id that no worker caches, and count as lost once the file is overwritten. */
function mergeInRevisions(tree: Tree, merged: readonly Merge[]): void {
  const byDirectory = new Map<Path, Map<string, Merge>>();
  for (const merge of merged) {
    for (let at = parentPath(merge.path); at !== undefined; at = parentPath(at))
      byDirectory.getOrInsertComputed(at, () => new Map()).set(relativePath(merge.path, at), merge);
  }
  for (const [path, merges] of byDirectory) {
    const revisionsId = tree.registry.revisionsId(present(tree.resolve(path), "the directory of a file").id);
    const keptRows = [...merges.values()].flatMap(({ from }) =>
      tree.state.rows.list(rowKey(keptVersionPrefix, from.inodeId, from.contentVersion, revisionsId), Infinity),
    );
    for (const number of new Set(keptRows.map(({ key }) => keyNumber(key, 3)))) {
      const former = renumberInRevision(tree, { revisionsId, number }, ({ sameAs: _, ...file }) => {
        const merge = merges.get(file.path);
        if (merge === undefined || !isSameKey(file, merge.from)) return undefined;
        // Workers accept a content under another etag only with one of the two.
        const sameAs = merge.sameAs ?? (file.digest === undefined ? merge.sha256 : undefined);
        return { ...file, ...merge.to, ...defined({ sameAs }) };
      });
      for (const file of former) tree.contents.dropped(file);
    }
  }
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
