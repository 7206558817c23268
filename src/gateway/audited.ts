/**
 * Audit middleware for gateways. Records every change and rejection, and a sample of reads (io/audit-log.ts). With
 * access control off, it records only rejections.
 */

import { type Audit, type AuditEntry, isRefusal } from "../base/auth/audit.ts";
import { type ErrorCode, errorTable, toHeadpondError } from "../base/errors.ts";
import type { HttpRequest } from "../io/http/request.ts";
import type { HttpResponse } from "../io/http/response.ts";

type Handler = (request: HttpRequest, response: HttpResponse) => Promise<void>;

export function audited(gateway: string, handler: Handler, audit: Audit): Handler {
  return async (request, response) => {
    let outcome: AuditEntry["outcome"] = "ok";
    try {
      await handler(request, response);
      outcome = outcomeOf(response.status);
    } catch (error) {
      outcome = toHeadpondError(error).code;
      throw error;
    } finally {
      const { caller, remote: from, method: action, path: target } = request;
      if (caller !== undefined || isRefusal(outcome)) {
        const isRead = !isRefusal(outcome) && (action === "GET" || action === "HEAD");
        audit.record({ caller: caller ?? "anonymous", from, door: gateway, action, target, outcome, isRead });
      }
    }
  };
}

/** Derives the outcome from the status, because each gateway has its own error format. */
function outcomeOf(status: number): AuditEntry["outcome"] {
  if (status < 400) return "ok";
  // Several codes map to 403. Record `denied`, so that a search for rejections finds them all.
  if (status === 403) return "denied";
  const known = Object.entries(errorTable).find(([, { httpStatus }]) => httpStatus === status);
  return known === undefined ? (status < 500 ? "invalid" : "internal") : (known[0] as ErrorCode);
}
