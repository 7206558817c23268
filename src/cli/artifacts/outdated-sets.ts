/**
 * Finds artifact sets of versions that their models no longer have. An overwritten version is still in use while an
 * alias points to it or a policy retains it. Sets of a missing model stay, since its store may only be unreachable.
 * A set that all versions share is outdated when it is not used.
 */

import { type ArtifactSet, anyCommit } from "../../artifacts/artifact-sets.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";

/** Returns the outdated sets among those saved, and last used, before `savedBeforeMs`. */
export async function outdatedSets(
  client: HeadpondClient,
  sets: readonly ArtifactSet[],
  savedBeforeMs: number,
  signal: AbortSignal,
): Promise<readonly ArtifactSet[]> {
  const old = sets.filter(({ savedMs, usedMs = 0 }) => Math.max(savedMs, usedMs) < savedBeforeMs);
  if (old.length === 0) return [];
  const retained = await retainedVersions(client, signal);
  const present = new Map<Path, string | undefined>();
  const outdated = old.filter(({ commit }) => commit === anyCommit);
  for (const set of old.filter(({ commit }) => commit !== anyCommit)) {
    if (!present.has(set.model)) present.set(set.model, await presentCommit(client, set.model, signal));
    const commit = present.get(set.model);
    const isInUse = commit === undefined || commit === set.commit || retained.has(`${set.commit} ${set.model}`);
    if (!isInUse) outdated.push(set);
  }
  return outdated;
}

/** Returns undefined if the model has no files now. */
async function presentCommit(client: HeadpondClient, model: Path, signal: AbortSignal): Promise<string | undefined> {
  try {
    const { commit, files } = await client.revision(model, "main", { signal });
    return files.length === 0 ? undefined : commit;
  } catch (error) {
    if (isHeadpondError(error, "not-found", "not-a-directory")) return undefined;
    throw error;
  }
}

/** Returns `COMMIT PATH` of each retained version. */
async function retainedVersions(client: HeadpondClient, signal: AbortSignal): Promise<ReadonlySet<string>> {
  const versions = await client.policies.versions({ olderMax: 0, signal });
  const retained = versions.filter(({ state, aliases }) => state !== "replaced" || aliases.length > 0);
  return new Set(retained.map(({ commit, path }) => `${commit} ${path}`));
}
