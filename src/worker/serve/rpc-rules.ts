/**
 * The permitted callers of each RPC method of the data port. A method without a rule does not compile, and a handler can be served
 * only through `guardedHandlers`.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { TicketSubject } from "../../rpc/tickets.ts";
import { type WorkerMethods, workerService } from "../../rpc/worker-service.ts";
import type { Admission } from "./admission.ts";

type Rule<Request> = {
  /**
   * With access control on: the subject of a client's ticket, or `node` for masters and workers only. A `lease-key` is a
   * secret in the request, and works without a master. So does an `earlier-start`, which the handler checks.
   */
  readonly needs: "node" | "lease-key" | "earlier-start" | ((request: Request) => TicketSubject);
  /** Applies also while access control is off. `mayNot` names the action in the refusal. */
  readonly workerCertificate: "allow" | { readonly mayNot: string };
  /** For callers without a client certificate while TLS is required (ticket-only-handlers.ts). */
  readonly withoutCertificate: "allow" | "deny";
  /** The call may run for long, so it is cancelled when its caller loses access. */
  readonly isRevocable?: true;
};

/** `holder` is the name in the ticket, if one was checked. */
export type Admitted = { readonly holder: string | undefined; readonly revoked: AbortSignal | undefined };

export type AdmittedHandlers = {
  readonly [K in keyof WorkerMethods]: (
    request: RequestOf<WorkerMethods[K]>,
    context: RequestContext,
    admitted: Admitted,
  ) => ReturnType<Handlers<WorkerMethods>[K]>;
};

type AnyRequest = { readonly ticket?: string };
type AnyHandler = (request: AnyRequest, context: RequestContext, admitted: Admitted) => unknown;

const lease = { workerCertificate: "allow", withoutCertificate: "allow" } as const;
const acquire: Rule<RequestOf<WorkerMethods["acquireLease" | "leaseVersion"]>> = {
  ...lease,
  needs: ({ path, kind }) => ({ lease: path, isPermanent: kind === "permanent" }),
};
const bench: Rule<unknown> = {
  needs: () => ({ bench: true }),
  workerCertificate: { mayNot: "measure" },
  withoutCertificate: "allow",
  isRevocable: true,
};
const diagnose = { workerCertificate: { mayNot: "diagnose" }, withoutCertificate: "allow" } as const;

export const rpcRules: { readonly [K in keyof WorkerMethods]: Rule<RequestOf<WorkerMethods[K]>> } = {
  read: { needs: ({ id }) => ({ read: id }), workerCertificate: "allow", withoutCertificate: "allow" },
  free: { needs: "node", workerCertificate: { mayNot: "free" }, withoutCertificate: "deny" },
  verify: { needs: "node", workerCertificate: { mayNot: "verify" }, withoutCertificate: "deny" },
  stageCopy: { needs: "node", workerCertificate: { mayNot: "archive" }, withoutCertificate: "deny" },
  acquireLease: acquire,
  leaseVersion: acquire,
  leaseWithoutMasters: { ...lease, needs: "earlier-start" },
  awaitExport: { ...lease, needs: ({ path }) => ({ lease: path, isPermanent: false }) },
  renewLease: { ...lease, needs: "lease-key" },
  releaseLease: { ...lease, needs: "lease-key" },
  makeLeaseEvictable: { ...lease, needs: "lease-key" },
  benchInspect: bench,
  benchDisks: bench,
  benchLink: bench,
  benchOrigin: bench,
  logLevel: { ...diagnose, needs: () => ({ diagnose: "read" }) },
  setLogLevel: { ...diagnose, needs: ({ level }) => ({ diagnose: level }) },
  nodeReport: { ...diagnose, needs: () => ({ diagnose: "read" }) },
};

export function guardedHandlers(admission: Admission, handlers: AdmittedHandlers): Handlers<WorkerMethods> {
  const entries = (Object.keys(workerService.methods) as (keyof WorkerMethods)[]).map((name) => {
    const call = guard(admission, rpcRules[name] as Rule<AnyRequest>, handlers[name] as AnyHandler);
    // A stream is admitted once, before its first item.
    const stream = async function* (request: AnyRequest, context: RequestContext) {
      yield* (await call(request, context)) as AsyncIterable<unknown>;
    };
    return [name, workerService.methods[name].kind === "unary" ? call : stream];
  });
  return Object.fromEntries(entries) as Handlers<WorkerMethods>;
}

function guard(admission: Admission, { needs, workerCertificate, isRevocable }: Rule<AnyRequest>, handler: AnyHandler) {
  return (request: AnyRequest, context: RequestContext): unknown => {
    const { certificate, peer } = context;
    if (certificate?.limitedTo === "worker" && workerCertificate !== "allow") {
      const message = `${certificate.name} has a worker certificate, which may not ${workerCertificate.mayNot} a cache`;
      throw new HeadpondError("denied", message);
    }
    if (needs === "lease-key" || needs === "earlier-start")
      return handler(request, context, { holder: undefined, revoked: undefined });
    const revoked = isRevocable && new AbortController();
    return admission.admit({
      shown: { certificate, outsider: context.outsider, token: peer.token, ticket: request.ticket },
      subject: needs === "node" ? undefined : needs(request),
      serve: async (_redact, holder) => handler(request, context, { holder, revoked: revoked?.signal }),
      ...(revoked && {
        cut: () => revoked.abort(new HeadpondError("denied", "the permission for this request was revoked")),
      }),
    });
  };
}
