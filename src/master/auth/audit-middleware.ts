/**
 * Rate-limits and audits requests while access control is on. Every change and refusal is recorded; reads are sampled.
 * It is the outermost middleware, so it sees every outcome. Cluster nodes are not rate-limited, and their reads are
 * audited by the gateway that serves the end user.
 */

import { anonymousCaller, type Caller } from "../../base/auth/access.ts";
import { type Audit, type AuditEntry, isRefusal } from "../../base/auth/audit.ts";
import type { CallerRates } from "../../base/auth/caller-rates.ts";
import { toHeadpondError } from "../../base/errors.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import type { AnyMethod } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { Access } from "./access.ts";

export type AuditMiddlewareDependencies = {
  readonly access: Access;
  readonly audit: Audit;
  readonly rates: CallerRates | undefined;
};

/** `quiet`: only refusals are recorded. */
type Kind = "change" | "read" | "quiet";
type Handler = (request: unknown, context: RequestContext) => unknown;

const kinds: { readonly [K in keyof MasterMethods]: Kind } = {
  openSession: "quiet",
  keepSession: "quiet",
  closeSession: "quiet",
  create: "change",
  // The `create` was already recorded.
  complete: "quiet",
  abandon: "quiet",
  beginWrite: "quiet",
  renewWrite: "quiet",
  commitWrite: "change",
  abortWrite: "quiet",
  mkdir: "change",
  symlink: "change",
  remove: "change",
  rename: "change",
  setAttributes: "change",
  pin: "change",
  ttl: "change",
  replicas: "change",
  mount: "change",
  unmount: "change",
  checkChain: "quiet",
  stat: "quiet",
  list: "quiet",
  mounts: "quiet",
  watch: "quiet",
  sync: "quiet",
  open: "read",
  describe: "quiet",
  holders: "quiet",
  location: "quiet",
  workers: "quiet",
  authorize: "quiet",
  confirm: "quiet",
  signpost: "quiet",
  revision: "read",
  planLoad: "quiet",
  estimate: "quiet",
  modelPaths: "quiet",
  modelSummaries: "quiet",
  activity: "quiet",
  mountHealth: "quiet",
  persist: "quiet",
  why: "quiet",
  load: "change",
  free: "change",
  jobs: "quiet",
  job: "quiet",
  watchJob: "quiet",
  cancelJob: "change",
  retryJob: "change",
  drain: "change",
  forgetWorker: "change",
  drains: "quiet",
  prepareBench: "change",
  models: "quiet",
  leases: "quiet",
  prepareLease: "change",
  revokeLease: "change",
  aliases: "quiet",
  setAlias: "change",
  removeAlias: "change",
  versions: "quiet",
  policies: "quiet",
  setPolicy: "change",
  removePolicy: "change",
  planPolicies: "quiet",
  masters: "quiet",
  members: "quiet",
  addMember: "change",
  promoteMember: "change",
  removeMember: "change",
  transferLeadership: "change",
  raiseFeatureLevel: "change",
  clusterStatus: "quiet",
  journalStatus: "quiet",
  journalCheckpoint: "change",
  journalBackup: "change",
  journalMove: "change",
  journalVerify: "quiet",
  audit: "change",
  secretKeys: "change",
  serverInfo: "quiet",
  logLevel: "quiet",
  setLogLevel: "change",
  nodeReport: "change",
  prepareDiagnostics: "change",
  hooks: "quiet",
  setHook: "change",
  testHook: "quiet",
  lookAtStores: "quiet",
  identify: "quiet",
  access: "quiet",
  changeAccess: "change",
  egress: "quiet",
  egressBudgets: "quiet",
  setEgressBudget: "change",
  removeEgressBudget: "change",
  prices: "quiet",
  changePrices: "change",
  attachWorker: "quiet",
  reportHoldings: "quiet",
  heartbeat: "quiet",
  reportLoad: "quiet",
  leaseOrigins: "quiet",
  copiers: "quiet",
  keepers: "quiet",
  reportEgress: "quiet",
  workerChanges: "quiet",
  readLeaseRecalls: "quiet",
  releaseReadLeases: "quiet",
  renewCertificate: "change",
};

export function recorded(
  handlers: Handlers<MasterMethods>,
  given: AuditMiddlewareDependencies,
): Handlers<MasterMethods> {
  const deps = { ...given, rates: given.rates?.isLimited === true ? given.rates : undefined };
  const methods = Object.entries(masterService.methods as Readonly<Record<string, AnyMethod>>);
  const entries = methods.map(([key, method]) => {
    const handler = (handlers as unknown as Record<string, Handler>)[key] as Handler;
    const kind = kinds[key as keyof MasterMethods];
    return [
      key,
      method.kind === "unary" ? recordUnary(key, kind, handler, deps) : recordStream(key, kind, handler, deps),
    ];
  });
  return Object.fromEntries(entries) as Handlers<MasterMethods>;
}

/** Stays synchronous if the handler is, because `stat` is a hot path. */
function recordUnary(key: string, kind: Kind, handler: Handler, deps: AuditMiddlewareDependencies): Handler {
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
function recordStream(key: string, kind: Kind, handler: Handler, deps: AuditMiddlewareDependencies): Handler {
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
  audit.record({
    caller: caller.name,
    from: context.remote,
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
