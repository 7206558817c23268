/** Builds the RPC services and their middleware. */

import { noAudit } from "../../base/auth/audit.ts";
import { blockSizeBytesDefault } from "../../base/blocks.ts";
import type { InodeId, JobId, WorkerId } from "../../base/ids.ts";
import { hubSettingsDefault, wholeHubUri } from "../../base/models/hub-settings.ts";
import { hubRootDefault } from "../../base/models/model-roots.ts";
import { type Path, parsePath } from "../../base/path.ts";
import type { Metrics } from "../../io/metrics.ts";
import { keyOf } from "../../namespace/registry.ts";
import type { LoadRequest } from "../../rpc/master/jobs.ts";
import { normaliseUnderStoreUri, redactUnderStoreOptions } from "../../under-store/open.ts";
import { makeArchiver, withBacklogLimit } from "../archive/make-archiver.ts";
import { Access } from "../auth/access.ts";
import { AccessService } from "../auth/access-service.ts";
import { recorded } from "../auth/audit-middleware.ts";
import { guarded } from "../auth/auth-middleware.ts";
import { redacted } from "../auth/redaction-middleware.ts";
import { withRetryOwners } from "../auth/retry-owners.ts";
import { limitWorkerCertificates } from "../auth/worker-certificates.ts";
import { WorkerOwners } from "../auth/worker-owners.ts";
import type { EgressParts } from "../egress/make-egress.ts";
import type { Follow } from "../follow/make-follow.ts";
import { masterHandlers } from "../handlers.ts";
import type { Hooks } from "../hooks/make-hooks.ts";
import { HubAccess } from "../hub/access.ts";
import { HubApprovals } from "../hub/approvals.ts";
import { HubCallers } from "../hub/callers.ts";
import { addHubMetrics, HubMonitor } from "../hub/monitor.ts";
import { HubMountSettings } from "../hub/mount-settings.ts";
import { Organizations } from "../hub/organizations.ts";
import { HubPermission } from "../hub/permission.ts";
import { HubGuard } from "../hub/permission-middleware.ts";
import { PulledRepositories } from "../hub/pulled-repositories.ts";
import { HubRecords } from "../hub/records.ts";
import { VacantNames } from "../hub/vacant-names.ts";
import { Jobs } from "../jobs/jobs.ts";
import { type LayerParts } from "../layers/make-layers.ts";
import type { LeaderParts } from "../leader/make-leadership.ts";
import { Pauses } from "../leader/pauses.ts";
import { StagedWriteService } from "../leader/staged-writes.ts";
import { WorkerOrders } from "../leader/worker-orders.ts";
import type { ModelParts } from "../models/make-models.ts";
import type { MasterContext } from "../options.ts";
import { OriginRateLimits } from "../origin/rate-limits.ts";
import type { DeletedCopies } from "../pins/deleted-copies.ts";
import type { PinReconciler } from "../pins/reconciler.ts";
import type { VersionDrops } from "../pins/version-drops.ts";
import { AliasService } from "../policies/alias-service.ts";
import { AliasStore } from "../policies/alias-store.ts";
import { DeclaredSection } from "../policies/declared-section.ts";
import type { HomeMirror } from "../policies/home-mirror.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import { PolicyService } from "../policies/policy-service.ts";
import { RevisionTrees } from "../policies/revision-trees.ts";
import type { SelectionStore } from "../policies/selection-store.ts";
import { addQuotaMetrics, QuotaService } from "../quotas/quota-service.ts";
import type { Quotas } from "../quotas/quotas.ts";
import type { ReplicationParts } from "../replication/make-replication.ts";
import type { Sites } from "../sites/make-sites.ts";
import { siteOfRequester } from "../sites/site-tokens.ts";
import type { StateParts } from "../state/make-state.ts";
import type { LinkReview } from "../sync/link-review.ts";
import type { WorkerParts } from "../workers/make-workers.ts";
import type { EngineTable } from "../workloads/engine-table.ts";
import type { StartTable } from "../workloads/start-table.ts";
import type { WorkloadTable } from "../workloads/workload-table.ts";
import type { AbsentWorkers } from "./absent-workers.ts";
import { Activity } from "./activity.ts";
import { AdapterBases } from "./adapter-bases.ts";
import { aliased } from "./alias-middleware.ts";
import { requireMounted, withAwaitedMounts } from "./awaited-mounts-middleware.ts";
import { BackupService } from "./backup.ts";
import { BegunDeletions } from "./begun-deletions.ts";
import { CertificateRevocation } from "./certificate-revocation.ts";
import { DataService } from "./data.ts";
import { Declarations } from "./declarations.ts";
import { EgressService } from "./egress.ts";
import { addFindingMetrics } from "./finding-metrics.ts";
import type { ForgottenWorkers } from "./forgotten-workers.ts";
import { FreeService } from "./free.ts";
import { addHealthMetrics } from "./health-metrics.ts";
import { Housekeeping, housekeepingLimits } from "./housekeeping.ts";
import { markImmutable } from "./immutable-middleware.ts";
import { KubernetesReports } from "./kubernetes-reports.ts";
import { LeaseService } from "./leases.ts";
import { MemberService } from "./members.ts";
import { ModelSummaries } from "./model-summaries.ts";
import { mountHealth } from "./mount-health.ts";
import { MountService } from "./mounts.ts";
import { NamespaceChanges } from "./namespace-changes.ts";
import { NamespaceReads } from "./namespace-reads.ts";
import { warningIfOutdated } from "./outdated-middleware.ts";
import { pinnedReads } from "./pinned-reads.ts";
import { PriceService } from "./prices.ts";
import { addPruningMetrics, Pruning } from "./pruning.ts";
import { withReadLeases } from "./read-lease-middleware.ts";
import type { RecordedUses } from "./recorded-uses.ts";
import { remainingCopies } from "./remaining-copies.ts";
import { isRestoringLoad } from "./restoring-loads.ts";
import { addRolloutStateMetrics, RolloutService } from "./rollouts.ts";
import { SecretService } from "./secrets.ts";
import { SessionService } from "./sessions.ts";
import { namingSilentStores } from "./silent-stores-middleware.ts";
import { StatusService } from "./status.ts";
import { addReuseMetrics, StoreCopies } from "./store-copies.ts";
import { StuckWrites, withStuckWrites } from "./stuck-writes.ts";
import { markTruncated } from "./truncation-middleware.ts";
import { laterLevels, UpgradeService } from "./upgrade.ts";
import { VersionDependents } from "./version-dependents.ts";
import { VersionLinks } from "./version-links.ts";
import { VersionNeeds } from "./version-needs.ts";
import { addWaitMetrics, Waits } from "./waits.ts";
import { WorkerService } from "./workers.ts";

