/**
 * Rate-limits and audits requests while access control is on. Every change and refusal is recorded; reads are sampled.
 * It is the outermost middleware, so it sees every outcome. Cluster nodes are not rate-limited, and their reads are
 * audited by the gateway that serves the end user.
 */

import { anonymousCaller, type Caller } from "../../base/auth/access.ts";
import { type Audit, type AuditEntry, isRefusal } from "../../base/auth/audit.ts";
import type { CallerRates } from "../../base/auth/caller-rates.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { Access } from "./access.ts";
import type { AnyHandler, AnyRule } from "./rules/rule.ts";
import { wrapHandlers } from "./rules/rules.ts";

export type AuditMiddlewareDependencies = {
  readonly access: Access;
  readonly audit: Audit;
  readonly rates: CallerRates | undefined;
};

type Kind = AnyRule["audit"];

export function recorded(
  handlers: Handlers<MasterMethods>,
  given: AuditMiddlewareDependencies,
): Handlers<MasterMethods> {
  const deps = { ...given, rates: given.rates?.isLimited === true ? given.rates : undefined };
  return wrapHandlers(handlers, ({ name, isStream, rule, handler }) =>
    (isStream ? recordStream : recordUnary)(name, rule.audit, handler, deps),
  );
}

/** Stays synchronous if the handler is, because `stat` is a hot path. */
function recordUnary(key: string, kind: Kind, handler: AnyHandler, deps: AuditMiddlewareDependencies): AnyHandler {
  const { access, rates } = deps;
  return (request, context) => {
    if (!access.policy.isOn) return handler(request, context);
    try {
      if (rates !== undefined) rates.take(callerOf(access, context));
      const reply = handler(request, context);
      if (!(reply instanceof Promise)) {
        if (kind !== "quiet") record(key, kind, request, context, "ok", deps);
        return reply;
      }
      return reply.then(
        (answer: unknown) => {
          if (kind !== "quiet") record(key, kind, request, context, "ok", deps);
          return answer;
        },
        (error: unknown) => {
          record(key, kind, request, context, toHeadpondError(error).code, deps);
          throw error;
        },
      );
    } catch (error) {
      record(key, kind, request, context, toHeadpondError(error).code, deps);
      throw error;
    }
  };
}

/** Records a stream when it ends or fails. */
function recordStream(key: string, kind: Kind, handler: AnyHandler, deps: AuditMiddlewareDependencies): AnyHandler {
  return async function* (request, context) {
    const { access, rates } = deps;
    let outcome: AuditEntry["outcome"] = "ok";
    try {
      if (access.policy.isOn) rates?.take(callerOf(access, context));
      yield* handler(request, context) as AsyncIterable<unknown>;
    } catch (error) {
      outcome = toHeadpondError(error).code;
      throw error;
    } finally {
      if (access.policy.isOn && (kind !== "quiet" || outcome !== "ok")) {
        record(key, kind, request, context, outcome, deps);
      }
    }
  };
}

function record(
  action: string,
  kind: Kind,
  request: unknown,
  context: RequestContext,
  outcome: AuditEntry["outcome"],
  { access, audit }: AuditMiddlewareDependencies,
): void {
  // After `not-leader` the client retries at the leader, which records the request.
  if ((kind === "quiet" && !isRefusal(outcome)) || outcome === "not-leader") return;
  const caller = callerOf(access, context);
  const isRead = kind === "read" && !isRefusal(outcome);
  if (caller.isPart && kind !== "change") return;
  const { relayedFor } = context.peer;
  audit.record({
    caller: caller.name,
    from: relayedFor === undefined ? context.remote : `${relayedFor} via ${context.remote}`,
    door: "master",
    action,
    target: targetOf(request as Fields),
    outcome,
    isRead,
  });
}

function callerOf(access: Access, context: RequestContext): Caller {
  try {
    return access.requesterOf(context).caller;
  } catch {
    // The credential is invalid.
    return anonymousCaller;
  }
}

type Fields = Readonly<Record<string, unknown>>;

/** The target of a request. Never includes secret fields. */
function targetOf({ path, from, to, target, id, worker, step, name, match, ...fields }: Fields): string {
  if (from !== undefined) return `${String(from)} -> ${String(to)}`;
  if (target !== undefined) return `${String(path)} -> ${String(target)}`;
  if (Array.isArray(match)) return `${String(name)} ${match.join(" ")}`;
  if (fields["dryRun"] === true) return "dry run";
  const named = path ?? id ?? worker ?? step ?? name ?? fields["level"];
  if (named !== undefined) return String(named);
  if (fields["team"] !== undefined) return `${String(fields["team"])} ${String(fields["limit"] ?? "removed")}`;
  const { isOn, addCredentials, removeCredentials, grant, revoke } = fields;
  const list = (word: string, items: unknown, text: (item: Fields) => string): string[] =>
    Array.isArray(items) ? items.map((item: unknown) => `${word} ${text(item as Fields)}`) : [];
  return [
    ...(isOn === undefined ? [] : [isOn === true ? "on" : "off"]),
    ...list("add", addCredentials, (credential) => `${String(credential["id"])} of ${String(credential["name"])}`),
    ...(Array.isArray(removeCredentials) ? removeCredentials.map((one: unknown) => `remove ${String(one)}`) : []),
    ...list("grant", grant, (each) => `${String(each["to"])} ${String(each["right"])} ${String(each["path"])}`),
    ...list("revoke", revoke, (each) => `${String(each["to"])} ${String(each["path"])}`),
  ].join(", ");
}
