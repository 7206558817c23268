/** Methods for the teams' quotas on protected cache space. */

import { QuotaStatus, TeamLease, TeamName } from "../../base/auth/quotas.ts";
import { Count, Type, WorkerIdSchema } from "../../base/schema.ts";
import { notOverHttp, unary } from "../method.ts";

const QuotaList = Type.Object({ quotas: Type.Array(QuotaStatus) });

export const quotaMethods = {
  quotas: unary(
    "The teams, their quotas, and the cache space that they protect.",
    Type.Object({ worker: Type.Optional(WorkerIdSchema) }),
    QuotaList,
  ),
  /** Without `limit`, removes the team's own quota. Idempotent. */
  setQuota: unary(
    "Sets or removes a team's quota.",
    Type.Object({
      team: TeamName,
      limit: Type.Optional(Type.String({ maxLength: 64 })),
      /** In a cluster with many quotas, the reply has only this team and the default. */
      isBrief: Type.Optional(Type.Boolean()),
    }),
    QuotaList,
  ),
  /** A worker asks whether a team may take a lease, beside its `others` there. Throws `no-space`. */
  admitLease: unary(
    notOverHttp,
    Type.Object({ workerId: WorkerIdSchema, lease: TeamLease, others: Type.Array(TeamLease) }),
    Type.Object({ limitBytes: Type.Optional(Count) }),
  ),
};
