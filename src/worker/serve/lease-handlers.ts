/**
 * The lease methods of the data port. Acquiring needs a master's ticket while access control is on. Renewing and
 * releasing need only the lease's secret key, so they work without a master. While none leads, an earlier start of the
 * same caller stands in for the ticket.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { isExportOf } from "../../base/models/model-status.ts";
import { isWithin, parsePath } from "../../base/path.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { permissionOfTicket } from "../../rpc/tickets.ts";
import type { AskedStart } from "../../rpc/worker-service.ts";
import { type AskLeader, LeaseQuotas } from "../files/lease-quotas.ts";
import type { StartRequest } from "../files/lease-requests.ts";
import { leaseStatus } from "../files/lease-store.ts";
import type { ModelFiles } from "../files/model-files.ts";
import type { MasterLinks } from "../masters/master-links.ts";
import type { Admission } from "./admission.ts";
import type { Admitted, AdmittedHandlers } from "./rpc-rules.ts";

type LeaseHandlers = Pick<
  AdmittedHandlers,
  | "awaitExport"
  | "acquireLease"
  | "leaseVersion"
  | "leaseWithoutMasters"
  | "renewLease"
  | "releaseLease"
  | "makeLeaseEvictable"
>;

type Caller = { readonly worker: WorkerId; readonly ticket?: string; readonly start?: AskedStart };

type Dependencies = {
  readonly id: WorkerId;
  readonly files: ModelFiles | undefined;
  readonly admission: Pick<Admission, "needsTicket" | "admitsAgain">;
  readonly links: Pick<MasterLinks, "lacksLeader" | "ledMs">;
  /** Resolves when the leader knows the current leases and directories, or cannot be waited for. */
  readonly report: () => Promise<void>;
  readonly askLeader: AskLeader;
  readonly readAhead: (id: FileVersionId) => void;
};

export function leaseHandlers({
  id,
  files,
  admission,
  links,
  report,
  askLeader,
  readAhead,
}: Dependencies): LeaseHandlers {
  const quotas = new LeaseQuotas(askLeader);
  /** An address can pass to another worker, which must not claim that a lease has ended. */
  const filesOf = (worker: WorkerId): ModelFiles => {
    if (worker !== id) throw new HeadpondError("unavailable", `worker ${id} now has the address of worker ${worker}`);
    if (files !== undefined) return files;
    throw new HeadpondError("unsupported", `worker ${id} does not export models: set worker.files: ready there`);
  };
  const grant = async (worker: WorkerId, request: StartRequest) => {
    const lease = await filesOf(worker).lease(request, quotas);
    for (const [, version] of lease.tree.files) readAhead(version);
    await report();
    return leaseStatus(lease, id);
  };
  const acquire = async (
    { worker, ticket, start: asked, ...request }: Omit<StartRequest, "start"> & Caller,
    { certificate }: RequestContext,
    { holder: owner }: Admitted,
  ) => {
    const { earlierStarts, leases } = filesOf(worker);
    // Only a node, or any client while access control is off, is admitted without a ticket and believed.
    const permission = owner === undefined ? undefined : permissionOfTicket(ticket ?? "", request.path);
    // The helper of `run` takes its leases over.
    const before = leases.withKey(request.key);
    const kept = before?.path === request.path ? before.start : undefined;
    const start = asked === undefined ? kept : earlierStarts.record({ ...asked, certificate: certificate?.name });
    const caller = permission && { owner, team: permission.team };
    return grant(worker, { ...request, ...caller, start: start && { ...start, permission } });
  };
  const leaseWithoutMasters: LeaseHandlers["leaseWithoutMasters"] = async ({ start, ...terms }, context) => {
    const { certificate, outsider, peer } = context;
    const needsTicket = await admission.needsTicket({ certificate, outsider, token: peer.token });
    const asked = { ...start, certificate: certificate?.name };
    const earlier = (files?.earlierStarts.of(asked) ?? []).filter(
      ({ permission }) => !needsTicket || (permission !== undefined && admission.admitsAgain(permission, links.ledMs)),
    );
    if (needsTicket && earlier.length === 0) throw lacksPermission(start.model);
    if (!links.lacksLeader) throw new HeadpondError("unavailable", `worker ${id} still expects its leader to answer`);
    const { earlierStarts } = filesOf(id);
    const found = await earlierStarts.find(asked, earlier);
    const permission = earlier
      .flatMap((each) => each.permission ?? [])
      .findLast(({ within }) => isWithin(found.path, parsePath(within)));
    if (needsTicket && permission === undefined) throw lacksPermission(start.model);
    const caller = { owner: permission?.name, team: permission?.team, start: earlierStarts.record(asked, permission) };
    return grant(id, { ...terms, ...found, ...caller, kind: "renewed" });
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
    leaseWithoutMasters,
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

function lacksPermission(model: string): HeadpondError {
  const cause = "you have not just run it here with these credentials, or that permission has expired or changed";
  return new HeadpondError("denied", `only a master can permit ${model}: ${cause}`);
}
