/** Finds the files of a model's latest versions that `publish` may have the store copy. */

import { ignoring } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { compareVersionNames, isVersionName } from "../../base/models/version-names.ts";
import { baseName, joinPath, type Path, parentPath, relativePath } from "../../base/path.ts";
import type { CallOptions } from "../master-calls.ts";
import { childrenOf, type PublisherClient } from "./publish-target.ts";

/** More than one, because a new version may return to the weights before a rejected or unfinished one. */
const versionsMax = 4;

/** By their names in their versions, newest first. Leaves out what the caller may not read. */
export async function earlierFiles(
  client: PublisherClient,
  version: Path,
  call: CallOptions,
): Promise<ReadonlyMap<string, readonly FileStatus[]>> {
  const list: typeof childrenOf = async (...given) => (await childrenOf(...given).catch(ignoring("denied"))) ?? [];
  const model = parentPath(version) ?? version;
  const own = baseName(version);
  const names = (await list(client, model, { ...call, forVersion: own }))
    .flatMap(({ kind, path }) => (kind === "directory" && path !== version ? baseName(path) : []))
    .filter(isVersionName)
    .sort((a, b) => compareVersionNames(b, a));
  // A fix of an old version, such as `v2.1`, is most like the one before it.
  const before = names.find((name) => compareVersionNames(name, own) < 0) ?? [];
  const chosen = [...new Set([before, names].flat())].slice(0, versionsMax);
  const entries = await Promise.all(
    chosen.map((name) => list(client, joinPath(model, name), { ...call, recursive: true })),
  );
  return Map.groupBy(entries.flat(), ({ path }) => relativePath(path, model).replace(/^[^/]*\//, ""));
}
