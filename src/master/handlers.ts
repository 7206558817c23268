/** Routes each RPC method of the master to its service, and marks the methods that need the leader (leader/fence.ts). */

import { HeadpondError } from "../base/errors.ts";
import type { ModelStatus } from "../base/models/model-status.ts";
import { normalizeSelection } from "../base/models/selection.ts";
import { mainAttribute } from "../base/models/version-names.ts";
import { type Path, parentPath, parsePath, rootPath } from "../base/path.ts";
import type { RemainingCopy } from "../base/status/remaining-copies.ts";
import type { MountHealth } from "../base/status/store-requests.ts";
import type { AuditLog } from "../io/audit-log.ts";
import type { Diagnostics } from "../rpc/diagnostics-schemas.ts";
import type { MasterMethods } from "../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../rpc/server.ts";
import type { Archiver } from "./archive/archiver.ts";
import type { AccessService } from "./auth/access-service.ts";
import type { FollowService } from "./follow/follow-service.ts";
import type { HookService } from "./hooks/hook-service.ts";
import type { HubGuard } from "./hub/permission-middleware.ts";
import type { Jobs } from "./jobs/jobs.ts";
import { fenceOf } from "./leader/fence.ts";
import type { Leadership } from "./leader/leadership.ts";
import type { StagedWriteService } from "./leader/staged-writes.ts";
import type { WorkerOrders } from "./leader/worker-orders.ts";
import type { Models } from "./models/models.ts";
import type { MasterOptions } from "./options.ts";
import type { AliasService } from "./policies/alias-service.ts";
import type { PolicyService } from "./policies/policy-service.ts";
import type { VersionCopies } from "./policies/version-copies.ts";
import type { QuotaService } from "./quotas/quota-service.ts";
import type { ReplicationManager } from "./replication/replication-manager.ts";
import type { AbsentWorkers } from "./services/absent-workers.ts";
import type { Activity } from "./services/activity.ts";
import type { BackupService } from "./services/backup.ts";
import type { CertificateRevocation } from "./services/certificate-revocation.ts";
import { renewCertificate } from "./services/certificates.ts";
import type { DataService } from "./services/data.ts";
import type { EgressService } from "./services/egress.ts";
import type { ForgottenWorkers } from "./services/forgotten-workers.ts";
import type { FreeService } from "./services/free.ts";
import { moveStep } from "./services/journal-move.ts";
import type { KubernetesReports } from "./services/kubernetes-reports.ts";
import type { LeaseService } from "./services/leases.ts";
import type { MemberService } from "./services/members.ts";
import type { ModelSummaries } from "./services/model-summaries.ts";
import type { MountService } from "./services/mounts.ts";
import type { NamespaceChanges } from "./services/namespace-changes.ts";
import type { NamespaceReads } from "./services/namespace-reads.ts";
import { syncNamespace } from "./services/namespace-sync.ts";
import type { PriceService } from "./services/prices.ts";
import type { Pruning } from "./services/pruning.ts";
import type { RecordedUses } from "./services/recorded-uses.ts";
import type { RolloutService } from "./services/rollouts.ts";
import type { SecretService } from "./services/secrets.ts";
import type { SessionService } from "./services/sessions.ts";
import type { StatusService } from "./services/status.ts";
import type { StoreCopies } from "./services/store-copies.ts";
import { jobsListedDefault } from "./services/truncation-middleware.ts";
import type { UpgradeService } from "./services/upgrade.ts";
import type { Waits } from "./services/waits.ts";
import type { WorkerService } from "./services/workers.ts";
import type { ClusterScopes } from "./sharing/cluster-scopes.ts";
import type { Sites } from "./sites/make-sites.ts";
import type { EventLog } from "./state/events.ts";
import type { ReadLeases } from "./state/read-leases.ts";
import type { StoreLinks } from "./state/store-links.ts";
import type { TimeSlices } from "./state/time-slices.ts";
import type { LinkReview } from "./sync/link-review.ts";
import type { RemovalCheck } from "./sync/removal-check.ts";
import type { MasterLists } from "./workers/master-lists.ts";
import type { EngineTable } from "./workloads/engine-table.ts";
import type { StartTable } from "./workloads/start-table.ts";
import type { WorkloadTable } from "./workloads/workload-table.ts";

