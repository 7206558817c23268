/**
 * The data port's methods for callers without a client certificate while TLS is required: users with a token.
 * Each needs a master's ticket or a lease's key, and a node's token counts for nothing.
 */

import { whyNotTaken } from "../../io/tls/reasons.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { WorkerMethods } from "../../rpc/worker-service.ts";
import type { Admission } from "./admission.ts";
import { rpcRules } from "./rpc-rules.ts";

type Handler = (request: unknown, context: RequestContext) => unknown;

export function ticketOnlyHandlers(
  handlers: Handlers<WorkerMethods>,
  admission: Pick<Admission, "checksTickets">,
): Handlers<WorkerMethods> {
  const limited =
    (handler: Handler): Handler =>
    async (request, context) => {
      if (context.peer.token !== undefined || !(await admission.checksTickets())) refuse();
      return handler(request, context);
    };
  const entries = Object.entries(handlers as Record<string, Handler>);
  return Object.fromEntries(
    entries.map(([name, handler]) => [
      name,
      rpcRules[name as keyof WorkerMethods].withoutCertificate === "allow" ? limited(handler) : refuse,
    ]),
  ) as Handlers<WorkerMethods>;
}

function refuse(): never {
  throw whyNotTaken("", false);
}
