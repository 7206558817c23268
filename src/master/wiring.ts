/**
 * Joins the folders of the master. Each `make-*.ts` builds one folder's components from one object, in which it finds
 * its dependencies by name. master.ts runs them.
 */

import { noAudit } from "../base/auth/audit.ts";
import { isRestoredCluster } from "../base/cluster-lineage.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { ModelVersion } from "../base/models/aliases.ts";
import { mainName } from "../base/models/aliases.ts";
import { hubRootDefault, seriesOf } from "../base/models/model-roots.ts";
import type { SiteRollout } from "../base/models/policies.ts";
import type { FileSelection } from "../base/models/selection-schema.ts";
import { type Path, rootPath } from "../base/path.ts";
import { HttpServer } from "../io/http/server.ts";
import type { MasterMethods } from "../rpc/master-service.ts";
import { masterService } from "../rpc/master-service.ts";
import type { Handlers } from "../rpc/server.ts";
import { RpcServer } from "../rpc/server.ts";
import type { Access } from "./auth/access.ts";
import { limitWithoutCertificate } from "./auth/certificate-middleware.ts";
import { makeEgress } from "./egress/make-egress.ts";
import { makeFollow } from "./follow/make-follow.ts";
import { followRemovals } from "./follow/removed-at-home.ts";
import { makeHooks } from "./hooks/make-hooks.ts";
import { Admin } from "./http/admin.ts";
import { Forwarding } from "./http/forwarding.ts";
import { makeJobs } from "./jobs/make-jobs.ts";
import { makeLayers } from "./layers/make-layers.ts";
import { makeLeadership } from "./leader/make-leadership.ts";
import { Pauses } from "./leader/pauses.ts";
import { WorkerOrders } from "./leader/worker-orders.ts";
import { addMasterMetrics } from "./metrics.ts";
import { makeModels } from "./models/make-models.ts";
import { type MasterContext } from "./options.ts";
import { OriginRateLimits } from "./origin/rate-limits.ts";
import { DeletedCopies, deletionLimits } from "./pins/deleted-copies.ts";
import { makePins } from "./pins/make-pins.ts";
import type { Protection } from "./pins/protection.ts";
import { AliasStore } from "./policies/alias-store.ts";
import { HomeMirror } from "./policies/home-mirror.ts";
import { makeRollouts } from "./policies/make-rollouts.ts";
import type { PreparedOffers } from "./policies/model-evaluator.ts";
import { SelectionStore } from "./policies/selection-store.ts";
import { Quotas } from "./quotas/quotas.ts";
import { makeReplication } from "./replication/make-replication.ts";
import { replicationLimits } from "./replication/replication-manager.ts";
import type { SiteReport } from "./rollout/facts.ts";
import { rejectedBy } from "./rollout/state.ts";
import { AbsentWorkers } from "./services/absent-workers.ts";
import { ForgottenWorkers } from "./services/forgotten-workers.ts";
import { makeServices } from "./services/make-services.ts";
import { RecordedUses } from "./services/recorded-uses.ts";
import { refuseWhileStarting } from "./services/while-starting.ts";
import { makeSites } from "./sites/make-sites.ts";
import { makeState } from "./state/make-state.ts";
import type { LeaderDuty } from "./state/term.ts";
import { LinkReview } from "./sync/link-review.ts";
import { forgetStaleLinkNotes } from "./sync/stale-link-notes.ts";
import { makeWorkers } from "./workers/make-workers.ts";
import { EngineTable } from "./workloads/engine-table.ts";
import { StartTable } from "./workloads/start-table.ts";
import { WorkloadTable } from "./workloads/workload-table.ts";

export type MasterParts = ReturnType<typeof makeMaster>;

