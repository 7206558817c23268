/** Describes the files of a stored commit, whose directory may have been overwritten since. */

import { blockSizeBytesDefault } from "../../base/blocks.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { fileVersionId, type InodeId } from "../../base/ids.ts";
import { joinPath, type Path } from "../../base/path.ts";
import type { RevisionFile } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";

/** Empty if the commit is no longer stored. Throws `not-found` without the directory. */
export function committedFiles(
  namespace: Pick<Namespace, "stat" | "revisions">,
  root: Path,
  commit: string,
): FileDescriptor[] {
  const stored = namespace.revisions(namespace.stat(root).inodeId).findLast((revision) => revision.commit === commit);
  return (stored?.files ?? []).map((file) => committedFile(root, file));
}

export function committedFile(root: Path, file: RevisionFile): FileDescriptor {
  const { path, digest, ...rest } = file;
  const inodeId = file.inodeId as InodeId;
  return {
    ...rest,
    id: fileVersionId(inodeId, file.contentVersion),
    inodeId,
    path: joinPath(root, path),
    blockSizeBytes: blockSizeBytesDefault,
    pinned: false,
    ...(digest === undefined ? {} : { digest }),
  };
}
