/**
 * Applies the teams' quotas to the decisions of their policies. A policy protects a version wherever it is cached, so
 * the version counts on every worker that the policy selects, and on any other that has it. A version that does not fit
 * is not loaded. If it is READY, it stays protected where it is; otherwise it is not protected at all.
 */

import type { SizedFile } from "../../base/auth/quotas.ts";
import type { WorkerId } from "../../base/ids.ts";
import { areasOf } from "../../base/models/placement.ts";
import { teamOfPolicy } from "../../base/models/policies.ts";
import type { Path } from "../../base/path.ts";
import { Readiness, type ReadinessDependencies } from "../policies/readiness.ts";
import type { Decision } from "../rollout/decisions.ts";
import { nameOf } from "../rollout/demand-names.ts";
import { type Version, wantedFiles } from "../rollout/versions.ts";
import type { Claim } from "../state/team-space.ts";
import type { TeamUsage } from "./usage.ts";

export type PolicyClaim = Claim & {
  readonly policy: string;
  readonly series: Path;
  /** Set if the version fits on all of its targets. */
  readonly admittedName?: string;
};

type Retained = {
  readonly decision: Decision;
  readonly version: Version;
  /** Its copies that exist. */
  readonly cached: PolicyClaim;
  readonly holders: readonly WorkerId[];
};

export type PolicyQuotaInputs = ReadinessDependencies & {
  /** The team's usage apart from the policies of these models. */
  readonly usageOf: (team: string) => TeamUsage;
  /** The claims of a model's last evaluation. Their versions go first, so that a new policy cannot displace a running rollout. */
  readonly before: (team: string, series: Path) => readonly PolicyClaim[];
};

export function withinQuotas(
  decisions: readonly Decision[],
  inputs: PolicyQuotaInputs,
): { readonly decisions: Decision[]; readonly claims: PolicyClaim[] } {
  const all = decisions.flatMap((decision) => retainedBy(decision, inputs));
  const usages = new Map<string, TeamUsage>();
  const claims: PolicyClaim[] = [];
  const usageOf = (team: string): TeamUsage => usages.getOrInsertComputed(team, () => inputs.usageOf(team));
  const charge = (claim: PolicyClaim): void => {
    claims.push(claim);
    usageOf(claim.team).add(claim);
  };
  for (const { version, cached } of all) if (isInUse(version)) charge(cached);
  const rank = ({ version, cached }: Retained): number =>
    inputs.before(cached.team, cached.series).some(({ admittedName }) => admittedName === nameOf(version)) ? 0 : 1;
  const workers = all.length === 0 ? [] : new Readiness(inputs).workers();
  const refused = new Map<Decision, Map<Version, string>>();
  for (const { decision, version, cached, holders } of all.toSorted((a, b) => rank(a) - rank(b))) {
    const spread = decision.wanted.includes(version) ? decision.governing?.rule.spread : undefined;
    const targets = new Set(spread === undefined ? [] : areasOf(spread, workers).flatMap((area) => [...area.workers]));
    const files = wantedFiles(version);
    const filesOn = (worker: WorkerId): readonly SizedFile[] => (targets.has(worker) ? files : cached.filesOn(worker));
    const usage = usageOf(cached.team);
    const refusal = usage.refusalOnAny([...targets, ...holders], filesOn);
    if (refusal === undefined) charge({ ...cached, filesOn, admittedName: nameOf(version) });
    else refused.getOrInsertComputed(decision, () => new Map()).set(version, refusal);
  }
  return { claims, decisions: decisions.map((decision) => without(decision, refused.get(decision))) };
}

function retainedBy(decision: Decision, { blockMap }: ReadinessDependencies): Retained[] {
  const policy = decision.governing?.rule.policy;
  const team = policy && teamOfPolicy(policy);
  if (policy === undefined || team === undefined) return [];
  return Array.from(new Set([...decision.wanted, ...decision.held]), (version) => {
    const files = decision.held.includes(version) ? wantedFiles(version) : [];
    const holders = new Set(files.flatMap((file) => blockMap.holders(file.inodeId, file.contentVersion)));
    const filesOn = (worker: WorkerId): readonly SizedFile[] =>
      files.filter((file) => blockMap.isComplete(worker, file.inodeId, file.contentVersion));
    const cached = {
      team,
      kind: "policy",
      path: version.path,
      policy: policy.name,
      series: decision.series,
      filesOn,
    } as const;
    return { decision, version, cached, holders: [...holders] };
  });
}

function isInUse({ readyMs, isAliased }: Version): boolean {
  return readyMs !== undefined || isAliased;
}

function without(decision: Decision, overQuota: ReadonlyMap<Version, string> | undefined): Decision {
  if (overQuota === undefined) return decision;
  return {
    ...decision,
    overQuota,
    wanted: decision.wanted.filter((version) => !overQuota.has(version)),
    held: decision.held.filter((version) => !overQuota.has(version) || isInUse(version)),
  };
}
