/** Shows the rollout of a `CachedModel`'s alias in its status, and applies `spec.paused` and the annotations that gate it. */

import { defined } from "../../base/defined.ts";
import { ignoring } from "../../base/errors.ts";
import type { ModelVersion } from "../../base/models/aliases.ts";
import { type RolloutStatus, versionText } from "../../base/models/rollouts.ts";
import type { Rollouts } from "../../client/connect.ts";
import type { CachedModel, CachedModelStatus } from "./cached-model.ts";

/**
 * Names one wave of one version, so that an annotation that stays approves nothing else. After this cluster has
 * switched, the rollout can still be aborted until its workloads and sites have followed.
 */
function gateOf({ next, rollingOut, wave }: RolloutStatus): string | undefined {
  const version = wave === undefined ? rollingOut : (next ?? rollingOut);
  return version && `${digitsOf(version)}-${wave ?? 1}`;
}

function digitsOf({ commit }: ModelVersion): string | undefined {
  return commit?.slice(0, 12);
}

export function rolloutStatusOf(rollout: RolloutStatus): NonNullable<CachedModelStatus["rollout"]> {
  const { path, state, serving, next, wave, rows } = rollout;
  const text = (version: ModelVersion | undefined): string | undefined => version && versionText(path, version);
  const sites = rows.flatMap((row) =>
    row.site === undefined ? [] : { name: row.site, state: row.state, ...defined({ serving: text(row.serving) }) },
  );
  return {
    state,
    ...defined({ serving: text(serving), commit: serving?.commit, next: text(next), wave, gate: gateOf(rollout) }),
    ...defined({ verdict: rollout.judgement?.verdict }),
    ...(sites.length > 0 && { sites }),
  };
}

export async function steerRollout(
  { metadata, spec }: CachedModel,
  rollout: RolloutStatus,
  rollouts: Rollouts,
  signal: AbortSignal,
): Promise<void> {
  const { path, pausedBy, next, rollingOut, wave } = rollout;
  if (spec.paused === true && pausedBy === undefined) await rollouts.pause(path, { signal });
  if (spec.paused === false && pausedBy !== undefined) await rollouts.resume(path, { signal });
  const gate = gateOf(rollout);
  if (gate === undefined) return;
  const { "headpond.dev/abort": aborted, "headpond.dev/promote": promoted } = metadata.annotations ?? {};
  // A version is still bad if its wave's pause has ended before the verdict.
  const bad = [next, rollingOut].find(
    (version) => version && aborted !== undefined && aborted.split("-")[0] === digitsOf(version),
  );
  if (bad !== undefined) {
    await rollouts.abort(path, { ...defined({ version: bad.commit }), signal }).catch(ignoring("version-mismatch"));
  } else if (promoted === gate && next !== undefined && wave !== undefined) {
    const guard = { ...defined({ version: next.commit }), wave, signal };
    await rollouts.promote(path, guard).catch(ignoring("version-mismatch"));
  }
}
