/**
 * A rejection belongs to the weights and configuration of its version, under any path and beside any other files. It
 * records their digest, because an unmount or a deletion drops the commit that it names. Pure.
 */

import type { ModelVersion } from "../../base/models/aliases.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import { stableDigest, type VersionFiles } from "../models/needed-files.ts";
import type { NameState, StoredRejection } from "./state.ts";

/** Undefined if they are no longer known. */
export type FilesOf = (version: ModelVersion) => VersionFiles | undefined;

/** Digests per rejection: its own, and those of the latest copies. */
const weightsMax = 16;

/** Housekeeping, `chmod` and hard links give a directory a new commit. */
export function hasFilesOf(known: ModelVersion, version: VersionFiles, filesOf: FilesOf): boolean {
  const files = known.path === version.path && known.commit !== undefined ? filesOf(known) : undefined;
  return files !== undefined && stableDigest(files, "directory") === stableDigest(version, "directory");
}

/** The rejection of a name that these files fall under, if any. What the name itself serves was chosen despite it. */
export function rejectionOfFiles(
  state: NameState,
  version: ModelVersion & VersionFiles,
  filesOf: FilesOf,
): StoredRejection | undefined {
  if (isSameVersion(state.serving, version, state.series)) return undefined;
  return state.rejected.find((each) => hasWeights(state, each, version, filesOf) || hasFilesOf(each, version, filesOf));
}

/** Completes the cluster's own rejections: new ones, and those of earlier releases. */
export function withWeights(state: NameState, filesOf: FilesOf): NameState {
  return changing(state, (each) =>
    each.weights === undefined && each.homeEpoch === undefined ? weightsOf(state, each, filesOf) : undefined,
  );
}

/** `copy` has the bytes of a rejection's weights and configuration under other etags. */
export function withCopy(state: NameState, { path, timeMs }: StoredRejection, copy: VersionFiles): NameState {
  const added = stableDigest(copy, "model");
  return changing(state, ({ weights = [], ...each }) =>
    each.path === path && each.timeMs === timeMs && weights.length > 0 && !weights.includes(added)
      ? [...weights.slice(0, 1), ...[...weights.slice(1), added].slice(1 - weightsMax)]
      : undefined,
  );
}

/** An operator vouches for the weights of `version`. The versions that were rejected with them stay so. */
export function withoutWeights(state: NameState, version: VersionFiles, filesOf: FilesOf): NameState {
  return changing(state, (each) =>
    each.homeEpoch === undefined && hasWeights(state, each, version, filesOf) ? [] : undefined,
  );
}

/** A home of release 0.13.0 records no weights, and may roll them out again from another directory. */
function hasWeights(state: NameState, rejection: StoredRejection, version: VersionFiles, filesOf: FilesOf): boolean {
  const applies = rejection.homeEpoch === undefined || rejection.path === version.path;
  const weights = rejection.weights ?? (applies ? weightsOf(state, rejection, filesOf) : []);
  return weights.length > 0 && weights.includes(stableDigest(version, "model"));
}

/** None if the name has stayed on the same weights and configuration, because another file was then at fault. */
function weightsOf({ rejected, history }: NameState, rejection: StoredRejection, filesOf: FilesOf): string[] {
  const { commit, contents, timeMs } = rejection;
  const files = (commit ?? contents) === undefined ? undefined : filesOf(rejection);
  if (files === undefined) return [];
  const staying =
    rejected.find((each) => each.timeMs === timeMs && each.returnTo !== undefined)?.returnTo ??
    history.findLast((step) => step.timeMs <= timeMs)?.to;
  const [digest, kept] = [stableDigest(files, "model"), staying && filesOf(staying)];
  return kept !== undefined && stableDigest(kept, "model") === digest ? [] : [digest];
}

function changing(state: NameState, weightsFor: (rejection: StoredRejection) => string[] | undefined): NameState {
  const rejected = state.rejected.map((each) => {
    const weights = weightsFor(each);
    return weights === undefined ? each : { ...each, weights };
  });
  return rejected.every((each, at) => each === state.rejected[at]) ? state : { ...state, rejected };
}
