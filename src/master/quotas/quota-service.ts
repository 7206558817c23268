/** The RPC handlers and metrics of quotas. */

import { everyTeam, type QuotaStatus } from "../../base/auth/quotas.ts";
import { parsePath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access } from "../auth/access.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Quotas } from "./quotas.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

/** Files of one pin by a team with a quota. */
const pinnedFilesMax = 200_000;
/** The gauges of one scrape share their figures. */
const measuredForMs = 1000;

type Dependencies = {
  readonly quotas: Quotas;
  readonly access: Pick<Access, "teamOf">;
  readonly files: Pick<TreeFiles, "collect">;
  /** Resolves when the workers have reported to this leader. */
  readonly settled: () => Promise<void>;
};

export class QuotaService {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  teamOf(context: RequestContext): string | undefined {
    return this.#deps.access.teamOf(context);
  }

  /** A team sees only itself. */
  async list({ worker }: Request<"quotas">, context: RequestContext): Promise<Reply<"quotas">> {
    const { quotas } = this.#deps;
    await quotas.refresh(context.signal);
    const own = this.teamOf(context);
    return { quotas: quotas.statuses(worker).filter(({ team }) => [own ?? team, everyTeam].includes(team)) };
  }

  async set({ team, limit }: Request<"setQuota">, context: RequestContext): Promise<Reply<"setQuota">> {
    await this.#deps.quotas.store.set(team, limit?.trim());
    return this.list({}, context);
  }

  async admitLease({ workerId, lease, others }: Request<"admitLease">, { signal }: RequestContext) {
    const limitBytes = await this.#deps.quotas.admitLease(workerId, lease, others, signal);
    return limitBytes === undefined ? {} : { limitBytes };
  }

  /** Runs `change`, which pins or unpins, and charges or discharges the teams. */
  async pin<T>(request: Request<"pin">, context: RequestContext, change: () => Promise<T>): Promise<T> {
    const { quotas, files, settled } = this.#deps;
    const team = this.teamOf(context);
    if (!request.pinned || team === undefined) {
      const result = await change();
      if (!request.pinned) await quotas.afterUnpin();
      return result;
    }
    const path = parsePath(request.path);
    if (!quotas.store.isLimited(team)) {
      // Such a pin needs no listing of the under store. It counts once the team has a quota.
      const result = await change();
      await quotas.recordPin(team, path);
      await quotas.pins.refresh({ isChanged: true });
      return result;
    }
    await settled();
    const pinned = await files.collect(path, pinnedFilesMax, context.signal);
    await quotas.prepare(team, context.signal);
    using _reserved = quotas.reservePin(team, path, pinned);
    await quotas.recordPin(team, path);
    return await change();
  }
}

export function addQuotaMetrics(
  metrics: Metrics,
  {
    quotas,
    leads,
    clock,
  }: { readonly quotas: Pick<Quotas, "statuses" | "refresh">; readonly leads: () => boolean; readonly clock: Clock },
): void {
  let last = { atMs: Number.NEGATIVE_INFINITY, statuses: [] as readonly QuotaStatus[] };
  const samples = (valueOf: (status: QuotaStatus) => number | undefined) => () => {
    if (!leads()) return [];
    const atMs = clock.monotonicMs();
    if (atMs - last.atMs >= measuredForMs) {
      last = { atMs, statuses: quotas.statuses() };
      // For the next scrape, which must not wait for a listing. Requests report its errors.
      quotas.refresh().catch(() => {});
    }
    return last.statuses.flatMap((status) => {
      const value = status.worker === undefined ? undefined : valueOf(status);
      return value === undefined ? [] : { labels: { team: status.team }, value };
    });
  };
  metrics.gaugeVector(
    "headpond_master_team_protected_bytes",
    "Cache space that a team protects on the worker where it is nearest to its quota (leader only)",
    ["team"],
    samples(({ protectedBytes }) => protectedBytes),
  );
  metrics.gaugeVector(
    "headpond_master_team_quota_used_ratio",
    "`headpond_master_team_protected_bytes` as a fraction of the team's quota; above 1 after the quota was lowered",
    ["team"],
    samples(({ protectedBytes, limitBytes }) =>
      limitBytes === undefined ? undefined : protectedBytes / Math.max(1, limitBytes),
    ),
  );
}