export type Services = {
  readonly access: AccessService;
  readonly leadership: Leadership;
  readonly changes: NamespaceChanges;
  readonly versionCopies: Pick<VersionCopies, "beforeMain">;
  readonly reads: NamespaceReads;
  readonly storeCopies: StoreCopies;
  readonly writes: StagedWriteService;
  readonly data: DataService;
  readonly frees: FreeService;
  readonly mounts: MountService;
  readonly hubGuard: Pick<HubGuard, "isListed">;
  readonly scopes: ClusterScopes;
  readonly sessions: SessionService;
  readonly hooks: HookService;
  readonly jobs: Jobs;
  readonly replication: ReplicationManager;
  readonly uses: RecordedUses;
  readonly forgotten: ForgottenWorkers;
  readonly revocation: CertificateRevocation;
  readonly models: Models;
  readonly leases: LeaseService;
  readonly quotas: QuotaService;
  readonly removals: Pick<RemovalCheck, "believe">;
  readonly absent: Pick<AbsentWorkers, "forget">;
  readonly remaining: (path: Path, signal: AbortSignal) => Promise<RemainingCopy[]>;
  readonly aliases: AliasService;
  readonly slices: Pick<TimeSlices, "forEach">;
  readonly rollouts: RolloutService;
  readonly pruning: Pruning;
  readonly policies: PolicyService;
  readonly follow: FollowService;
  readonly sites: Pick<Sites, "registry" | "membership" | "status" | "router" | "admitPass">;
  readonly summaries: ModelSummaries;
  readonly activity: Activity;
  readonly waits: Waits;
  readonly kubernetes: KubernetesReports;
  readonly workloads: WorkloadTable;
  readonly engines: EngineTable;
  readonly starts: StartTable;
  readonly mountHealth: () => MountHealth[];
  readonly archiver: Archiver;
  readonly events: EventLog;
  readonly storeLinks: StoreLinks;
  readonly linkReview: Pick<LinkReview, "beforeRename">;
  readonly readLeases: ReadLeases;
  readonly orders: WorkerOrders;
  readonly workers: WorkerService;
  readonly status: StatusService;
  readonly backups: BackupService;
  readonly members: MemberService;
  readonly upgrade: UpgradeService;
  readonly lists: MasterLists;
  readonly secrets: SecretService;
  readonly signCertificate: MasterOptions["signCertificate"];
  readonly egress: EgressService;
  readonly prices: PriceService;
  /** Undefined if auditing is off. */
  readonly audit: AuditLog | undefined;
  readonly diagnostics: Diagnostics | undefined;
};

const remainingListedMax = 1000;
const watchIntervalMsDefault = 500;

