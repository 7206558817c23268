/** Recognizes a rejected version by its files, when its directory has got another commit. Pure. */

import type { ModelVersion } from "../../base/models/aliases.ts";
import { listedContents, neededFiles, type Scope, type VersionFiles } from "../models/needed-files.ts";
import type { RolloutFacts } from "./facts.ts";
import { differInChangeTimes } from "./holds.ts";

type FilesOf = RolloutFacts["filesOf"];

/** Housekeeping, `chmod` and hard links give a directory a new commit. */
export function hasFilesOf(known: ModelVersion, version: VersionFiles, filesOf: FilesOf, scope?: Scope): boolean {
  const { path } = version;
  const files = known.path === path && known.commit !== undefined ? filesOf(path, known.commit) : undefined;
  if (files === undefined) return false;
  const before = { path, files };
  const [old = [], now = []] = [before, version].map((each) => [...neededFiles(each, scope).values()]);
  return listedContents(before, scope) === listedContents(version, scope) || differInChangeTimes(old, now);
}

/**
 * A rejection lasts until weights or configuration change. If a name has stayed on a version with the same ones, which is
 * among `chosen`, another file was at fault, and any needed file ends it.
 */
export function lasts(
  rejection: ModelVersion,
  version: VersionFiles,
  chosen: readonly VersionFiles[],
  filesOf: FilesOf,
): boolean {
  if (!hasFilesOf(rejection, version, filesOf, "model")) return false;
  return (
    hasFilesOf(rejection, version, filesOf) || !chosen.some((each) => hasFilesOf(rejection, each, filesOf, "model"))
  );
}
