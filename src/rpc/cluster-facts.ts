/** Collects what the checks of base/status/checks.ts need from the leader, with the caller's permissions. */

import type { ClusterStatus } from "../base/cluster.ts";
import { toHeadpondError } from "../base/errors.ts";
import type { ClusterFacts } from "../base/status/checks.ts";
import type { MasterMethods } from "./master-service.ts";
import type { ReplyOf, RequestOf } from "./method.ts";

type Asked =
  | "egressBudgets"
  | "policies"
  | "hooks"
  | "prices"
  | "why"
  | "kubernetesStatus"
  | "siteReports"
  | "sites"
  | "quotas"
  | "rollouts"
  | "mountHealth";
export type AskLeader = <Name extends Asked>(
  name: Name,
  request: RequestOf<MasterMethods[Name]>,
) => ReplyOf<MasterMethods[Name]> | Promise<ReplyOf<MasterMethods[Name]>>;

/** Never rejects. What the caller may not see is left out. */
export async function collectFacts(cluster: ClusterStatus, nowMs: number, ask: AskLeader): Promise<ClusterFacts> {
  // Each request would wait for a leader.
  if (cluster.leader === undefined) return { cluster, nowMs };
  let leaderError: string | undefined;
  const optional = async <Name extends Asked>(name: Name, request: RequestOf<MasterMethods[Name]>) => {
    try {
      return await ask(name, request);
    } catch (thrown) {
      const { code, message } = toHeadpondError(thrown);
      if (!["denied", "unauthenticated"].includes(code)) leaderError ??= message;
      return undefined;
    }
  };
  const [budgets, policies, hooks, prices, why, kubernetes, siteReports, sites, quotas, rollouts] = await Promise.all([
    optional("egressBudgets", {}),
    optional("policies", {}),
    optional("hooks", {}),
    optional("prices", {}),
    optional("why", { withReaders: true }),
    optional("kubernetesStatus", {}),
    optional("siteReports", {}),
    optional("sites", {}),
    optional("quotas", {}),
    optional("rollouts", { isUnsettled: true }),
  ]);
  // Any master answers this, but only the leader makes lookups. By now a client has been redirected there.
  const health = leaderError === undefined ? await optional("mountHealth", {}) : undefined;
  return {
    cluster,
    nowMs,
    leaderError,
    kubernetes,
    siteReports,
    sites,
    rollouts,
    budgets: budgets?.budgets,
    policies: policies?.policies,
    hooks: hooks?.hooks,
    unpriced: prices?.unpriced,
    waits: why?.waits,
    quotas: quotas?.quotas,
    mounts: health?.mounts,
  };
}