export type Components = {
  readonly state: StateParts;
  readonly leader: LeaderParts;
  readonly workers: WorkerParts;
  readonly layers: LayerParts;
  readonly models: ModelParts;
  readonly egress: EgressParts;
  readonly replication: ReplicationParts;
  readonly linkReview: LinkReview;
  readonly orders: WorkerOrders;
  readonly pins: PinReconciler;
  readonly drops: VersionDrops;
  readonly pauses: Pauses;
  readonly originLimits: OriginRateLimits;
  readonly jobs: Jobs;
  readonly aliases: AliasStore;
  readonly mirror: HomeMirror;
  readonly selections: SelectionStore;
  readonly uses: RecordedUses;
  readonly workloads: WorkloadTable;
  readonly engines: EngineTable;
  readonly starts: StartTable;
  readonly forgotten: ForgottenWorkers;
  readonly quotas: Quotas;
  readonly deleted: DeletedCopies;
  readonly absent: AbsentWorkers;
  readonly rollouts: Rollouts;
  readonly hooks: Hooks;
  readonly follow: Follow;
  readonly sites: Sites;
};

export function makeServices(context: MasterContext, parts: Components) {
  const { id, clusterId, namespace, nodeToken, issuers, recovery, storeNames, clock, logger, limits, lifecycle } =
    context;
  const { orders, pins, pauses, originLimits, jobs, aliases, selections, rollouts, hooks } = parts;
  const { terms, proposer, stores, events, clocks, secrets, secretKeys } = parts.state;
  const { leadership, sync, intents } = parts.leader;
  const { blockMap, registry, lists, known, lastHolders } = parts.workers;
  const { files, revisions, models, versionDirectories } = parts.models;
  const { prices, budgets, recorder } = parts.egress;
  const { manager: replication, writeTargets, kept } = parts.replication;
  const frees = new FreeService({
    drops: parts.drops,
    absent: parts.absent,
    clock,
    leadership,
    files,
    blockMap,
    registry,
    jobs,
    pins,
  });
  const data = new DataService({
    whole: parts.models.whole,
    sharing: parts.state.sharing,
    manifests: parts.models.manifests,
    id,
    clock,
    leadership,
    files,
    revisions,
    blockMap,
    registry,
    orders,
    lastHolders,
    known,
  });
  const writes = new StagedWriteService({
    terms,
    leadership,
    stores,
    pins,
    workersWithSpace: (sizeBytes) => writeTargets.withSpace(sizeBytes),
    clock,
    logger,
    limits: limits.writes,
  });
  const storeCopies = new StoreCopies({ leadership, stores, unchanged: parts.models.unchanged });
  addReuseMetrics(context.metrics, storeCopies, parts.models.contents);
  const archiver = makeArchiver({ ...context, terms, leadership, writes, stores, registry, blockMap, orders });
  const records = new HubRecords({ terms, namespace, proposer });
  const hubAccess = new HubAccess({
    records,
    leadership,
    stores,
    files,
    notices: parts.state.notices,
    closing: lifecycle.closing,
  });
  const hubMonitor = new HubMonitor({
    access: hubAccess,
    records,
    leadership,
    events,
    clock,
    logger,
    limits: limits.hubMonitor,
  });
  addHubMetrics(context.metrics, hubMonitor);
  const hubMountSettings = new HubMountSettings({
    settings: context.hub,
    leadership,
    replace: (path, options, signal) =>
      mounts.apply({ path, uri: wholeHubUri, readOnly: true, options, replaces: true }, signal),
    clock,
    logger,
  });
  const housekeeping = new Housekeeping({
    followHub: (signal) => {
      hubMountSettings.tick(signal);
      hubMonitor.tick(signal);
    },
    writes,
    namespace,
    followRoots: () => sync.followRoots(leadership.mounts()),
    pauses,
    proposer,
    intents,
    frees,
    clock,
    limits: limits.housekeeping,
  });
  const members = new MemberService({
    id,
    clusterId,
    leadership,
    clock,
    clocks,
    addresses: lifecycle.addresses,
    trouble: lifecycle.trouble,
    declaredDigest: () => context.declared?.digest,
    tls: context.network.tls,
    workerStorageProblem: () => (leadership.leads ? kept.problem : undefined),
  });
  const upgrade = new UpgradeService({ id, levels: laterLevels, leadership, registry, known, logger });
  const namespaceChanges = new NamespaceChanges({
    leadership,
    unpinSelected: (path) => selections.unpinWithin(path, files),
    onRemoved: () => housekeeping.removed(),
  });
  const organizations = new Organizations({
    ...parts.state,
    changes: events.changes,
    leadership,
    directories: parts.models.directories,
    mirror: parts.mirror,
    logger: context.logger,
    settings: { ...(context.hub ?? hubSettingsDefault), root: context.hubRoot ?? hubRootDefault },
  });
  const awaited = {
    organizations,
    namespace,
    membership: parts.sites.membership,
    declared: new DeclaredSection("mount", parts.state, context.declared),
    hubRoot: context.hubRoot ?? hubRootDefault,
  };
  const mounts: MountService = new MountService({
    hubAccess,
    changedSettings: parts.state.changedSettings,
    hubSettings: context.hub,
    organizations,
    aliases,
    earlier: parts.models.earlier,
    vacantNames: new VacantNames({
      leadership,
      organizations,
      requireMounted: (path) => requireMounted(path, awaited),
      hasAlias: (path) => aliases.get(path) !== undefined,
      settings: context.hub ?? hubSettingsDefault,
    }),
    leadership,
    stores,
    secrets,
    self: { id: clusterId, name: context.clusterName },
    names: storeNames ?? { normalise: normaliseUnderStoreUri, redact: redactUnderStoreOptions },
    onChanged: () => {
      sync.forgetAbsent();
      stores.retain(leadership.mounts());
      orders.pushMounts();
      housekeeping.removed();
    },
  });
  const timeoutMs = limits.housekeeping.sessionTimeoutMs ?? housekeepingLimits.sessionTimeoutMs;
  const access = new Access({
    namespace,
    secrets: secretKeys,
    nodeToken,
    isOpen: context.isOpen,
    issuers,
    recovery,
    clock,
    logger,
    memory: context.accessMemory,
    isRequired: context.configuredAccess?.initialToken !== undefined,
    hasCaughtUp: () => leadership.leads || leadership.journal.cluster?.freshnessMs() !== undefined,
    asLeader: () => {
      leadership.requireLeader();
      return `${id} at ${lifecycle.addresses().rpc}`;
    },
  });
  addAccessMetrics(context.metrics, access);
  context.network.tls?.revoked.onChange(() => access.ticketKeys.replace());
  const revocation = new CertificateRevocation({
    ...parts.state,
    id,
    network: context.network,
    isAttached: (worker) => registry.get(worker)?.sink !== undefined,
    otherMasters: () => members.statuses().filter((master) => master.id !== id),
    logger,
  });
  const owners = new WorkerOwners({ registry, access });
  const accessService = new AccessService({
    access,
    leadership,
    owners,
    links: parts.linkReview,
    secrets: secretKeys,
    configured: context.configuredAccess,
    declared: context.declared,
  });
  const policies = new PolicyService({
    siteRoutes: parts.sites.router,
    sites: parts.follow.tracker,
    aliases,
    rollouts,
    replication,
    jobs,
    files,
    leadership,
    access,
  });
  const rolloutService = new RolloutService({
    aliases,
    rollouts,
    finder: parts.models.finder,
    workloads: { all: () => [...parts.workloads.all(), ...parts.engines.rows()] },
    versionDirectories: parts.models.versionDirectories,
    sites: parts.follow.tracker,
    leadership,
    access,
    slices: parts.state.slices,
  });
  addRolloutStateMetrics(context.metrics, rolloutService);
  const { readLeases } = parts.state;
  const kubernetes = new KubernetesReports({
    clock,
    term: () => leadership.journal.status().term,
    leasesOn: (node) => registry.get(node as WorkerId)?.leases ?? [],
    dependents: () => parts.workloads.dependents(),
  });
  const activity = new Activity({
    kubernetes,
    registry,
    jobs,
    notices: parts.state.notices,
    leader: () => members.statuses().find(({ role, reachable }) => role === "leader" && reachable !== false)?.id,
    clock,
  });
  const waits = new Waits({
    terms: parts.state.terms,
    jobs,
    registry,
    budgets,
    originLimits,
    rollouts: rollouts.reports,
    unpolled: rollouts.unpolled,
    sites: parts.follow.tracker,
    home: () => parts.follow.follower.status,
    models,
    id,
    knowsLeader: () => leadership.knowsLeader,
    clock,
    logger,
  });
  addWaitMetrics(context.metrics, waits);
  addQuotaMetrics(context.metrics, { quotas: parts.quotas, leads: () => leadership.leads, clock });
  const backups = new BackupService({
    id,
    clusterId,
    leadership,
    disk: context.disk,
    clock,
    usesTls: context.network.tls !== undefined,
  });
  const health = () => mountHealth({ mounts: namespace.mounts(), registry, sync, originLimits, stores });
  addHealthMetrics(context, { terms, masters: () => members.statuses(), mounts: health, backups });
  const links = new VersionLinks({ leadership, files: parts.models.files, stores });
  const needs = new VersionNeeds({
    recorded: parts.uses,
    aliases,
    rollouts,
    versionDirectories,
    registry,
    known,
    jobs,
    sites: parts.follow.tracker,
  });
  const bases = new AdapterBases({
    reader: rollouts.reader,
    namespace,
    versionDirectories,
    hubRoot: context.hubRoot ?? hubRootDefault,
  });
  const pruning = new Pruning({
    ...parts.models,
    leadership,
    aliases,
    check: rollouts.check,
    links,
    needs,
    dependentsOf: (series, signal) =>
      new VersionDependents(series, signal, {
        ...parts.models,
        needs,
        links,
        bases,
        namespace,
        clock,
        slices: parts.state.slices,
      }),
    begun: new BegunDeletions(parts.state, namespace),
    hubRoot: context.hubRoot,
    onRemoved: () => housekeeping.removed(),
    logger,
  });
  addPruningMetrics(context.metrics, pruning);
  const egressService = new EgressService({
    leadership,
    budgets,
    prices,
    modelAt: async (path) => (await models.holding(path))?.path,
    onBudgets: () => orders.pushMounts(),
  });
  const declarations = new Declarations({
    id,
    members: () => leadership.journal.cluster?.members() ?? [],
    source: context.declared,
    state: parts.state,
    leadership,
    secrets,
    accessService,
    mounts,
    budgets,
    egress: egressService,
    clock,
    logger,
  });
  const job = (id: JobId): Path => {
    leadership.requireLeader();
    return jobs.status(id).path;
  };
  const hubApprovals = new HubApprovals({ terms, proposer, documents: () => namespace.documents });
  const hubGuard = new HubGuard({
    repositories: new PulledRepositories(leadership, parsePath((context.hub ?? hubSettingsDefault).path)),
    permission: new HubPermission({
      records,
      approvals: hubApprovals,
      leadership,
      ask: async (path, asked, signal) => (await mounts.authorize({ path, ...asked }, { signal })).notes,
      usesCallerToken: async ({ mountId, path }) => {
        const mount = leadership.mountById(mountId);
        return mount !== undefined && (await stores.of(mount)).usesCallerToken?.(keyOf(mount, path)) === true;
      },
      clock,
    }),
    callers: new HubCallers({ access, approvals: hubApprovals, isSite: (who) => siteOfRequester(who) !== undefined }),
    leadership,
    jobPath: job,
  });
  const handlers = masterHandlers({
    versionCopies: parts.rollouts.copies,
    hubGuard,
    pruning,
    waits,
    kubernetes,
    workloads: parts.workloads,
    engines: parts.engines,
    starts: parts.starts,
    mountHealth: health,
    archiver,
    activity,
    summaries: new ModelSummaries({ models, policies, jobs, blockMap, slices: parts.state.slices }),
    readLeases,
    hooks: hooks.service,
    access: accessService,
    leadership,
    changes: namespaceChanges,
    reads: new NamespaceReads({ leadership, versionDirectories, blockMap, blockSizeBytes: blockSizeBytesDefault }),
    writes,
    storeCopies,
    data,
    frees,
    mounts,
    sessions: new SessionService({ leadership, timeoutMs }),
    jobs,
    replication,
    removals: parts.leader.removals,
    absent: parts.absent,
    remaining: (path, signal) =>
      remainingCopies({ ...parts, namespace, blockMap, registry, sites: parts.follow.tracker }, path, signal),
    uses: parts.uses,
    forgotten: parts.forgotten,
    revocation,
    quotas: new QuotaService({
      quotas: parts.quotas,
      access,
      files,
      leadership,
      settled: () => orders.settled,
      onAliasCharged: (series) => parts.rollouts.controller.wake(series),
    }),
    models,
    leases: new LeaseService({ registry, access, clock, files, separator: parts.models.separator }),
    rollouts: rolloutService,
    slices: parts.state.slices,
    aliases: new AliasService({
      slices: parts.state.slices,
      finder: parts.models.finder,
      versionDirectories,
      aliases,
      leadership,
      revisions,
      access,
      settled: () => orders.settled,
      rollouts,
      mirror: parts.mirror,
      files,
    }),
    storeLinks: parts.state.storeLinks,
    linkReview: parts.linkReview,
    scopes: parts.models.scopes,
    follow: parts.follow.service,
    sites: parts.sites,
    policies,
    events,
    orders,
    workers: new WorkerService({
      drops: parts.drops,
      leadership,
      registry,
      jobs,
      budgets: originLimits,
      clocks,
      access,
      owners,
      prices,
      aliases,
      otherNamesTag: () => `${selections.tag} ${hubMonitor.tag}`,
      egress: recorder,
      machines: revocation.machines,
      revoked: context.network.tls?.revoked,
      writeTargets,
    }),
    backups,
    status: new StatusService({
      master: context,
      leadership,
      registry,
      members,
      clocks,
      upgrade,
      orders,
      refusedWorker: () => access.refusedWorker(),
      sharing: parts.models.sharingStatus,
      hubWarnings: () => [...hubMountSettings.warnings(), ...hubMonitor.warnings()],
      archives: () => archiver.statuses(),
    }),
    upgrade,
    members,
    lists,
    audit: context.audit,
    diagnostics: context.diagnostics,
    signCertificate: context.signCertificate,
    egress: egressService,
    prices: new PriceService({ leadership, registry, store: prices }),
    secrets: new SecretService({
      keys: secretKeys,
      secrets,
      hooks: hooks.store,
      home: parts.sites.store,
      leadership,
    }),
  });
  const isRestoring = (request: LoadRequest): boolean =>
    isRestoringLoad({ namespace, blockMap, separated: parts.models.separated }, request);
  const where = { inode: (id: InodeId) => leadership.namespace.get(id)?.path, job, owners, isRestoring };
  const { earlier, manifests } = parts.models;
  const trees = new RevisionTrees({ namespace, blockMap, revisions: parts.models.revisions });
  addFindingMetrics(context, handlers, () => leadership.leads);
  const masters = (): string[] => members.statuses().map((master) => `${master.id} at ${master.address}`);
  /** In the order in which a request passes them. */
  const middlewares: ((next: typeof handlers) => typeof handlers)[] = [
    (next) => recorded(next, { access, audit: context.audit ?? noAudit, rates: context.callerRates }),
    (next) => limitWorkerCertificates(next, { access, registry, hub: context.hub, masters }),
    markTruncated,
    (next) => redacted(next, access, where),
    (next) => markImmutable(next, leadership),
    (next) => withReadLeases(next, { leases: readLeases, leadership }),
    (next) => warningIfOutdated(next, leadership),
    (next) =>
      aliased(next, { aliases, leadership, versionDirectories, earlier, manifests, damageOf: parts.rollouts.damageOf }),
    (next) => guarded(next, { access, where, catchUp: () => leadership.barrier({}) }),
    (next) => namingSilentStores(next, leadership),
    (next) => hubGuard.wrap(next),
    (next) => declarations.guard(next),
    (next) => withAwaitedMounts(next, awaited),
    (next) => pinnedReads(next, { trees, earlier, manifests, leadership, data, models, policies }),
    (next) => withStuckWrites(next, new StuckWrites(context.clock)),
    (next) => withBacklogLimit(next, { archiver, leadership }),
    (next) => withRetryOwners(next, { access, leadership }),
  ];
  return {
    data,
    handlers: middlewares.reduceRight((next, wrap) => wrap(next), handlers),
    unguarded: handlers,
    activity,
    waits,
    housekeeping,
    organizations,
    hubApprovals,
    archiver,
    mounts,
    access,
    revocation,
    declarations,
  };
}

export function addAccessMetrics(metrics: Metrics, access: Pick<Access, "policy">): void {
  metrics.gauge("headpond_master_access_on", "1 while this master enforces access control", () =>
    Number(access.policy.isOn),
  );
}
