/** Routes that resolve a model's name and lease its directory, for programs without the SDK (docs/guides/python.md). */

import type { Static } from "typebox";
import { defined } from "../../base/defined.ts";
import { holderLengthMax, LeaseKind, LeaseStatus, leaseDurationMaxMs } from "../../base/models/leases.ts";
import { FileSelection } from "../../base/models/selection-schema.ts";
import { oneOf, PathSchema, Type, WorkerIdSchema } from "../../base/schema.ts";
import { Empty, PathText } from "../../rpc/master/fields.ts";
import { type Route, required } from "./route.ts";

const Key = Type.String({
  minLength: 16,
  maxLength: 128,
  description: "The secret that renews and releases the lease.",
});
const LeaseKey = Type.Object({ worker: WorkerIdSchema, key: Key });

const AcquireRequest = Type.Object({
  model: PathText,
  holder: Type.String({ maxLength: holderLengthMax, description: "Describes the program to operators." }),
  worker: Type.Optional(WorkerIdSchema),
  selection: Type.Optional(FileSelection),
  kind: Type.Optional(LeaseKind),
  durationMs: Type.Optional(
    Type.Integer({ minimum: 1, maximum: leaseDurationMaxMs, description: "From each renewal. Default: 5 minutes." }),
  ),
  key: Type.Optional(Key),
});

const AcquireReply = Type.Object({
  ...LeaseKey.properties,
  path: PathSchema,
  commit: Type.String(),
  directory: Type.String({ description: "On the worker's machine." }),
  lease: Type.Optional(LeaseStatus),
});

const ResolveReply = Type.Object({
  path: PathSchema,
  source: oneOf("cluster", "hub"),
  repository: Type.Optional(PathSchema),
  name: Type.Optional(Type.String()),
  revision: Type.Optional(Type.String()),
  commit: Type.Optional(Type.String({ description: "Absent for a path, and while the store cannot be listed." })),
  version: Type.Optional(Type.String({ description: "The cluster's own commit of the files." })),
  selection: Type.Optional(FileSelection),
});

export const modelRoutes: readonly Route[] = [
  {
    method: "GET",
    path: "/api/v1/resolve",
    operationId: "resolveModel",
    summary: "The path and commit that a model's name means.",
    query: { model: "required: org/name[@revision][:quantization], the same after hf://, or a path" },
    reply: ResolveReply,
    serve: ({ request, models }) => models.resolve(required(request, "model")),
  },
  {
    method: "POST",
    path: "/api/v1/leases/acquire",
    operationId: "acquireModel",
    summary: "Loads a model onto one worker, waits for its directory, and leases it.",
    body: AcquireRequest,
    reply: AcquireReply,
    serve: async ({ body, models }) => {
      const {
        model,
        worker,
        selection,
        holder,
        kind,
        durationMs,
        key = crypto.randomUUID(),
      } = body as Static<typeof AcquireRequest>;
      const chosen = { ...(worker && { worker }), ...defined({ selection, kind }) };
      const terms = { holder, key, ...chosen, ...defined({ durationMs }) };
      return { ...(await models.acquire(model, terms)), key };
    },
  },
  {
    method: "POST",
    path: "/api/v1/leases/renew",
    operationId: "renewLease",
    summary: "Renews a lease for its duration. Fails with not-found if it has ended.",
    body: LeaseKey,
    reply: Empty,
    serve: async ({ body, models }) => {
      await models.renew(body as Static<typeof LeaseKey>);
      return {};
    },
  },
  {
    method: "POST",
    path: "/api/v1/leases/release",
    operationId: "releaseLease",
    summary: "Ends a lease. Succeeds if it has ended already.",
    body: LeaseKey,
    reply: Empty,
    serve: async ({ body, models }) => {
      await models.release(body as Static<typeof LeaseKey>);
      return {};
    },
  },
];
