/** A door whose answers are recorded: changes and refusals each time, reads once in a while (io/audit-log.ts). Where access is off, refusals only. */

import { type Audit, type AuditEntry, isRefusal } from "../base/auth/audit.ts";
import { type ErrorCode, errorTable, toHeadpondError } from "../base/errors.ts";
import type { HttpRequest } from "../io/http/request.ts";
import type { HttpResponse } from "../io/http/response.ts";

type Handler = (request: HttpRequest, response: HttpResponse) => Promise<void>;

export function audited(door: string, handler: Handler, audit: Audit): Handler {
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
        audit.record({ caller: caller ?? "anonymous", from, door, action, target, outcome, isRead });
      }
    }
  };
}

/** Doors answer errors in their own ways; the status says enough. */
function outcomeOf(status: number): AuditEntry["outcome"] {
  if (status < 400) return "ok";
  // Several errors have this status; who looks for refusals shall find all.
  if (status === 403) return "denied";
  const known = Object.entries(errorTable).find(([, { httpStatus }]) => httpStatus === status);
  return known === undefined ? (status < 500 ? "invalid" : "internal") : (known[0] as ErrorCode);
}
