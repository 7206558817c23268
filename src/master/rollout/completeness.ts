/**
 * The one meaning of a complete version, as far as the names of its files decide it. Policies, `alias set`, `rollback`
 * and `prune` all ask it, and then have the contents inspected (base/models/inspection.ts).
 */

import { missingFile, missingRequirement, noWeights } from "../../base/models/uploads.ts";

/** Marks a version as complete under any policy, by the convention of Hadoop and Spark. */
const markerDefault = "_SUCCESS";

export type VersionFiles = {
  /** Relative to the version. */
  readonly names: readonly string[];
  /** Describes an upload or a copy that has not ended. */
  readonly unfinished?: string | undefined;
};

export type Expectations = {
  /** The file that the model's policy requires. */
  readonly marker?: string | undefined;
  /** What the previous version has. Absent if a policy or an operator has already accepted this one. */
  readonly previous?: { readonly name: string; readonly required: readonly string[] } | undefined;
  /** An alias may also name a dataset or a tokenizer. */
  readonly mayLackWeights?: boolean;
};

/** Undefined if the names show nothing missing. */
export function whyIncomplete({ names, unfinished }: VersionFiles, expectations: Expectations): string | undefined {
  const { marker, previous, mayLackWeights = false } = expectations;
  if (marker !== undefined && !names.includes(marker)) return `${marker} is not there yet`;
  const missing = unfinished ?? missingFile(names);
  if (missing !== undefined && !(mayLackWeights && missing === noWeights)) return missing;
  const confirmation = marker ?? markerDefault;
  const dropped = previous && !names.includes(confirmation) ? missingRequirement(previous.required, names) : undefined;
  return (
    dropped && `it lacks ${dropped}, which ${previous?.name} has: if that is intended, add a file named ${confirmation}`
  );
}
