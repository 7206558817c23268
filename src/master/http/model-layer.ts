/**
 * Lets the JSON API and the console take model names. The SDK's model layer decides what they mean. The master does not
 * import the SDK, so the server supplies a client that calls this master's handlers, with the HTTP caller's permissions.
 */

import type { TObject, TSchema } from "typebox";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { LeaseKind, LeaseStatus } from "../../base/models/leases.ts";
import { type NameUse, refuseQuantization } from "../../base/models/name.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { PathText } from "../../rpc/master/fields.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { AnyMethod } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { Visit } from "../console/view.ts";

export type LeaseRequest = {
  readonly holder: string;
  readonly key: string;
  readonly worker?: WorkerId;
  readonly selection?: FileSelection;
  readonly kind?: LeaseKind;
  readonly durationMs?: number;
};

type LeaseKey = { readonly worker: WorkerId; readonly key: string };
type Selected = { readonly selection?: FileSelection | undefined };

/** The model layer, for one request. */
export type ModelLayer = AsyncDisposable & {
  /** Throws `not-found` for an unknown revision. */
  resolve(name: string): Promise<object>;
  readonly path: Visit["resolve"];
  /** The patterns of a policy, and its selection with the names' quantization. */
  patterns(
    names: readonly string[],
    given: FileSelection | undefined,
  ): Promise<Selected & { readonly match: string[] }>;
  /** The caller renews the lease. */
  acquire(
    name: string,
    request: LeaseRequest,
  ): Promise<{
    readonly worker: WorkerId;
    readonly path: string;
    readonly commit: string;
    readonly directory: string;
    readonly lease: LeaseStatus | undefined;
  }>;
  renew(lease: LeaseKey): Promise<void>;
  release(lease: LeaseKey): Promise<void>;
};

export type ModelCaller = {
  /** Calls a method of this master as the caller. Returns its reply or its stream. */
  readonly invoke: (method: AnyMethod, request: unknown, signal: AbortSignal | undefined) => unknown;
  readonly hubToken: string | undefined;
  readonly signal: AbortSignal;
};

/** Cheap: nothing is opened until the layer is used. */
export type OpenModelLayer = (caller: ModelCaller) => ModelLayer;

type Handler = (request: Readonly<Record<string, unknown>>, context: RequestContext) => unknown;

/** The fields that hold a model's path, in the order in which they are resolved. */
const namedFields: { readonly [Key in keyof MasterMethods]?: Readonly<Record<string, NameUse>> } = {
  planLoad: { path: "load", base: "cached" },
  load: { path: "load", base: "cached" },
  estimate: { path: "load", base: "cached" },
  revision: { path: "load" },
  prepareLease: { path: "load" },
  replicas: { path: "load" },
  pin: { path: "load" },
  free: { path: "cached" },
  models: { path: "versions" },
  leases: { path: "versions" },
  why: { path: "versions" },
  egress: { path: "versions" },
  aliases: { path: "versions" },
  versions: { path: "versions" },
  planPrune: { path: "versions" },
  pruneVersions: { path: "versions" },
  // The target may be the first mention of a Hub model, beside which the alias then lies.
  setAlias: { target: "load", path: "alias" },
  rollouts: { path: "alias" },
  changeRollout: { path: "alias" },
  removeAlias: { path: "alias" },
};
const withSelection: ReadonlySet<string> = new Set(["planLoad", "load", "estimate", "revision", "models"]);
const onAllFiles: ReadonlySet<string> = new Set(["free", "pin", "replicas"]);

/** The fields of a method's request that accept a model's name. */
export function fieldsWithNames(method: string): readonly string[] {
  if (method === "setPolicy" || method === "planPolicies") return ["match"];
  return Object.keys(namedFields[method as keyof MasterMethods] ?? {});
}

/** The schema of a method's request over HTTP. The RPC schemas allow only absolute patterns in a policy. */
export function requestWithNames({ name, request }: AnyMethod): TSchema {
  const withNames = (policy: TSchema): TSchema => {
    const { properties } = policy as TObject;
    const match = { ...properties["match"], items: PathText };
    return { ...policy, properties: { ...properties, match } };
  };
  if (name === "setPolicy") return withNames(request);
  if (name !== "planPolicies") return request;
  const { properties } = request as TObject;
  return { ...request, properties: { ...properties, policy: withNames(properties["policy"] as TSchema) } };
}

/** Requests with absolute paths pass unchanged. */
export function withModelNames(handlers: Handlers<MasterMethods>, models: ModelLayer): Handlers<MasterMethods> {
  const named: Record<string, Handler> = {};
  for (const [method, fields] of Object.entries(namedFields)) {
    named[method] = async (given, context) => {
      const request = { ...given };
      for (const [field, usual] of Object.entries(fields)) {
        const name = request[field];
        if (typeof name !== "string" || name.startsWith("/")) continue;
        const { path, selection } = await models.path(name, useOf(method, request, usual));
        if (onAllFiles.has(method)) refuseQuantization(selection, method);
        request[field] = path;
        if (selection !== undefined && field === "path" && withSelection.has(method))
          request["selection"] = { ...selection, ...(given["selection"] as FileSelection | undefined) };
      }
      return (handlers[method as keyof MasterMethods] as Handler)(request, context);
    };
  }
  const matching = async <Policy extends Selected & { readonly match: readonly string[] }>(policy: Policy) =>
    policy.match.every((pattern) => pattern.startsWith("/"))
      ? policy
      : { ...policy, ...(await models.patterns(policy.match, policy.selection)) };
  return {
    ...handlers,
    ...(named as Partial<Handlers<MasterMethods>>),
    setPolicy: async (request, context) => handlers.setPolicy(await matching(request), context),
    planPolicies: async ({ policy, ...request }, context) =>
      handlers.planPolicies(policy === undefined ? request : { ...request, policy: await matching(policy) }, context),
  };
}

/** For a master that was assembled without the SDK. */
export const noModelLayer: OpenModelLayer = () => {
  const refuse = (): never => {
    throw new HeadpondError("unsupported", "this master resolves no model names: give an absolute path");
  };
  return {
    resolve: refuse,
    path: refuse,
    patterns: refuse,
    acquire: refuse,
    renew: refuse,
    release: refuse,
    [Symbol.asyncDispose]: async () => {},
  };
};

function useOf(method: string, request: Readonly<Record<string, unknown>>, usual: NameUse): NameUse {
  // Unpinning must work while the Hub is down.
  if (method === "pin" && request["pinned"] === false) return "cached";
  return usual;
}
