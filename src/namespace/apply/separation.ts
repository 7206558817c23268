/** Applies `separate-contents`, which gives some names of a shared content a new id (contents.ts). */

import { type FileVersionId, fileVersionId, parseFileVersionId } from "../../base/ids.ts";
import { type CommandOf, type NameReference, type ResultOf, separationKeys } from "../command.ts";
import type { ContentKey } from "../contents.ts";
import { teamsLevel } from "../feature-level.ts";
import { settingPrefix, textKey } from "../keys.ts";
import type { Tree } from "../tree.ts";
import { isSameKey, renumberInRevision } from "./revision-ids.ts";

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
  const moved = renumberInRevision(tree, name, (file) =>
    file.path === name.path && isSameKey(file, from) ? { ...file, ...to } : undefined,
  );
  return moved.length > 0;
}

function setSetting(tree: Tree, key: string, value: string): void {
  tree.state.rows.set(textKey(settingPrefix, key), Buffer.from(value));
}
