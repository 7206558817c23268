/** Keeps a sync at a site from removing or replacing the files of a version that a name still serves. */

import type { InodeId } from "../../base/ids.ts";
import { isWithin, joinPath, type Path } from "../../base/path.ts";
import type { Command } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";

export type ServedVersions = {
  readonly namespace: Pick<Namespace, "get" | "find">;
  /** The served version directories at, above or below a directory. */
  readonly servedNear: (directory: Path) => readonly Path[];
};

/** Returns other commands unchanged. A later sync catches up, once the name has moved. */
export function sparingServed<Given extends Command>(given: Given, { namespace, servedNear }: ServedVersions): Given {
  const command: Command = given;
  if (command.kind !== "sync-rows" && (command.kind !== "sync-end" || command.goneNames.length === 0)) return given;
  const directory = namespace.get(command.directoryInodeId as InodeId)?.path;
  const served = directory === undefined ? [] : servedNear(directory);
  if (directory === undefined || served.length === 0) return given;
  const isServed = (path: Path): boolean =>
    served.some((version) => isWithin(path, version) || isWithin(version, path));
  // A model that is deleted as a whole has no next version to wait for.
  const isInServed = (path: Path): boolean => served.some((version) => isWithin(path, version));
  if (command.kind === "sync-end")
    return { ...given, goneNames: command.goneNames.filter((name) => !isInServed(joinPath(directory, name))) };
  const rows = command.rows.filter(({ name, kind, etag }) => {
    const path = joinPath(directory, name);
    const known = isServed(path) ? namespace.find(path) : undefined;
    return known === undefined || (known.kind === kind && (kind === "directory" || known.etag === etag));
  });
  return { ...given, rows };
}
