/** Says whether a rollback has rejected the version that a start is about to get. A load can outlast a rollback. */

import { HeadpondError, ignoring, isOutage } from "../../base/errors.ts";
import { type ModelVersion, splitAlias } from "../../base/models/aliases.ts";
import { isRejectedIn, isSameVersion } from "../../base/models/version-identity.ts";
import type { Path } from "../../base/path.ts";
import type { ModelsApi } from "../api/models.ts";
import type { CallOptions } from "../master-calls.ts";
import type { CachedVersion } from "./directory.ts";

/** @internal */
export type RolloutClient = Pick<ModelsApi, "revision" | "rollouts">;

/**
 * A version that the alias serves is not rejected under that name: someone has chosen it.
 * @internal
 */
export async function isRejected(client: RolloutClient, alias: Path, version: ModelVersion, call: CallOptions) {
  const [rollout] = await client.rollouts.list({ ...call, path: alias });
  if (rollout === undefined) return false;
  const { serving, rejected } = rollout;
  const { series } = splitAlias(alias);
  // Of the served directory, only a change can be rejected.
  const applying = isSameVersion(serving, version, series) ? rejected.filter(({ isChange }) => isChange) : rejected;
  return serving?.commit !== (version.commit ?? "") && isRejectedIn(applying, version, series);
}

/**
 * Like `isRejected`, but cheaper while the alias has not moved.
 * @internal
 */
export async function isRolledBack(client: RolloutClient, alias: Path, version: ModelVersion, call: CallOptions) {
  const { series, name } = splitAlias(alias);
  // A grant on one version does not cover the model, or the version that the alias has moved to.
  const present = await client.revision(series, name, call).catch(ignoring("not-found", "under-store", "denied"));
  return !isSameVersion(present, version, series) && (await isRejected(client, alias, version, call));
}

/**
 * Throws `version-mismatch` if `alias` has rejected what was just loaded under it. Masters that do not say stop no start.
 * @internal
 */
export async function refuseRolledBack(
  client: RolloutClient,
  alias: Path | undefined,
  { path, version: commit }: Pick<CachedVersion, "path" | "version">,
  call: CallOptions,
): Promise<void> {
  if (alias === undefined) return;
  const isRefused = await isRolledBack(client, alias, { path, commit }, call).catch((error: unknown) => {
    if (!isOutage(error)) throw error;
    return false;
  });
  if (isRefused)
    throw new HeadpondError("version-mismatch", `${path} was rejected by a rollback during its load: start again`);
}
