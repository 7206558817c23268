/** The RPC handlers and metrics of quotas. */

import type { QuotaStatus } from "../../base/auth/quotas.ts";
import type { WorkerId } from "../../base/ids.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { KeyedMutex } from "../../base/mutex.ts";
import { type Path, parsePath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { InodeRef } from "../../rpc/master/namespace-changes.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access } from "../auth/access.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Quotas } from "./quotas.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

/** Files of one pin by a team with a quota. */
const pinnedFilesMax = 200_000;
/** The gauges of one scrape share their figures. */
const measuredForMs = 1000;
/** Up to this many quotas, a brief reply still lists all teams. */
const briefListMax = 100;

type Dependencies = {
  readonly quotas: Quotas;
  readonly access: Pick<Access, "teamOf">;
  readonly leadership: Pick<Leadership, "namespace" | "beforeChange">;
  /** Has the model evaluated, which finds the files of its aliases. */
  readonly onAliasCharged: (model: Path) => void;
  readonly files: Pick<TreeFiles, "collect" | "known">;
  /** Resolves when the workers have reported to this leader. */
  readonly settled: () => Promise<void>;
};

export class QuotaService {
  readonly #deps: Dependencies;
  /** Two teams that unpin at once must not each leave the pin to the other. */
  readonly #pinning = new KeyedMutex<Path>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  teamOf(context: RequestContext): string | undefined {
    return this.#deps.access.teamOf(context);
  }

  /** A team sees only itself. */
  list({ worker }: Request<"quotas">, context: RequestContext): Promise<Reply<"quotas">> {
    return this.#statuses(this.teamOf(context), worker, context.signal);
  }

  async set({ team, limit, isBrief }: Request<"setQuota">, context: RequestContext): Promise<Reply<"setQuota">> {
    const { store } = this.#deps.quotas;
    await store.set(team, limit?.trim());
    const only = isBrief === true && store.count > briefListMax ? team : undefined;
    return this.#statuses(this.teamOf(context) ?? only, undefined, context.signal);
  }

  /** Of one team and the default, or of all. */
  async #statuses(
    team: string | undefined,
    worker: WorkerId | undefined,
    signal: AbortSignal,
  ): Promise<Reply<"quotas">> {
    const { quotas } = this.#deps;
    await quotas.refresh(team, signal);
    return { quotas: quotas.statuses({ worker, team }) };
  }

  async admitLease({ workerId, lease, others }: Request<"admitLease">, { signal }: RequestContext) {
    const limitBytes = await this.#deps.quotas.admitLease(workerId, lease, others, signal);
    return limitBytes === undefined ? {} : { limitBytes };
  }

  /** Runs `change`, which sets or removes an alias, and charges or discharges the caller's team. */
  async alias<T>(path: string, context: RequestContext | undefined, change: () => Promise<T>): Promise<T> {
    const { quotas } = this.#deps;
    const result = await change();
    await quotas.aliases.record(parsePath(path), context && this.teamOf(context));
    const alias = parsePath(path);
    const { target, next } = quotas.aliases.find(alias) ?? {};
    for (const model of [splitAlias(alias).series, target?.path, next?.path])
      if (model !== undefined) this.#deps.onAliasCharged(model);
    return result;
  }

  /** Runs `change`, which pins or unpins, and charges or discharges the teams. */
  pin(request: Request<"pin">, context: RequestContext, change: () => Promise<InodeRef>): Promise<Reply<"pin">> {
    const path = parsePath(request.path);
    const team = this.teamOf(context);
    return this.#pinning.run(path, () =>
      request.pinned ? this.#pin(team, path, context.signal, change) : this.#unpin(team, path, context.signal, change),
    );
  }

  async #unpin(
    team: string | undefined,
    path: Path,
    signal: AbortSignal,
    change: () => Promise<InodeRef>,
  ): Promise<Reply<"pin">> {
    const { quotas, leadership } = this.#deps;
    const isShared = team !== undefined && (await this.#releaseOwn(team, path, signal));
    const { inodeId, version, contentVersion } = isShared ? leadership.namespace.stat(path) : await change();
    await quotas.afterUnpin();
    return { inodeId, version, contentVersion, ...(isShared && { isPinnedByOthers: true }) };
  }

  /** Returns whether pins of others remain, which unpinning the path itself would end. */
  async #releaseOwn(team: string, path: Path, signal: AbortSignal): Promise<boolean> {
    const { quotas, files, leadership } = this.#deps;
    await leadership.beforeChange(path);
    const { hadPin } = await quotas.pins.releaseOwn(team, path);
    const pins = leadership.namespace.pinsOver(path);
    // The namespace refuses that, and names the directory.
    if (!hadPin && pins.length > 0 && !pins.includes(path)) return false;
    if (pins.length > 0) return true;
    const below = await files.known(path, Number.POSITIVE_INFINITY, signal);
    return below.some((file) => leadership.namespace.pinsOver(file.path).includes(file.path));
  }

  async #pin(team: string | undefined, path: Path, signal: AbortSignal, change: () => Promise<InodeRef>) {
    const { quotas, files, settled, leadership } = this.#deps;
    if (team === undefined || !quotas.store.isLimited(team)) {
      // Such a pin needs no listing of the under store. It counts once the team has a quota.
      await leadership.beforeChange(path);
      using _reserved = team === undefined ? undefined : quotas.reserve({ team, kind: "pin", path, filesOn: () => [] });
      await quotas.recordPin(team, path);
      const result = await change();
      await quotas.pins.refresh({ isChanged: true });
      return result;
    }
    await settled();
    const pinned = await files.collect(path, pinnedFilesMax, signal);
    await quotas.prepare(team, signal);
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
  }: {
    readonly quotas: Pick<Quotas, "statuses" | "refreshPins">;
    readonly leads: () => boolean;
    readonly clock: Clock;
  },
): void {
  let last = { atMs: Number.NEGATIVE_INFINITY, statuses: [] as readonly QuotaStatus[] };
  const samples = (valueOf: (status: QuotaStatus) => number | undefined) => () => {
    if (!leads()) return [];
    const atMs = clock.monotonicMs();
    if (atMs - last.atMs >= measuredForMs) {
      last = { atMs, statuses: quotas.statuses() };
      // For the next scrape, which must not wait for a listing. Requests report its errors.
      quotas.refreshPins().catch(() => {});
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
    "headpond_master_team_over_quota_bytes",
    "Cached files of a team's pins and aliases that are evictable on that worker, because they exceed its quota",
    ["team"],
    samples(({ evictableBytes = 0 }) => evictableBytes),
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
