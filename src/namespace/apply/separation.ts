/** Applies `separate-contents`, which gives some names of a shared content a new id (contents.ts). */

import { type FileVersionId, fileVersionId, parseFileVersionId } from "../../base/ids.ts";
import { type CommandOf, type NameReference, type ResultOf, separationKeys } from "../command.ts";
import type { ContentKey } from "../contents.ts";
import type { Revision } from "../documents.ts";
import { teamsLevel } from "../feature-level.ts";
import { keptVersionPrefix, revisionPrefix, rowKey, settingPrefix, textKey } from "../keys.ts";
import type { Tree } from "../tree.ts";

export function applySeparateContents(
  tree: Tree,
  { id, groups, digest, sizeBytes }: CommandOf<"separate-contents">,
): ResultOf<"separate-contents"> {
  const { state, contents } = tree;
  const from = parseFileVersionId(id);
  const wasIndexed = digest !== undefined && contents.unindex(digest, sizeBytes, from);
  const ids: FileVersionId[] = [];
  for (const { names, record } of groups) {
    const to = { inodeId: state.newInodeId(), contentVersion: state.nextContentVersion() };
    const move = (name: NameReference): boolean =>
      typeof name === "number" ? contents.move(name, from, to) : moveInRevision(tree, name, from, to);
    if (names.filter(move).length === 0) continue;
    if (wasIndexed) contents.index(to);
    const moved = fileVersionId(to.inodeId, to.contentVersion);
    ids.push(moved);
    setSetting(tree, separationKeys.record + moved, record);
    setSetting(tree, separationKeys.last, moved);
  }
  if (wasIndexed) contents.index(from);
  return { ok: true, ids };
}

/** Earlier releases merged files regardless of their grants, so the leader must check what they have left. */
export function noteEarlierMerges(tree: Tree, levelBefore: number): void {
  const { featureLevel, fileCount } = tree.state.header;
  if (levelBefore < teamsLevel && featureLevel >= teamsLevel && fileCount > 0)
    setSetting(tree, separationKeys.unchecked, "true");
}

function moveInRevision(tree: Tree, name: Exclude<NameReference, number>, from: ContentKey, to: ContentKey): boolean {
  const { rows } = tree.state;
  const key = rowKey(revisionPrefix, name.revisionsId, name.number);
  const revision = JSON.parse(rows.get(key)?.toString() ?? '{"files":[]}') as Revision;
  const at = revision.files.findIndex((file) => file.path === name.path && isSame(file, from));
  if (at === -1) return false;
  const files = revision.files.map((file, position) => (position === at ? { ...file, ...to } : file));
  rows.set(key, Buffer.from(JSON.stringify({ ...revision, files })));
  for (const id of [from, to]) {
    const file = files.findLast((each) => isSame(each, id));
    const kept = rowKey(keptVersionPrefix, id.inodeId, id.contentVersion, name.revisionsId, name.number);
    rows.set(kept, file && Buffer.from(JSON.stringify(file)));
  }
  return true;
}

function isSame(one: ContentKey, other: ContentKey): boolean {
  return one.inodeId === other.inodeId && one.contentVersion === other.contentVersion;
}

function setSetting(tree: Tree, key: string, value: string): void {
  tree.state.rows.set(textKey(settingPrefix, key), Buffer.from(value));
}
