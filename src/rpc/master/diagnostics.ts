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
  prepareBench: unary("The ticket with which workers can be measured.", Empty, Type.Object({ ...ticket })),

  reportKubernetes: unary(
    "For the Kubernetes controller: reports the pods that wait for a model volume.",
    KubernetesReport,
    Empty,
  ),
  kubernetesStatus: unary(
    "The pods that wait for a model volume, and when the controller last reported them.",
    Empty,
    KubernetesStatus,
  ),
  reportWorkloads: unary(
    "For the Kubernetes controller: reports the workloads that follow an alias, and their pods.",
    WorkloadReport,
    Empty,
  ),
  workloadRecords: unary(
    "For the Kubernetes controller: returns its records of the workloads that follow an alias.",
    Empty,
    Type.Object({ records: Type.Array(WorkloadRecord) }),
  ),
  changeWorkloadRecords: unary(
    "For the Kubernetes controller: sets and removes its records of workloads.",
    WorkloadRecordChanges,
    Empty,
  ),

  // Diagnostics of the responding master, which need not be the leader.
  logLevel: unary("This master's log level.", Empty, LogLevelStatus),
  setLogLevel: unary("Changes this master's log level.", LogLevelChange, LogLevelStatus),
  nodeReport: unary("This master's part of a support report.", Empty, NodeReport),
  /** Returns the ticket with which workers set `level`, or without one, show their level and report. */
  prepareDiagnostics: unary(
    "The ticket with which workers show their reports or change their log level.",
    Type.Object({ level: Type.Optional(WantedLogLevel) }),
    Type.Object({ ...ticket, level: Type.Optional(WantedLogLevel) }),
  ),
};
