/** Methods behind `headpond bench`, log levels, support reports and the list of pods that wait. */

import { WorkloadRecord, WorkloadRecordChanges } from "../../base/models/workload-record.ts";
import { WorkloadReport } from "../../base/models/workload-report.ts";
import { Type } from "../../base/schema.ts";
import { KubernetesReport, KubernetesStatus } from "../../base/status/pods.ts";
import { LogLevelChange, LogLevelStatus, NodeReport, WantedLogLevel } from "../diagnostics-schemas.ts";
import { unary } from "../method.ts";
import { Empty, ticket } from "./fields.ts";

export const diagnosticsMethods = {
  /** Checks that the caller may measure workers, and returns the ticket for their `bench…` methods. */
  prepareBench: unary("prepareBench", Empty, Type.Object({ ...ticket })),

  /** The Kubernetes controller reports the pods that wait for a model volume. */
  reportKubernetes: unary("reportKubernetes", KubernetesReport, Empty),
  /** The controller's last report. */
  kubernetesStatus: unary("kubernetesStatus", Empty, KubernetesStatus),
  /** The controller reports the workloads that follow an alias. */
  reportWorkloads: unary("reportWorkloads", WorkloadReport, Empty),
  /** The controller's records of those workloads. */
  workloadRecords: unary("workloadRecords", Empty, Type.Object({ records: Type.Array(WorkloadRecord) })),
  changeWorkloadRecords: unary("changeWorkloadRecords", WorkloadRecordChanges, Empty),

  // Diagnostics of the responding master, which need not be the leader.
  logLevel: unary("logLevel", Empty, LogLevelStatus),
  setLogLevel: unary("setLogLevel", LogLevelChange, LogLevelStatus),
  nodeReport: unary("nodeReport", Empty, NodeReport),
  /** Returns the ticket with which workers set `level`, or without one, show their level and report. */
  prepareDiagnostics: unary(
    "prepareDiagnostics",
    Type.Object({ level: Type.Optional(WantedLogLevel) }),
    Type.Object({ ...ticket, level: Type.Optional(WantedLogLevel) }),
  ),
};
