/** Adds a read lease to the reply of an `open` that asks for one. Wraps alias resolution, so it sees both paths. */

import { type Path, parsePath } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import { type ReadLeases, readLeaseMs } from "../state/read-leases.ts";

export function withReadLeases(
  handlers: Handlers<MasterMethods>,
  { leases, leadership }: { readonly leases: ReadLeases; readonly leadership: Leadership },
): Handlers<MasterMethods> {
  /** A lease ends when the mount's `sync` option makes the next check of the under store due. */
  const freshForMs = (path: Path): number => {
    const mount = leadership.mountOf(path);
    return mount === undefined ? readLeaseMs : leadership.sync.freshForMs(path, mount);
  };
  return {
    ...handlers,
    open: (request, context) => {
      const { leaseHolder, consistency = "linearizable" } = request;
      const pending =
        leaseHolder === undefined || consistency !== "linearizable" ? undefined : leases.request(leaseHolder);
      if (pending === undefined) return handlers.open(request, context);
      return Promise.resolve(handlers.open(request, context)).then((reply) => {
        const { path } = reply.file;
        const leaseMs = leadership.leads ? Math.floor(Math.min(readLeaseMs, freshForMs(path))) : 0;
        const isGranted = leaseMs > 0 && leases.grant(pending, request.path, [parsePath(request.path), path]);
        return isGranted ? { ...reply, leaseMs } : reply;
      });
    },
  };
}
