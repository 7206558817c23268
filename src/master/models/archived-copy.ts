/** Finds the archive's copy of a `workers://` file, which workers read when no replica is left. */

import type { FileDescriptor } from "../../base/file.ts";
import { joinPath, type Path } from "../../base/path.ts";
import { archiveOf } from "../../base/worker-storage.ts";
import { keyOf } from "../../namespace/registry.ts";
import type { Leadership } from "../leader/leadership.ts";

type Sources = Pick<Leadership, "namespace" | "mountById" | "mountOf">;

/** The paths at which the archive may have the file. A renamed file is under an old name until it has been copied. */
export function archivePathsOf(sources: Sources, { mountId, key }: FileDescriptor): Path[] {
  const archive = archiveOf(sources.mountById(mountId));
  if (archive === undefined) return [];
  return [{ key }, ...sources.namespace.archives.of(mountId).oldNamesOf(key)].map((name) =>
    joinPath(archive, name.key),
  );
}

/** The file, with the location of its copy. It keeps its SHA-256, against which workers verify what they read. */
export function archivedCopyOf(sources: Sources, file: FileDescriptor): FileDescriptor | undefined {
  const { namespace } = sources;
  for (const path of archivePathsOf(sources, file)) {
    const copy = namespace.find(path);
    const mount = sources.mountOf(path);
    if (copy?.etag === undefined || mount === undefined || copy.sizeBytes !== file.sizeBytes) continue;
    // The etag of a `workers://` file is its SHA-256. An archive that was mounted again no longer has the digests.
    const isSame =
      copy.digest?.algorithm === "sha256"
        ? copy.digest.value === file.etag
        : namespace.current(file.id) !== undefined && namespace.archives.copyOf(file.id) === undefined;
    if (isSame) return { ...file, mountId: mount.id, key: keyOf(mount, path), etag: copy.etag };
  }
  return undefined;
}
