/** Waits until the policies of a model have rolled out one of its versions, or finds the reason why they will not. */

import { isModelWeights } from "../../base/models/model-files.ts";
import type { SiteRollout, VersionStatus } from "../../base/models/policies.ts";
import { baseName, type Path } from "../../base/path.ts";
import { shell } from "../../base/shell.ts";
import type { Clock } from "../../io/clock.ts";
import type { HeadpondClient } from "../client.ts";

export type Rollout =
  /** `aliases` is empty if no policy has one: the version is then READY on the policies' targets. */
  | {
      readonly state: "done";
      readonly aliases: readonly string[];
      readonly readyOn: readonly string[];
      readonly sites?: readonly SiteRollout[];
    }
  | { readonly state: "running"; readonly reason: string }
  /** `mayPass`: the masters keep trying, and may succeed without an operator. */
  | { readonly state: "blocked"; readonly cause: string; readonly reason: string; readonly mayPass: boolean };

type Version = {
  readonly model: Path;
  readonly path: Path;
  /** Its files, if the caller knows them. */
  readonly manifest?: readonly { readonly name: string }[];
};

export type RolloutOptions = {
  readonly clock: Clock;
  readonly signal: AbortSignal;
  /** Called after every check of a rollout that has not ended. */
  readonly onWaiting: (reason: string, versions: readonly VersionStatus[]) => Promise<void> | void;
};

const checkMs = 250;
/** How long an obstacle that may pass, such as a worker that restarts, must last to end the wait. */
const obstacleMs = 10_000;
/** Causes that only a new upload or an operator removes. */
const lastingCauses: ReadonlySet<string> = new Set(["incomplete", "name", "held"]);

export async function waitForRollout(
  client: Pick<HeadpondClient, "policies">,
  version: Version,
  { clock, signal, onWaiting }: RolloutOptions,
): Promise<Exclude<Rollout, { state: "running" }>> {
  let blockedMs: number | undefined;
  for (;;) {
    const rowsAt = (path: Path) => client.policies.versions({ path, olderMax: 0, signal });
    const recent = await rowsAt(version.model);
    const isRecent = recent.length === 0 || recent.some(({ path }) => path === version.path);
    const rollout = rolloutOf(version, isRecent ? recent : [...(await rowsAt(version.path)), ...recent]);
    if (rollout.state === "done") return rollout;
    if (rollout.state === "blocked") {
      blockedMs ??= clock.monotonicMs();
      if (!rollout.mayPass || clock.monotonicMs() - blockedMs >= obstacleMs) return rollout;
    } else blockedMs = undefined;
    await onWaiting(rollout.reason, recent);
    await clock.sleep(checkMs, signal);
  }
}

/** Of several policies, those with an alias count. A version has one row in `versions` for each policy. */
export function rolloutOf({ model, path, manifest }: Version, versions: readonly VersionStatus[]): Rollout {
  const governed = versions.filter(({ policy }) => policy !== undefined);
  const rows = governed.filter((row) => row.path === path);
  if (rows.length === 0) {
    // A model whose only version has no weights has no rows, with or without a policy.
    const lacksWeights = governed.length > 0 || manifest?.some(({ name }) => isModelWeights(name)) === false;
    if (lacksWeights) return blocked("incomplete", "policies do not see a version in it: it has no weights");
    const remedy = shell`headpond policy set NAME --match ${model} --to all --alias prod`;
    return blocked("no-policy", `no policy covers ${model}, so nothing loads it or moves an alias. Set one: ${remedy}`);
  }
  const withAlias = rows.filter(({ policyAlias }) => policyAlias !== undefined);
  const awaited = withAlias.length > 0 ? withAlias : rows;
  const open = awaited.flatMap((row) => obstacleOf(row, governed) ?? []);
  const aliases = [...new Set(awaited.flatMap(({ policyAlias }) => policyAlias ?? []))];
  const readyOn = [...new Set(awaited.flatMap((row) => row.readyOn))];
  const sites = awaited.flatMap((row) => row.sites ?? []);
  const done = { state: "done", aliases, readyOn, ...(sites.length > 0 && { sites }) } as const;
  return open.find(({ state }) => state === "blocked") ?? open[0] ?? done;
}

/** Undefined once the policy has rolled the version out, here and at every awaited site. */
function obstacleOf(row: VersionStatus, versions: readonly VersionStatus[]): Rollout | undefined {
  const { policyAlias, aliases, readyMs, isRejected, isFinishing, sites = [] } = row;
  if (isRejected === true)
    return blocked("held", `${row.reason ?? "it was rejected"} (headpond rollout status says why it was rejected)`);
  const hasAlias = (names: readonly string[]): boolean => policyAlias === undefined || names.includes(policyAlias);
  const hasMoved = policyAlias === undefined ? readyMs !== undefined : hasAlias(aliases);
  if (!hasMoved || isFinishing === true) return obstacleOfVersion(row, versions);
  // A site switches with its first copy, and is READY with its last.
  return obstacleAtSites(sites.filter((site) => site.isAwaited && (site.state !== "ready" || !hasAlias(site.aliases))));
}

function obstacleOfVersion(row: VersionStatus, versions: readonly VersionStatus[]): Rollout {
  const { state, policy, cause, reason } = row;
  if (cause !== undefined && cause !== "progress") {
    return { state: "blocked", cause, reason: reason ?? cause, mayPass: !lastingCauses.has(cause) };
  }
  if (state === "kept" || state === "replaced") {
    const newest = versions.findLast((each) => each.policy === policy && ["loading", "ready"].includes(each.state));
    return blocked("older", `policy ${policy} follows ${baseName(newest?.path ?? row.model)}, which is newer`);
  }
  // Only the last version of a model has a cause.
  if (state === "waiting" && cause === undefined && reason !== undefined) return blocked("incomplete", reason);
  return { state: "running", reason: reason ?? (state === "ready" ? "the alias is about to move" : `it is ${state}`) };
}

function obstacleAtSites(open: readonly SiteRollout[]): Rollout | undefined {
  const stuck = open.find(({ state }) => state === "blocked");
  const first = stuck ?? open[0];
  if (first === undefined) return undefined;
  const reason = `site ${first.site}: ${first.reason ?? (first.state === "ready" ? "the alias is about to move" : "it is loading")}`;
  return first === stuck ? { state: "blocked", cause: "site", reason, mayPass: true } : { state: "running", reason };
}

function blocked(cause: string, reason: string): Rollout {
  return { state: "blocked", cause, reason, mayPass: false };
}