export function masterHandlers(services: Services): Handlers<MasterMethods> {
  const {
    leadership,
    changes,
    reads,
    data,
    frees,
    mounts,
    sessions,
    jobs,
    replication,
    models,
    events,
    orders,
    workers,
  } = services;
  const { status, backups, members, lists, access, secrets, hooks, quotas } = services;
  const { read, stream, change } = fenceOf(leadership);
  /** For responses that depend on the workers' reports, which a new leader may still be waiting for. */
  const settled =
    <Request, Answer>(handler: (request: Request, context: RequestContext) => Answer) =>
    async (request: Request, context: RequestContext): Promise<Awaited<Answer>> => {
      leadership.requireLeader();
      await orders.requireSettled();
      return await read(handler)(request, context);
    };
  const mayRead = (context: RequestContext, path: string): boolean =>
    access.may(context, "read", path) && services.hubGuard.isListed(context, path);
  const charged = <Request>(request: Request, context: RequestContext) => ({
    ...request,
    team: quotas.teamOf(context),
  });
  const whyOnLeader: Handlers<MasterMethods>["why"] = settled(async (request) => ({
    waits: await services.waits.why(request),
  }));
  const diagnostics = (): Diagnostics => {
    if (services.diagnostics === undefined) throw new HeadpondError("unsupported", "this master has no diagnostics");
    return services.diagnostics;
  };
  return {
    openSession: change((request) => sessions.openSession(request)),
    keepSession: change((request) => sessions.keepSession(request)),
    closeSession: change(
      (request) => sessions.closeSession(request),
      (_, { background }) => background === true,
    ),

    create: change((request, context) => changes.create(request, context)),
    complete: change((request) => changes.complete(request)),
    abandon: change((request, context) => changes.abandon(request, context)),
    beginWrite: change((request, context) => services.writes.begin(request, context)),
    renewWrite: read((request) => services.writes.renew(request)),
    copyWrite: read((request, context) => services.storeCopies.copy(request, context)),
    storedObject: read((request, context) => services.storeCopies.describe(request, context)),
    commitWrite: change((request, context) =>
      services.writes.commit(request, context, services.leases.teamOf(context) ?? request.team),
    ),
    abortWrite: change((request) => services.writes.abort(request)),
    mkdir: change((request, context) => changes.mkdir(request, context)),
    symlink: change((request, context) => changes.symlink(request, context)),
    remove: change((request, context) => changes.remove(request, context)),
    rename: change((request, context) =>
      changes.rename(request, context, (from, to, rename) =>
        services.linkReview.beforeRename(from, to, context.signal, rename),
      ),
    ),
    setAttributes: change(async (request, { signal }) => {
      await services.versionCopies.beforeMain(parsePath(request.path), request.set?.[mainAttribute], signal);
      return changes.setAttributes(request);
    }),
    pin: change((request, context) => quotas.pin(request, context, () => changes.pin(request))),
    ttl: change((request) => changes.ttl(request)),
    replicas: change((request) => changes.replicas(request)),
    mount: change((request, context) => mounts.mount(request, context)),
    unmount: change((request) => mounts.unmount(request)),
    checkChain: read((request, context) => mounts.checkChain(request, context)),

    // Under a mount, only the leader serves reads that need a lookup in the under store.
    stat: (request) => reads.stat(request),
    list: (request, context) => reads.list(request, context),
    mounts: (request) => reads.mounts(request),
    watch: (request, context) => events.watch(parsePath(request.path), request.fromIndex, context.signal),
    sync: stream((request, context) => syncNamespace(services, request, context)),

    open: (request) => data.open(request),
    readLeaseRecalls: stream((request, context) => services.readLeases.attach(request.replaces, context.signal)),
    releaseReadLeases: ({ holder, sequence }) => {
      services.readLeases.release(holder, sequence);
      return {};
    },
    describe: async (request, context) => services.sites.router.withRoute(await data.describe(request), context),
    manifestEntries: read((request) => data.manifestEntries(request)),
    checkManifest: read((request, context) => data.checkManifest(request, context)),
    holders: (request) => data.holders(request),
    location: (request) => data.location(request),
    workers: (request) => data.workers(request),
    // The leader caches the store's responses for all workers.
    authorize: read((request, context) => mounts.authorize(request, context)),
    unknownPaths: read(({ paths }, context) => {
      const isUnknown = (path: Path): boolean => leadership.namespace.find(path) === undefined;
      const topmost = (path: Path): Path => {
        const parent = parentPath(path);
        return parent !== undefined && isUnknown(parent) && mayRead(context, parent) ? topmost(parent) : path;
      };
      const readable = paths.map(parsePath).filter((path) => mayRead(context, path));
      return { paths: [...new Set(readable.filter(isUnknown).map(topmost))] };
    }),
    remainingCopies: settled(async ({ path, limit = remainingListedMax }, context) => {
      const all = await services.remaining(parsePath(path), context.signal);
      const copies = all.filter((copy) => mayRead(context, copy.path));
      return { copies: copies.slice(0, limit), count: copies.length };
    }),
    sharingScopes: read(({ paths }) => services.scopes.answer(paths)),
    confirm: read((request, context) => mounts.confirm(request, context)),
    signpost: read((request, context) => mounts.signpost(request, context)),
    mayFollowLink: read(async ({ mountId, ...link }) => ({
      isAllowed: await services.storeLinks.allows(mountId, link),
    })),
    // Scans under stores and journals the result.
    revision: read((request, context) => data.revision(request, context)),

    estimate: read((request, context) => jobs.estimate(charged(request, context), context.signal)),
    planLoad: read((request, context) => jobs.plan(charged(request, context), context.signal)),
    load: change((request, context) => jobs.load(charged(request, context), context.signal)),
    free: settled((request, context) => frees.free(request, context.signal)),
    jobs: read((request) => ({ jobs: jobs.list(request.limit ?? jobsListedDefault) })),
    job: read((request) => jobs.status(request.id)),
    watchJob: stream((request, context) =>
      jobs.watch(request.id, request.intervalMs ?? watchIntervalMsDefault, context.signal),
    ),
    cancelJob: read(({ id }, context) =>
      jobs.cancel(id, access.may(context, "admin", jobs.status(id).path) ? undefined : quotas.teamOf(context)),
    ),
    retryJob: change((request, context) =>
      jobs.retry(request.id, context.signal, {
        team: quotas.teamOf(context),
        mayRead: (path) => mayRead(context, path),
      }),
    ),
    drain: settled((request) =>
      request.cancel === true ? replication.undrain(request.worker) : replication.drain(request.worker),
    ),
    forgetWorker: change(async ({ worker, keepCertificate = false }) => {
      // A new leader must know which workers are running, or it could revoke a certificate that they need.
      if (services.revocation.isOn) await orders.requireSettled();
      const { wasKnown: wasRecorded, certificates } = await services.revocation.forget(worker, keepCertificate);
      const wasListed = await services.forgotten.add(worker);
      const wasAbsent = await services.absent.forget(worker);
      // Otherwise the next machine with this name would get no data.
      const wasDrained =
        !services.forgotten.isAttached(worker) && replication.statuses().some((each) => each.worker === worker);
      if (wasDrained) await replication.undrain(worker);
      const wasKnown =
        (await services.uses.forgetWorker(worker)) || wasListed || wasAbsent || wasRecorded || wasDrained;
      return { wasKnown, ...(certificates && { certificates }) };
    }),
    revokeCertificate: change(async (request) => {
      await orders.requireSettled();
      return services.revocation.revoke(request);
    }),
    revokedCertificates: read(() => services.revocation.list()),
    drains: settled(() => ({ drains: replication.statuses() })),
    models: settled(async ({ path = rootPath, after, selection, ...query }, context) => {
      const page = await models.list(parsePath(path), {
        ...query,
        after: after === undefined ? undefined : parsePath(after),
        selection: normalizeSelection(selection),
        mayRead: (model) => mayRead(context, model),
      });
      const labelled: ModelStatus[] = [];
      await services.slices.forEach(page.models, (model) => void labelled.push(...services.policies.labelled([model])));
      return { ...page, models: labelled };
    }),

    modelPaths: async (request) => {
      await leadership.barrier({ consistency: "local" });
      return services.summaries.paths(request);
    },
    modelSummaries: async (request) => {
      await leadership.barrier({ consistency: "local" });
      return { models: await services.summaries.of(request) };
    },
    activity: () => services.activity.read(),
    mountHealth: () => ({ mounts: services.mountHealth() }),
    persist: read(({ path, asOf }) => services.archiver.progress(parsePath(path), asOf)),
    why: (request, context) => {
      const waits = services.waits.withoutLeader(request);
      return waits === undefined ? whyOnLeader(request, context) : { waits };
    },

    leases: settled((request) => services.leases.list(request)),
    prepareLease: read((request, context) => services.leases.prepare(request, context)),
    reportEngine: read((report, context) =>
      services.engines.receive(report, services.leases.ownerOf(context), services.leases.teamOf(context)),
    ),
    reportStart: read((report, context) => {
      services.starts.receive(report, services.leases.ownerOf(context), services.leases.teamOf(context));
      return {};
    }),
    awaitAlias: read((request, context) => services.engines.awaitAlias(request, context.signal)),
    revokeLease: settled((request, context) => services.leases.revoke(request, context)),

    quotas: settled((request, context) => quotas.list(request, context)),
    setQuota: change((request, context) => quotas.set(request, context)),
    admitLease: read((request, context) => quotas.admitLease(request, context)),

    // The access rules add the ticket.
    prepareBench: read(() => ({})),

    aliases: read((request) => services.aliases.list(request)),
    setAlias: change((request, context) =>
      quotas.alias(request.path, context, () => services.aliases.set(request, context)),
    ),
    rollouts: settled((request, context) => services.rollouts.list(request, context)),
    changeRollout: change((request, context) => services.rollouts.change(request, context)),
    removeAlias: change((request, { signal }) =>
      quotas.alias(request.path, undefined, () => services.aliases.remove(request, signal)),
    ),
    versions: settled((request, context) => services.policies.versions(request, context)),
    planPrune: settled((request, context) => services.pruning.plan(request, context)),
    pruneVersions: settled((request, context) => services.pruning.delete(request, context)),
    policies: settled((request, context) => services.policies.list(request, context)),
    setPolicy: change((request, context) => services.policies.set(request, context)),
    removePolicy: change((request, context) => services.policies.remove(request, context)),
    sites: read(() => services.sites.status()),
    inviteSite: change((request) => services.sites.registry.invite(request)),
    revokeSite: change((request) => services.sites.registry.revoke(request)),
    configureSite: change((request) => services.sites.registry.configure(request)),
    announceSite: read((request, context) => services.sites.router.announce(request, context)),
    checkRelayPass: read(({ pass }, context) => services.sites.router.check(pass, context)),
    admitRelayPass: read(({ pass }, { signal }) => services.sites.admitPass(pass, signal)),
    admitSite: read((request) => services.sites.registry.admit(request)),
    joinHome: change(({ invitation }) => services.sites.membership.join(invitation)),
    leaveHome: change(async () => ({
      wasSite: [await services.sites.membership.leave(), await services.follow.leave()].includes(true),
    })),
    followHome: settled((request, context) => services.follow.follow(request, context)),
    reportSite: read((request, context) => services.follow.report(request, context)),
    siteReports: read((request) => services.follow.reports(request)),
    planPolicies: settled((request, context) => services.policies.plan(request, context)),

    masters: (_request, context) => lists.watch(context.signal),
    members: () => members.members(),
    addMember: change(
      (request, context) => members.addMember(request, context.signal),
      ({ changed }) => changed,
    ),
    promoteMember: change(
      (request, context) => members.promoteMember(request, context.signal),
      ({ changed }) => changed,
    ),
    removeMember: change(
      (request, context) => members.removeMember(request, context.signal),
      ({ changed }) => changed,
    ),
    transferLeadership: change(
      (request, context) => members.transferLeadership(request, context.signal),
      () => !leadership.leads,
    ),
    raiseFeatureLevel: settled((request, context) => services.upgrade.raise(request, context)),

    clusterStatus: () => status.clusterStatus(),
    journalStatus: () => status.journalStatus(),
    journalCheckpoint: () => status.journalCheckpoint(),
    journalBackup: (request, { signal }) => backups.backup(request, signal),
    journalMove: (request) => moveStep(leadership.journal.moves, request),
    journalVerify: () => status.journalVerify(),
    audit: async ({ limit, ...query }) => ({ entries: (await services.audit?.search(query, limit)) ?? [] }),
    secretKeys: (request, { signal }) => secrets.step(request, signal),
    renewCertificate: (request, context) => renewCertificate(services.signCertificate, request, context),
    serverInfo: async () => ({
      ...(await status.serverInfo()),
      ...(backups.lastWallMs !== undefined && { lastBackupMs: Math.round(backups.lastWallMs) }),
    }),

    reportKubernetes: read((report) => {
      services.kubernetes.receive(report);
      return {};
    }),
    workloadRecords: read(() => ({ records: services.workloads.records.all() })),
    changeWorkloadRecords: change((changes) => services.workloads.records.change(changes).then(() => ({}))),
    reportWorkloads: change((report) => services.workloads.receive(report).then(() => ({}))),
    kubernetesStatus: read(() => services.kubernetes.status()),

    logLevel: () => diagnostics().logLevel(),
    setLogLevel: (request) => diagnostics().setLogLevel(request),
    nodeReport: () => diagnostics().report(),
    // The access rules add the ticket.
    prepareDiagnostics: ({ level }) => (level === undefined ? {} : { level }),

    hooks: read(() => hooks.list()),
    setHook: change((request) => hooks.set(request)),
    testHook: read((request) => hooks.test(request)),
    lookAtStores: read((request) => hooks.lookAtStores(request)),

    identify: (request, context) => access.identify(request, context),
    access: (_request, context) => access.state(context),
    changeAccess: change((request, context) => access.change(request, context)),

    egress: read((request) => services.egress.statement(request)),
    egressBudgets: read(() => services.egress.budgets()),
    setEgressBudget: change((request) => services.egress.setBudget(request)),
    removeEgressBudget: change((request) => services.egress.removeBudget(request)),
    prices: read(() => services.prices.prices()),
    changePrices: change((request) => services.prices.change(request)),

    attachWorker: (request, context) => orders.attach(request, context),
    reportHoldings: (request) => workers.reportHoldings(request),
    heartbeat: (request, context) => workers.heartbeat(request, context),
    reportDrop: (request) => workers.reportDrop(request),
    reportLoad: (request) => workers.reportLoad(request),
    leaseOrigins: read((request) => workers.leaseOrigins(request)),
    copiers: read((request) => workers.copiers(request)),
    keepers: read((request) => workers.keepers(request)),
    reportEgress: change((request) => workers.reportEgress(request)),
    workerChanges: read((request) => orders.workerChanges(request)),
  };
}
