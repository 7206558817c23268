/** Rules of the methods for logs, reports and benchmarks. */

import { teamOf } from "../../../base/auth/quotas.ts";
import { isBlocked } from "../../../base/status/pods.ts";
import type { diagnosticsMethods } from "../../../rpc/master/diagnostics.ts";
import { administrator, member } from "./callers.ts";
import type { RulesOf } from "./rule.ts";

export const diagnosticsRules: RulesOf<typeof diagnosticsMethods> = {
  prepareBench: {
    ...administrator,
    audit: "change",
    workerCertificate: "deny",
    aliases: "ignore",
    ticketed: (_reply, ticket) => ({ ticket: ticket({ bench: true }) }),
  },
  reportKubernetes: { ...administrator, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  reportWorkloads: { ...administrator, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  workloadRecords: { ...administrator, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  changeWorkloadRecords: { ...administrator, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  kubernetesStatus: {
    ...member,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    // The report names the pods and models of every team.
    view: ({ caller, grants }) => ({
      show: ({ pods, silentMs, hasReported, workloadFindings, dependentWorkloads }) => {
        const team = teamOf(caller, grants);
        const { own = [], others = [] } = Object.groupBy(pods, ({ pod }) =>
          pod.split("/")[0] === team ? "own" : "others",
        );
        return {
          pods: own,
          silentMs,
          hasReported,
          hiddenBlockedCount: others.filter(isBlocked).length,
          ...(workloadFindings && {
            workloadFindings: workloadFindings.filter(({ workload }) => workload.split("/")[1] === team),
          }),
          ...(dependentWorkloads && {
            dependentWorkloads: dependentWorkloads.filter((workload) => workload.split("/")[1] === team),
          }),
        };
      },
    }),
  },
  logLevel: { ...administrator, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  setLogLevel: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  nodeReport: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  prepareDiagnostics: {
    ...administrator,
    audit: "change",
    workerCertificate: "deny",
    aliases: "ignore",
    ticketed: (reply, ticket) => ({ ...reply, ticket: ticket({ diagnose: reply.level ?? "read" }) }),
  },
};
