/** Lists everything that names a content (contents.ts): files, and the files of retained revisions. Has no limit. */

import type { FileDescriptor } from "../base/file.ts";
import { type FileVersionId, fileVersionId, type InodeId, type MountId, parseFileVersionId } from "../base/ids.ts";
import { joinPath, type Path } from "../base/path.ts";
import type { NameReference, RevisionFile } from "./command.ts";
import { describeRevisionFile, descriptorOf, statusOf } from "./describe.ts";
import type { Revision } from "./documents.ts";
import type { Inode } from "./inode.ts";
import { contentNamePrefix, keptVersionPrefix, keyNumber, revisionPrefix, rowKey } from "./keys.ts";
import type { Tree } from "./tree.ts";

export type ContentName = {
  readonly path: Path;
  readonly mountId: MountId;
  readonly reference: NameReference;
  describe(): FileDescriptor | undefined;
};

const pageRows = 256;

/**
 * The state may change between two names. A revision that has the content at several paths yields one of them, unless
 * `isExact`, which reads the whole revision.
 */
export function* namesOf(tree: Tree, id: FileVersionId, isExact: boolean): Generator<ContentName> {
  const { inodes, rows } = tree.state;
  const { inodeId, contentVersion } = parseFileVersionId(id);
  const first = inodes.get(inodeId);
  if (first?.isDirectory === false && first.contentVersion === contentVersion) yield* nameOfFile(tree, first);
  for (const { key } of rowsWith(tree, rowKey(contentNamePrefix, inodeId, contentVersion)))
    yield* nameOfFile(tree, inodes.get(keyNumber(key, 2)));
  for (const { key, value } of rowsWith(tree, rowKey(keptVersionPrefix, inodeId, contentVersion))) {
    const [revisionsId, number] = [keyNumber(key, 2), keyNumber(key, 3)];
    const directory = inodes.get(tree.registry.directoryOfRevisions(revisionsId));
    const root = directory && (tree.pathOf(directory) ?? tree.placeOf(directory)?.path);
    if (root === undefined) continue;
    const whole = isExact ? rows.get(rowKey(revisionPrefix, revisionsId, number)) : undefined;
    const files = whole
      ? (JSON.parse(whole.toString()) as Revision).files
      : [JSON.parse(value.toString()) as RevisionFile];
    for (const file of files.filter((each) => each.inodeId === inodeId && each.contentVersion === contentVersion)) {
      const { path, mountId } = file;
      const describe = () => describeRevisionFile(root, file, false);
      yield { path: joinPath(root, path), mountId, reference: { revisionsId, number, path }, describe };
    }
  }
  inodes.trim();
}

/** The contents that may have more than one name, each at most twice. Undefined only marks progress through one. */
export function* namedContents(tree: Tree): Generator<FileVersionId | undefined> {
  for (const prefix of [contentNamePrefix, keptVersionPrefix]) {
    let last: FileVersionId | undefined;
    for (const { key } of rowsWith(tree, prefix)) {
      const id = fileVersionId(keyNumber(key, 0) as InodeId, keyNumber(key, 1));
      yield id === last ? undefined : id;
      last = id;
    }
  }
}

function nameOfFile(tree: Tree, inode: Inode | undefined): ContentName[] {
  const place = inode && tree.placeOf(inode);
  if (inode === undefined || place === undefined) return [];
  const { path, mount } = place;
  const describe = () => descriptorOf(statusOf(tree, inode, path), mount);
  return [{ path, mountId: mount.id, reference: inode.id, describe }];
}

function* rowsWith(tree: Tree, prefix: Buffer): Generator<{ readonly key: Buffer; readonly value: Buffer }> {
  for (let from = prefix; ;) {
    const page = tree.state.rows.list(prefix, pageRows, from);
    yield* page;
    const last = page.at(pageRows - 1);
    if (last === undefined) return;
    from = Buffer.concat([last.key, Buffer.of(0)]);
  }
}
