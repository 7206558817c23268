/** Keeps a sync at a site from removing or replacing the files of a version that a name still serves. */

import type { InodeId } from "../../base/ids.ts";
import { isWithin, joinPath, type Path } from "../../base/path.ts";
import type { Command } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";

export type ServedVersions = {
  readonly namespace: Pick<Namespace, "get" | "find">;
  /** The served version directories at, above or below a path. */
  readonly servedNear: (path: Path) => readonly Path[];
};

/** Returns other commands unchanged. A later sync catches up, once the name has moved. */
export function sparingServed<Given extends Command>(given: Given, { namespace, servedNear }: ServedVersions): Given {
  const command: Command = given;
  if (command.kind !== "sync-rows" && (command.kind !== "sync-end" || command.goneNames.length === 0)) return given;
  const directory = namespace.get(command.directoryInodeId as InodeId)?.path;
  if (directory === undefined) return given;
  // The directory may have the models of thousands of customers.
  const isServed = (path: Path): boolean => servedNear(path).length > 0;
  // A model that is deleted as a whole has no next version to wait for.
  const isInServed = (path: Path): boolean => servedNear(path).some((version) => isWithin(path, version));
  if (command.kind === "sync-end")
    return { ...given, goneNames: command.goneNames.filter((name) => !isInServed(joinPath(directory, name))) };
  const rows = command.rows.filter(({ name, kind, etag }) => {
    const path = joinPath(directory, name);
    const known = namespace.find(path);
    return (
      known === undefined || (known.kind === kind && (kind === "directory" || known.etag === etag)) || !isServed(path)
    );
  });
  return { ...given, rows };
}
