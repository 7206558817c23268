/**
 * The lease methods of the data port. Acquiring needs a master's ticket while access control is on. Renewing and
 * releasing need only the lease's secret key, so they work without a master.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { isExportOf } from "../../base/models/model-status.ts";
import { teamOfTicket } from "../../rpc/tickets.ts";
import { type AskLeader, LeaseQuotas } from "../files/lease-quotas.ts";
import { leaseStatus } from "../files/lease-store.ts";
import type { ModelFiles } from "../files/model-files.ts";
import type { AdmittedHandlers } from "./rpc-rules.ts";

type LeaseHandlers = Pick<
  AdmittedHandlers,
  "awaitExport" | "acquireLease" | "leaseVersion" | "renewLease" | "releaseLease" | "makeLeaseEvictable"
>;

type Dependencies = {
  readonly id: WorkerId;
  readonly files: ModelFiles | undefined;
  /** Resolves when the leader knows the current leases and directories, or cannot be waited for. */
  readonly report: () => Promise<void>;
  readonly askLeader: AskLeader;
  readonly readAhead: (id: FileVersionId) => void;
};

export function leaseHandlers({ id, files, report, askLeader, readAhead }: Dependencies): LeaseHandlers {
  const quotas = new LeaseQuotas(askLeader);
  /** An address can pass to another worker, which must not claim that a lease has ended. */
  const filesOf = (worker: WorkerId): ModelFiles => {
    if (worker !== id) throw new HeadpondError("unavailable", `worker ${id} now has the address of worker ${worker}`);
    if (files !== undefined) return files;
    throw new HeadpondError("unsupported", `worker ${id} does not export models: set worker.files: ready there`);
  };
  const acquire = async (
    ...[{ worker, ticket, ...request }, _context, { holder: owner }]: Parameters<
      LeaseHandlers["acquireLease" | "leaseVersion"]
    >
  ) => {
    // Only a node, or any client while access control is off, is admitted without a ticket and believed.
    const caller = owner === undefined ? {} : { owner, team: teamOfTicket(ticket ?? "") };
    const lease = await filesOf(worker).lease({ ...request, ...caller }, quotas);
    for (const [, version] of lease.tree.files) readAhead(version);
    await report();
    return leaseStatus(lease, id);
  };
  return {
    awaitExport: async ({ worker, path, tag: known, version, subset, commit }) => {
      const tag = await filesOf(worker).awaitExport(path, known, commit);
      const found = filesOf(worker)
        .shown()
        .find((each) => each.path === path && version !== undefined && isExportOf(each, version, subset));
      if (found !== undefined) return { tag, directory: found.directory };
      // The caller asks the leader next.
      if (tag !== known) await report();
      return { tag };
    },
    acquireLease: acquire,
    leaseVersion: acquire,
    renewLease: ({ worker, key }) => {
      filesOf(worker).leases.renew(key);
      return {};
    },
    releaseLease: async ({ worker, key }) => {
      await filesOf(worker).leases.release(key);
      await report();
      return {};
    },
    makeLeaseEvictable: async ({ worker, key }) => {
      await filesOf(worker).leases.makeEvictable(key);
      await report();
      return {};
    },
  };
}