export function makeMaster(context: MasterContext) {
  const { id, clusterId, version, namespace, network, hubRoot, clock, logger, metrics, limits, lifecycle } = context;
  const state = makeState(context);
  const base = { ...context, ...state };
  const deletions = { ...deletionLimits, ...limits.deletions };
  const leader = makeLeadership({
    ...base,
    servedNear: (path): Path[] => rollouts.servedNear(path),
    isCached: ({ inodeId, contentVersion }): boolean => workers.blockMap.holders(inodeId, contentVersion).length > 0,
    cachedAtSites: (): Path[] => follow.tracker.cachedPaths(),
    isHomeRestored: async (path): Promise<boolean> => mirror.covers(path) && follow.follower.isHomeRestored(),
  });
  const { leadership, sync } = leader;
  const leads = (): boolean => leadership.leads;
  const workers = makeWorkers({ ...base, leads });
  const { registry, known } = workers;
  const layers = makeLayers({ ...base, ...workers });
  const core = { ...base, ...leader, ...workers, ...layers, leads, nodeToken: context.nodeToken };
  const workloads = new WorkloadTable(base);
  const selections = new SelectionStore(state);
  const heldSinceMs = (series: Path): number | undefined => {
    const hold = rollouts.restore.current;
    return hold && !aliases.names.of(series).some(({ epoch }) => epoch === hold.epoch) ? hold.sinceMs : undefined;
  };
  const models = makeModels({
    ...core,
    settled: (): Promise<unknown> => orders.settled,
    rules: {
      isSeries: (directory): boolean | undefined => rollouts.isSeries(directory),
      servedAsMain: (series): Path | undefined => aliases.names.get({ series, name: mainName }).serving?.path,
      isRejected: (series, version): boolean =>
        aliases.isRejected(series, version) && aliases.substituteForMain(series)?.target.path !== version.path,
      // A site has `main` from home. A backup lacks the rollbacks since, so `main` waits like the aliases.
      checkedForMain: (series): readonly ModelVersion[] => {
        const untilMs = mirror.covers(series) ? 0 : (heldSinceMs(series) ?? Number.POSITIVE_INFINITY);
        return rollouts.versions.of(series).filter(({ publishedMs }) => publishedMs < untilMs);
      },
      isLostInRestore: (series) =>
        isRestoredCluster(clusterId) && !mirror.covers(series) && heldSinceMs(series) === undefined
          ? (wallMs): boolean => !rollouts.restore.isSince(wallMs)
          : undefined,
      publishedIn: (path): readonly ModelVersion[] =>
        rollouts.versions.of(seriesOf(path, hubRoot)).filter((each) => each.path === path),
      isTagAtHome: (path): boolean => mirror.model(seriesOf(path, hubRoot))?.hasTags === true,
      rejectedCommitOf: (path): string | undefined =>
        rejectedBy(aliases.names.of(seriesOf(path, hubRoot))).findLast((each) => each.path === path)?.commit,
      protection: (): Protection["shownFor"] | undefined => (leads() ? (file) => protection.shownFor(file) : undefined),
      wanted: (): Path[] => [
        ...aliases.all().map(({ target }) => target.path),
        ...(leads() ? [...jobs.active(), ...jobs.ended()] : []).map(({ path }) => path),
      ],
      selections: (isForMany): ((model: Path) => FileSelection[]) => {
        const loaded = isForMany ? selections.snapshot() : (model: Path) => selections.of(model);
        const { rules } = rollouts.policies;
        return (model) => [
          ...[rules.governing(model)?.rule, ...rules.owned(model)].flatMap((rule) => rule?.policy.selection ?? []),
          ...loaded(model),
        ];
      },
    },
  });
  const egress = makeEgress({
    ...core,
    modelOf: async (directory) => {
      const { path = directory, commit = "", unfinished } = (await models.models.holding(directory)) ?? {};
      // The commit of an unfinished upload changes with every file.
      return { model: path, version: unfinished === undefined ? commit : "" };
    },
  });
  const linkReview = new LinkReview(core);
  const orders = new WorkerOrders({ ...core, egress: egress.budgets, listDelayMs: limits.listDelayMs });
  const isSteady = (): boolean => replication.manager.isSteady;
  const { protection, pins, drops } = makePins({ ...core, ...models, orders, isSteady });
  const deleted = new DeletedCopies({ ...core, ...models, changes: state.events.changes, pins, limits: deletions });
  const pauses = new Pauses({ ...core, workers: known, workersWaitMs: limits.settleMaxMs });
  const originLimits = new OriginRateLimits({ terms: state.terms, leadership, registry, clock });
  const quotas: Quotas = new Quotas({
    ...core,
    ...models,
    protection,
    reconciler: pins,
    aliases: () => aliases,
    configured: context.quotas ?? {},
    loads: () => jobs.claims(),
    rollouts: () => rollouts,
  });
  const jobs = makeJobs({ ...core, ...models, egress, orders, protection, selections, quotas });
  const mirror = new HomeMirror({ ...core, homeAddress: (): string | undefined => sites.membership.address });
  const isRemoved = (path: Path): boolean =>
    namespace.find(path) === undefined || namespace.intentAbove(path)?.kind === "remove";
  const filesOf = (version: ModelVersion) => models.earlier.filesOf(version);
  const aliases: AliasStore = new AliasStore({ ...state, isRemoved, filesOf }, mirror);
  const ofEngines = { ...core, aliases, onChange: (model: Path): void => rollouts.controller.noteChange(model) };
  const engines = new EngineTable(ofEngines);
  const starts = new StartTable(ofEngines);
  const rollouts = makeRollouts({
    starts,
    ...core,
    ...models,
    aliases,
    selections,
    jobs,
    pins,
    drops,
    hubRoot,
    budgetWait: (path) => egress.budgets.waitsFor(path),
    isSubscribed: (): boolean => hooks.isSubscribed("ready"),
    publishingLimits: limits.publishing,
    intervalMs: limits.replication?.intervalMs ?? replicationLimits.intervalMs,
    orders,
    workloads: { of: (model) => [...workloads.of(model), ...engines.rows(model)] },
    mirror,
    withinQuotas: (decisions, within, signal) => quotas.restrict(decisions, within, signal),
    chargeQuotas: (series, decisions) => quotas.charge(series, decisions),
    offers: {
      paths: (): readonly Path[] => follow.desired.paths(),
      prepare: (directory, decisions, signal): Promise<PreparedOffers> =>
        follow.desired.prepare(directory, decisions, signal),
      markComplete: (paths): void => follow.desired.markComplete(paths),
    },
    sites: {
      sharing: (series): string[] => follow.tracker.sharing(series),
      rolloutsOf: (wanted, policy): SiteRollout[] => follow.tracker.rolloutsOf(wanted, policy),
      reportOf: (site, name): SiteReport => follow.tracker.reportOf(site, name),
    },
  });
  const replication = makeReplication({
    ...core,
    ...models,
    orders,
    jobs,
    protection,
    pins,
    demands: rollouts.controller,
    indexedCount: () => layers.layerIndexes.endedCount,
    spreadOf: (path) => rollouts.policies.rules.governing(path)?.rule.spread,
  });
  const forgotten = new ForgottenWorkers(state, registry);
  const absent = new AbsentWorkers({ ...core, forgotten, deleted, settled: () => orders.settled });
  registry.listen({
    beforeLost: (worker) => absent.noteLoss(worker),
    onLive: (worker) => {
      orders.pushListSoon();
      // First, so that an earlier `free` does not undo a load.
      pins.checkWorker(worker.id);
      models.separated.workerLive(worker);
      jobs.workerLive(worker);
      replication.manager.workerLive();
      rollouts.controller.noteChange(rootPath);
    },
    onLost: (worker) => {
      orders.pushListSoon();
      jobs.workerLost(worker);
      replication.manager.workerLost();
      rollouts.controller.noteChange(rootPath);
    },
    onRezoned: () => orders.pushListSoon(),
    isForgotten: (worker) => forgotten.has(worker),
  });
  workloads.onChange((model) => rollouts.controller.noteChange(model));
  sync.onMoved(() => pins.checkAll());
  const self = { software: version, role: "master" as const, name: id, clusterId };
  const hooks = makeHooks({
    ...core,
    self: context.nodeToken === undefined ? self : { ...self, token: context.nodeToken },
    outside: context.outside,
    audit: context.audit ?? noAudit,
    hubRoot: hubRoot ?? hubRootDefault,
    beforeReadySubscription: () => rollouts.skipReadyModels(),
    limits: limits.storeRefresh,
  });
  const sites = makeSites({
    ...core,
    settings: context.sites ?? {},
    prices: egress.prices,
    open: async (path): Promise<FileDescriptor> => (await services.data.open({ path })).file,
    workers: registry,
    keys: state.secretKeys,
    access: (): Access => services.access,
    isAccessOn: () => namespace.policy.isOn,
    mount: (request, signal): Promise<unknown> => services.mounts.apply(request, signal),
  });
  const follow = makeFollow({
    ...core,
    ...models,
    ...(context.siteLinks ?? sites.links),
    rollouts,
    aliases,
    mirror,
    refresh: hooks.refresh,
    wakeRollouts: () => rollouts.controller.wakeNow(),
    onModelChanged: (path) => rollouts.controller.wake(path),
    hubRoot: hubRoot ?? hubRootDefault,
    handlers: (): Handlers<MasterMethods> => services.unguarded,
    settled: () => orders.settled,
    closing: lifecycle.closing,
    limits: limits.follow,
  });
  const uses = new RecordedUses({ ...core, forgotten, sites: follow.tracker });
  const parts = {
    linkReview,
    deleted,
    absent,
    uses,
    layers,
    workloads,
    engines,
    starts,
    follow,
    sites,
    state,
    leader,
    workers,
    models,
    egress,
    replication,
    orders,
    pins,
    drops,
    pauses,
    originLimits,
    jobs,
    aliases,
    mirror,
    selections,
    forgotten,
    quotas,
    rollouts,
    hooks,
  };
  const services = makeServices(context, parts);
  const { handlers, activity, waits, housekeeping, archiver, access, declarations, revocation } = services;
  addMasterMetrics(context, parts);
  const rpc = new RpcServer({
    service: masterService,
    handlers: refuseWhileStarting(limitWithoutCertificate(handlers, access, network.tls), context),
    self,
    clock,
    logger,
    metrics,
    tracer: context.tracer,
  });
  const forwarding = new Forwarding({
    id,
    version,
    network,
    clock,
    logger,
    leaderAddress: () => (leadership.journal.status().role === "leader" ? undefined : leadership.journal.leaderAddress),
    isAccessOn: () => namespace.policy.isOn,
  });
  const admin = new Admin({
    id,
    handlers: forwarding.wrap(handlers),
    // Only the leader knows the errors of archives and under stores, how long pods have waited, and what is protected.
    consoleHandlers: forwarding.wrap(handlers, ["clusterStatus", "mountHealth", "activity", "modelSummaries"]),
    hooks: hooks.incoming,
    audit: context.audit,
    openModelLayer: context.openModelLayer,
    metrics,
    clock,
    version,
    notReady: lifecycle.notReady,
    rpcAddress: () => lifecycle.addresses().rpc,
    isAccessOn: () => access.policy.isOn,
    watchAccess: (check) => void access.watch(check),
    tls: network.tls,
    stateAgeMs: () => leadership.readInfo({ consistency: "local" })?.staleMs,
  });
  const http =
    context.http ??
    new HttpServer({
      handler: (request, response) => admin.serve(request, response),
      knowsCallers: () => namespace.policy.isOn,
      clock,
      logger,
      tls: network.tls,
      admits: "pages",
    });
  const duties: LeaderDuty[] = [
    originLimits,
    leader.intents,
    pins,
    deleted,
    absent,
    { lead: (term) => followRemovals(term, { ...core, deleted, everyMs: deletions.askEveryMs }) },
    quotas,
    models.separator,
    models.separated,
    jobs,
    sites.membership,
    follow.tracker,
    follow.follower,
    engines,
    starts,
    rollouts.controller,
    replication.manager,
    housekeeping,
    services.organizations,
    services.hubApprovals,
    revocation.masters,
    linkReview,
    { lead: (term) => forgetStaleLinkNotes(term, core) },
    uses,
    archiver,
    hooks.refresh,
    hooks.outgoing,
  ];
  return { ...parts, duties, activity, waits, access, revocation, declarations, handlers, rpc, http, forwarding };
}
