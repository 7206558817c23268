/**
 * Redacts errors for callers that may not read everything. It wraps alias resolution, so that a refusal names the path
 * that the caller sent, and is the same whether or not an alias is there.
 */

import { redactError } from "../../base/auth/redaction.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { refusalOf } from "../../io/local-rule.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { Access, Requester } from "./access.ts";
import { Refusal } from "./auth-middleware.ts";
import type { AnyHandler, IdResolver } from "./rules/rule.ts";
import { wrapHandlers } from "./rules/rules.ts";

type Redact = (error: unknown, request: unknown, context: RequestContext) => unknown;

export function redacted(
  handlers: Handlers<MasterMethods>,
  access: Access,
  where: IdResolver,
): Handlers<MasterMethods> {
  return wrapHandlers(handlers, ({ isStream, rule, handler }) => {
    const redact: Redact = (error, request, context) => {
      if (!access.policy.isOn) return access.admitsFully(context) ? error : refusalOf(context);
      let requester: Requester;
      try {
        requester = access.requesterOf(context);
      } catch (invalidCredential) {
        return isHeadpondError(error, "invalid") ? invalidCredential : error;
      }
      if (requester.seesAll) return error;
      // Alias resolution rejects a change through an alias as `invalid`, before any rule is applied.
      const isRefused =
        error instanceof Refusal || (isHeadpondError(error, "invalid") && !rule.allows(requester, request, where));
      if (isRefused) return new Refusal(requester, rule.names(request), rule.remedy?.(request));
      return redactError(error, requester.visibility(stringsIn(request)));
    };
    const wrapped = isStream ? redactStream(handler, redact) : redactUnary(handler, redact);
    return (request, context) => (access.admitsFully(context) ? handler : wrapped)(request, context);
  });
}

/** Stays synchronous if the handler is, because `stat` is a hot path. */
function redactUnary(handler: AnyHandler, redact: Redact): AnyHandler {
  return (request, context) => {
    let reply: unknown;
    try {
      reply = handler(request, context);
    } catch (error) {
      throw redact(error, request, context);
    }
    if (!(reply instanceof Promise)) return reply;
    return reply.catch((error: unknown) => {
      throw redact(error, request, context);
    });
  };
}

function redactStream(handler: AnyHandler, redact: Redact): AnyHandler {
  return async function* (request, context) {
    try {
      yield* handler(request, context) as AsyncIterable<unknown>;
    } catch (error) {
      throw redact(error, request, context);
    }
  };
}

function stringsIn(value: unknown): string[] {
  if (typeof value === "string") return [value];
  return typeof value === "object" && value !== null ? Object.values(value).flatMap(stringsIn) : [];
}
