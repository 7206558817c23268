/** Gives files of a retained revision other content ids, when contents are merged or separated. */

import type { RevisionFile } from "../command.ts";
import type { ContentKey } from "../contents.ts";
import type { Revision } from "../documents.ts";
import { keptVersionPrefix, revisionPrefix, rowKey } from "../keys.ts";
import type { Tree } from "../tree.ts";

/** `renumber` returns undefined for a file that keeps its id. Returns the changed files, as they were. */
export function renumberInRevision(
  tree: Tree,
  { revisionsId, number }: { readonly revisionsId: number; readonly number: number },
  renumber: (file: RevisionFile) => RevisionFile | undefined,
): RevisionFile[] {
  const { rows } = tree.state;
  const key = rowKey(revisionPrefix, revisionsId, number);
  const revision = JSON.parse(rows.get(key)?.toString() ?? '{"files":[]}') as Revision;
  const files = revision.files.map((file) => renumber(file) ?? file);
  const former = revision.files.filter((file, at) => file !== files[at]);
  if (former.length === 0) return [];
  rows.set(key, Buffer.from(JSON.stringify({ ...revision, files })));
  const textOf = ({ inodeId, contentVersion }: ContentKey): string => `${inodeId} ${contentVersion}`;
  const byId = new Map(files.map((file) => [textOf(file), file]));
  for (const id of [...former, ...files.filter((file, at) => file !== revision.files[at])]) {
    const file = byId.get(textOf(id));
    const kept = rowKey(keptVersionPrefix, id.inodeId, id.contentVersion, revisionsId, number);
    rows.set(kept, file && Buffer.from(JSON.stringify(file)));
  }
  return former;
}

export function isSameKey(one: ContentKey, other: ContentKey): boolean {
  return one.inodeId === other.inodeId && one.contentVersion === other.contentVersion;
}
