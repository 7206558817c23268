/** Rules of the methods that workers call. */

import type { WorkerId } from "../../../base/ids.ts";
import type { workerMethods } from "../../../rpc/master/workers.ts";
import type { MasterMethods } from "../../../rpc/master-service.ts";
import type { RequestOf } from "../../../rpc/method.ts";
import { node } from "./callers.ts";
import type { Rule, RulesOf } from "./rule.ts";

const attachingWorker = speaksFor<RequestOf<MasterMethods["attachWorker"]>>(({ address }) => address.id);
export const ownWorker = speaksFor<{ readonly workerId: WorkerId }>(({ workerId }) => workerId);

export const workerRules: RulesOf<typeof workerMethods> = {
  mayFollowLink: { ...node, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  signpost: { ...node, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  attachWorker: { ...attachingWorker, audit: "quiet", aliases: "ignore" },
  reportHoldings: { ...ownWorker, audit: "quiet", aliases: "ignore" },
  heartbeat: { ...ownWorker, audit: "quiet", aliases: "ignore" },
  reportDrop: { ...ownWorker, audit: "quiet", aliases: "ignore" },
  reportLoad: { ...ownWorker, audit: "quiet", aliases: "ignore" },
  leaseOrigins: { ...ownWorker, audit: "quiet", aliases: "ignore" },
  copiers: { ...ownWorker, audit: "quiet", aliases: "ignore" },
  keepers: { ...ownWorker, audit: "quiet", aliases: "ignore" },
  reportEgress: { ...ownWorker, audit: "quiet", aliases: "ignore" },
  workerChanges: { ...node, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
};

/** Requires the cluster node that owns the worker, whether it is known by its token or by its certificate. */
function speaksFor<Request>(
  workerOf: (request: Request) => WorkerId,
): Pick<Rule<Request, unknown>, "allows" | "names" | "workerCertificate"> {
  return {
    allows: ({ caller }, request, { owners }) => caller.isPart && owners.owns(caller.name, workerOf(request)),
    names: (request) => `speak for worker ${workerOf(request)}`,
    workerCertificate: { speaksFor: workerOf },
  };
}
