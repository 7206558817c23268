/** Sends the requests of `headpond logs level` and `headpond report` to one node. Needs `admin` on the root. */

import type { LogLevelChange, LogLevelStatus, NodeReport } from "../rpc/diagnostics-schemas.ts";
import { masterService } from "../rpc/master-service.ts";
import { workerService } from "../rpc/worker-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";
import { type ProbedWorker, type ProbeParts, probeWith } from "./probes.ts";

export type DiagnosedNode = {
  /** Applies the change, if one was given, and returns the level. */
  logLevel(options: CallOptions): Promise<LogLevelStatus>;
  report(options: CallOptions): Promise<NodeReport>;
};

/** The master that responds. */
export function diagnoseMaster(masters: MasterCalls, change: LogLevelChange | undefined): DiagnosedNode {
  const { logLevel, setLogLevel, nodeReport } = masterService.methods;
  return {
    logLevel: (options) =>
      change === undefined
        ? masters.call(logLevel, {}, { ...options, readOnly: true })
        : masters.call(setLogLevel, change, { ...options, retryUnknown: true }),
    report: (options) => masters.call(nodeReport, {}, { ...options, readOnly: true }),
  };
}

/** Checks the permission at any master. The result is valid for ten minutes, either for `change` or for reading. */
export async function diagnoseWorkers(
  parts: ProbeParts,
  change: LogLevelChange | undefined,
  options: CallOptions,
): Promise<(worker: ProbedWorker) => DiagnosedNode> {
  const request = change === undefined ? {} : { level: change.level };
  const { prepareDiagnostics } = masterService.methods;
  const probe = probeWith(parts, await parts.masters.call(prepareDiagnostics, request, { ...options, readOnly: true }));
  const { logLevel, setLogLevel, nodeReport } = workerService.methods;
  return (worker) => ({
    logLevel: (call) =>
      change === undefined ? probe(worker, logLevel, {}, call) : probe(worker, setLogLevel, change, call),
    report: (call) => probe(worker, nodeReport, {}, call),
  });
}
