/** The path at which a client has opened a content, which decides where missing blocks come from (fetch/own-paths.ts). */

import type { HttpRequest } from "../../io/http/request.ts";
import { ticketHeader } from "../../rpc/access-updates.ts";
import { pathOfTicket } from "../../rpc/tickets.ts";
import { pathParameter } from "../../rpc/worker-service.ts";

/** For an admitted request. A client that needs a ticket cannot choose the path, or it could use another team's store. */
export function openedPath(ticket: string | undefined, named: string | undefined): string | undefined {
  return ticket === undefined ? named : pathOfTicket(ticket);
}

export function openedPathOf({ headers, query }: HttpRequest): string | undefined {
  return openedPath(headers[ticketHeader], query.get(pathParameter) ?? undefined);
}
