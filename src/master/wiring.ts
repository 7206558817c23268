/**
 * What a master is made of. The parts are made here, each of those above it: how the state is read and changed, what is known of the
 * workers, what a leader does, who answers requests, and the two ports. master.ts leads their life.
 */

import { type Address, parseAddress } from "../base/address.ts";
import { noAudit } from "../base/auth/audit.ts";
import type { CallerRates } from "../base/auth/caller-rates.ts";
import { blockSizeBytesDefault } from "../base/blocks.ts";
import { ownNetwork, type PriceLocation } from "../base/egress/prices.ts";
import type { ClusterId, InodeId, JobId, MasterId } from "../base/ids.ts";
import { hubRootDefault } from "../base/models/model-roots.ts";
import type { Path } from "../base/path.ts";
import type { AuditLog } from "../io/audit-log.ts";
import type { Clock } from "../io/clock.ts";
import { SecretKeys } from "../io/crypto/seal.ts";
import type { Disk } from "../io/disk/disk.ts";
import { HttpServer } from "../io/http/server.ts";
import type { TokenIssuers } from "../io/http/token-issuers.ts";
import type { Logger } from "../io/logger.ts";
import type { Metrics } from "../io/metrics.ts";
import type { Network } from "../io/network.ts";
import type { Journal } from "../journal/journal.ts";
import type { CommandResult } from "../namespace/command.ts";
import type { Namespace } from "../namespace/namespace.ts";
import { type MasterMethods, masterService } from "../rpc/master-service.ts";
import { type Handlers, RpcServer } from "../rpc/server.ts";
import { normaliseUnderStoreUri, redactUnderStoreOptions } from "../under-store/open.ts";
import { Access, type RecoveryToken } from "./auth/access.ts";
import { AccessService } from "./auth/access-service.ts";
import { recorded } from "./auth/audit-middleware.ts";
import { guarded } from "./auth/auth-middleware.ts";
import { WorkerOwners } from "./auth/worker-owners.ts";
import { EgressBudgets } from "./egress/budgets.ts";
import { PriceStore } from "./egress/price-store.ts";
import { EgressRecorder } from "./egress/recorder.ts";
import { EgressTotals } from "./egress/totals.ts";
import { masterHandlers } from "./handlers.ts";
import { type Hooks, makeHooks } from "./hooks/make-hooks.ts";
import type { Outside } from "./hooks/outbound-client.ts";
import { Admin } from "./http/admin.ts";
import { Jobs } from "./jobs/jobs.ts";
import type { LoadRates } from "./jobs/load-planner.ts";
import type { LoadPrices } from "./jobs/load-price.ts";
import { Intents } from "./leader/intents.ts";
import { Leadership } from "./leader/leadership.ts";
import { Pauses } from "./leader/pauses.ts";
import { WorkerOrders } from "./leader/worker-orders.ts";
import type { MasterLimits } from "./limits.ts";
import { addMasterMetrics } from "./metrics.ts";
import { CachedContents } from "./models/cached-contents.ts";
import { Models } from "./models/models.ts";
import { Revisions } from "./models/revisions.ts";
import { TreeFiles } from "./models/tree-files.ts";
import { OriginRateLimits } from "./origin/rate-limits.ts";
import { AliasService } from "./policies/alias-service.ts";
import { AliasStore } from "./policies/alias-store.ts";
import { makeAutomation } from "./policies/make-automation.ts";
import { PolicyService } from "./policies/policy-service.ts";
import { governing } from "./policies/policy-store.ts";
import { RevisionTrees } from "./policies/revision-trees.ts";
import { Copiers } from "./replication/copiers.ts";
import { Drains } from "./replication/drain.ts";
import { Keepers } from "./replication/keepers.ts";
import { ReplicationManager } from "./replication/replication-manager.ts";
import { WorkerStorageReplicas } from "./replication/worker-storage-replicas.ts";
import { aliased, pinnedReads } from "./services/alias-middleware.ts";
import { BackupService } from "./services/backup.ts";
import { DataService } from "./services/data.ts";
import { DeadVersions } from "./services/dead-versions.ts";
import { EgressService } from "./services/egress.ts";
import { Housekeeping, housekeepingLimits } from "./services/housekeeping.ts";
import { MemberService } from "./services/members.ts";
import { MountService, type StoreNames } from "./services/mounts.ts";
import { NamespaceService } from "./services/namespace.ts";
import { PriceService } from "./services/prices.ts";
import { SecretService } from "./services/secrets.ts";
import { SessionService } from "./services/sessions.ts";
import { StatusService, type VerifyJournal } from "./services/status.ts";
import { WorkerService } from "./services/workers.ts";
import { EventLog } from "./state/events.ts";
import { FeatureLevels } from "./state/feature-levels.ts";
import { storedJobs } from "./state/job-document.ts";
import { LeaderClock } from "./state/leader-clock.ts";
import { MachineClocks } from "./state/machine-clocks.ts";
import { locationOfMount, originBudget } from "./state/mount-options.ts";
import { MountSecrets } from "./state/mount-secrets.ts";
import { NewestNotices } from "./state/notices.ts";
import { Proposer } from "./state/proposer.ts";
import { TimeSlices } from "./state/time-slices.ts";
import { type OpenUnderStore, UnderStores } from "./state/under-stores.ts";
import { SharedContents } from "./sync/shared-contents.ts";
import { syncLimits } from "./sync/sync.ts";
import { NamespaceSyncView } from "./sync/view.ts";
import { WorkerStorageSync } from "./sync/worker-storage-sync.ts";
import { BlockMap } from "./workers/block-map.ts";
import { KnownWorkers } from "./workers/known-workers.ts";
import { LastHolders } from "./workers/last-holders.ts";
import { MasterLists } from "./workers/master-lists.ts";
import { WorkerRegistry } from "./workers/worker-registry.ts";

export type MasterOptions = {
  readonly id: MasterId;
  readonly clusterId: ClusterId;
  readonly clusterName: string;
  readonly version: string;
  readonly nodeVersion: string;
  readonly directory: string;
  readonly disk: Disk;
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: Metrics;
  readonly rpcAddress: Address;
  readonly httpAddress: Address;
  /** In place of the HTTP server: simulations have none. */
  readonly http?: Pick<HttpServer, "listen" | "close">;
  /** By which others reach this machine; the host that is listened on, if absent. */
  readonly advertisedHost?: string;
  /** Not started yet, over `namespace`. Whoever made them closes both, after the master. */
  readonly journal: Journal<CommandResult>;
  readonly namespace: Namespace;
  readonly verifyJournal: VerifyJournal;
  /** Why the journal or the state must not be relied on, e.g. because it differs from the other masters'; undefined: it can. */
  readonly alarm?: () => string | undefined;
  /** Who shows it is a part of this cluster: those who know it are in the same process. */
  readonly partToken?: string | undefined;
  /** Of who has lost every other way in, and can write into the master's directory. */
  readonly recovery?: (() => RecoveryToken | undefined) | undefined;
  /** Of tokens that others have made. Whoever made it closes its client. */
  readonly issuers?: Pick<TokenIssuers, "known" | "check"> | undefined;
  readonly openUnderStore: OpenUnderStore;
  /** How webhooks reach others; absent: they reach nobody. */
  readonly outside?: Outside;
  /** The keys of the cluster's secrets, the same on all masters; absent: none, as with an empty one. */
  readonly secrets?: SecretKeys;
  readonly audit?: AuditLog;
  /** How often each caller may ask; absent: as often as he likes. */
  readonly callerRates?: CallerRates;
  /** How URIs are written and which options are secret; that of `under-store/open.ts` if absent. */
  readonly storeNames?: StoreNames;
  /** A worker whose stream has broken is lost after this. */
  readonly workerTimeoutMs?: number;
  readonly rates?: LoadRates;
  /** Where the repositories of the Hub are; the usual place, if absent. */
  readonly hubRoot?: Path;
  readonly limits?: Partial<MasterLimits>;
};

/** What parts ask about the life of the master that they belong to. */
export type MasterLife = {
  /** It leads, and has caught up with what was acknowledged before. */
  readonly isLeading: () => boolean;
  /** Why it cannot serve; undefined: it can. */
  readonly notReady: () => string | undefined;
  /** The same, but for what passes or concerns the whole cluster: a start, an election. */
  readonly trouble: () => string | undefined;
  /** `host:port` of both ports, as others should use them; known once it listens. */
  readonly addresses: () => { readonly rpc: string; readonly http: string };
  /** Fires when it closes. */
  readonly closing: AbortSignal;
};

type Given = MasterOptions & { readonly limits: MasterLimits; readonly life: MasterLife };
type State = ReturnType<typeof makeState>;
type Workers = ReturnType<typeof makeWorkers>;
type Leader = ReturnType<typeof makeLeader>;

export type MasterParts = ReturnType<typeof makeMaster>;

export function makeMaster(given: Given) {
  const state = makeState(given);
  const workers = makeWorkers(given, state);
  const leader = makeLeader(given, state, workers);
  const handlers = makeHandlers(given, state, workers, leader);
  addMasterMetrics(given.metrics, { ...state, ...workers, ...leader, ...given.life, journal: given.journal });
  return { ...state, ...workers, ...leader, handlers, ...makePorts(given, handlers, leader.hooks) };
}

/** How the state is read and changed, with what under stores have to do with it. */
function makeState(given: Given) {
  const { id, namespace, journal, openUnderStore, alarm, clock, logger, limits, life } = given;
  const secretKeys = given.secrets ?? new SecretKeys();
  const secrets = new MountSecrets(secretKeys);
  const events = new EventLog({ namespace, limits: limits.events });
  const hostOf = (address: string): string => parseAddress(address).host;
  const clocks = new MachineClocks({
    clock,
    host: () => hostOf(life.addresses().rpc),
    masters: () =>
      (journal.cluster?.members() ?? []).flatMap(({ id: other, rpc, clockEpochMs: epochMs, reachable }) =>
        other === id || rpc === undefined || epochMs === undefined || !reachable
          ? []
          : [{ host: hostOf(rpc), epochMs }],
      ),
    clusterMs: () => leaderClock.nowMs(),
  });
  const leaderClock: LeaderClock = new LeaderClock({ clock, clocks });
  const features = new FeatureLevels({ namespace, journal, clock, logger });
  const proposer = new Proposer({ journal, clock: leaderClock, features });
  const slices = new TimeSlices({ clock });
  const stores = new UnderStores({ open: openUnderStore, secrets, clock, logger });
  const sync = new WorkerStorageSync({
    view: new NamespaceSyncView(namespace),
    wasKnown: (mountId, relative) => namespace.wasKnown(mountId, relative),
    proposer,
    storeOf: (mount) => stores.of(mount),
    slices,
    clock,
    logger,
    limits: limits.sync,
  });
  const intents = new Intents({ namespace, stores, sync, proposer, clock, logger, limits: limits.intents });
  const leadership = new Leadership({
    id,
    namespace,
    journal,
    proposer,
    sync,
    intents,
    clock,
    takesOver: () => !life.isLeading(),
    alarm: alarm ?? (() => undefined),
  });
  const blockMap = new BlockMap({ isKnown: (inodeId) => inodeId < namespace.nextInodeId });
  const contents = new SharedContents({
    namespace,
    blockMap,
    proposer,
    mountOf: (mountId) => leadership.mountById(mountId),
    storeOf: (mount) => stores.of(mount),
    patienceMs: limits.sync.digestPatienceMs ?? syncLimits.digestPatienceMs,
    slices,
    clock,
    logger,
  });
  const held = new CachedContents();
  const files = new TreeFiles({ leadership, slices, contents, held });
  const notices = new NewestNotices({ logger });
  const aliases = new AliasStore({ documents: () => namespace.documents, proposer });
  const prices = new PriceStore({ namespace, clock });
  return {
    aliases,
    held,
    namespace,
    events,
    clocks,
    leaderClock,
    features,
    proposer,
    slices,
    stores,
    sync,
    intents,
    leadership,
    blockMap,
    files,
    secretKeys,
    secrets,
    notices,
    prices,
  };
}

/** What is known of the workers, and what they are told. Every master has it, so that a new leader need not ask. */
function makeWorkers(given: Given, { namespace, leadership, proposer, blockMap, secrets, notices }: State) {
  const { id, clusterId, journal, clock, logger, limits, life, workerTimeoutMs } = given;
  const lossTimeoutMs = workerTimeoutMs === undefined ? {} : { lossTimeoutMs: workerTimeoutMs };
  const registry = new WorkerRegistry({ blockMap, clock, logger, limits: { ...lossTimeoutMs, ...limits.workers } });
  const lists = new MasterLists({ journal, id, leads: () => leadership.leads, rpc: () => life.addresses().rpc });
  const known = new KnownWorkers({ stored: () => storedJobs(namespace), proposer, registry, clock, logger });
  const { listDelayMs } = limits;
  const egress = new EgressBudgets({ namespace, nowMs: () => proposer.nowMs(), clock, notices, logger });
  const orders = new WorkerOrders({
    leadership,
    registry,
    blockMap,
    clusterId,
    lists,
    known,
    secrets,
    egress,
    clock,
    logger,
    listDelayMs,
  });
  const budgets = new OriginRateLimits({ leadership, registry, clock });
  return { registry, lists, known, orders, budgets, egressBudgets: egress, egressTotals: new EgressTotals() };
}

function loadPrices(leadership: Leadership, book: PriceStore, budgets: EgressBudgets): LoadPrices {
  book.table();
  const stores = new Map<number, PriceLocation>(leadership.mounts().map((mount) => [mount.id, locationOfMount(mount)]));
  return {
    prices: book.current,
    storeOf: (mountId) => stores.get(mountId) ?? ownNetwork,
    budgets: budgets.statuses(),
  };
}

/** What a leader does beside requests: it starts and stops with its leadership. */
function makeLeader(given: Given, state: State, workers: Workers) {
  const { id, clock, logger, limits, rates, hubRoot, life } = given;
  const { namespace, proposer, slices, sync, leadership, blockMap, files, intents, clocks, leaderClock, events } =
    state;
  const { prices } = state;
  const { registry, orders, known, egressBudgets } = workers;
  const stored = () => storedJobs(namespace);
  const jobs = new Jobs({
    waitsFor: (path) => egressBudgets.waitsFor(path),
    proposer,
    blockMap,
    registry,
    files,
    stored,
    orders,
    slices,
    ...(rates === undefined ? {} : { rates }),
    prices: () => loadPrices(leadership, prices, egressBudgets),
    originBudgetOf: (path) => originBudget(leadership.mountOf(path)?.options ?? {}).bytesPerSecond,
    clock,
    logger,
    limits: limits.jobs,
    runLimits: limits.jobRuns,
  });
  const revisions = new Revisions({
    leadership,
    files,
    blockMap,
    events,
    logger,
    held: state.held,
    blockSizeBytes: blockSizeBytesDefault,
    closing: life.closing,
  });
  const automation = makeAutomation({
    ...{ ...state, ...workers, revisions, jobs, clock, logger, hubRoot },
    publishingLimits: limits.publishing,
  });
  const copiers = new Copiers({
    ...{ namespace, registry, blockMap, jobs, clock },
    spreadOf: (path) => governing(path, automation.policies.rules())?.rule.spread,
  });
  const keepers = new Keepers({ namespace, leadership, registry, jobs, copiers });
  const lastHolders = new LastHolders({ blockMap });
  const kept = new WorkerStorageReplicas({ leadership, files, blockMap, registry, orders, lastHolders, clock });
  const upkeep = new ReplicationManager({
    copiers,
    kept,
    wishes: automation,
    held: state.held,
    drains: new Drains({ stored, proposer }),
    jobs,
    registry,
    blockMap,
    files,
    slices,
    orders,
    namespace,
    clock,
    logger,
    hubRoot,
    limits: limits.upkeep,
  });
  registry.listen({
    onLive: (worker) => {
      orders.pushListSoon();
      jobs.workerLive(worker);
      upkeep.workerLive(worker);
    },
    onLost: (worker) => {
      orders.pushListSoon();
      jobs.workerLost(worker);
      upkeep.workerLost();
    },
  });
  const data = new DataService({
    id,
    clock,
    leadership,
    files,
    revisions,
    blockMap,
    registry,
    jobs,
    orders,
    lastHolders,
    known,
  });
  const pauses = new Pauses({
    namespace,
    proposer,
    leaderClock,
    clocks,
    workers: known,
    clock,
    logger,
    workersWaitMs: limits.settleMaxMs,
  });
  const housekeeping = new Housekeeping({
    namespace,
    followRoots: () => sync.followRoots(leadership.mounts()),
    pauses,
    proposer,
    intents,
    deadVersions: new DeadVersions({ namespace, blockMap, clock, limits: limits.deadVersions }),
    orders,
    data,
    clock,
    logger,
    limits: limits.housekeeping,
  });
  sync.onMoved(() => upkeep.tellPins());
  const hooks = makeHooks({
    ...given,
    ...state,
    self: introduction(given),
    outside: given.outside,
    audit: given.audit ?? noAudit,
    hubRoot: hubRoot ?? hubRootDefault,
    limits: limits.storeLooks,
  });
  return {
    jobs,
    upkeep,
    copiers,
    keepers,
    kept,
    lastHolders,
    data,
    revisions,
    automation,
    pauses,
    housekeeping,
    hooks,
  };
}

/** Who answers which request. */
function makeHandlers(given: Given, state: State, workers: Workers, leader: Leader): Handlers<MasterMethods> {
  const { clock, logger, limits, life, storeNames } = given;
  const { leadership, features, stores, blockMap, files, events, clocks, aliases, prices } = state;
  const { registry, lists, orders, budgets } = workers;
  const { jobs, upkeep, copiers, keepers, data, revisions, automation, housekeeping, hooks } = leader;
  const members = new MemberService({
    ...{ ...given, leadership, clocks },
    addresses: life.addresses,
    trouble: life.trouble,
    keptProblem: () => (leadership.leads ? leader.kept.problem : undefined),
  });
  const namespace = new NamespaceService({
    leadership,
    blockMap,
    blockSizeBytes: blockSizeBytesDefault,
    onPinned: (path, pinned) => {
      upkeep.pinsChanged();
      data.pinned(path, pinned, life.closing).catch((error: unknown) => {
        if (!life.closing.aborted) logger.warn("workers were not told of a pin", { path, error });
      });
    },
    onRemoved: () => housekeeping.removed(),
  });
  const mounts = new MountService({
    leadership,
    stores,
    features,
    secrets: state.secrets,
    self: { id: given.clusterId, name: given.clusterName },
    names: storeNames ?? { normalise: normaliseUnderStoreUri, redact: redactUnderStoreOptions },
    onChanged: () => {
      state.sync.forgetAbsent();
      stores.retain(leadership.mounts());
      orders.pushMounts();
      housekeeping.removed();
    },
  });
  const timeoutMs = limits.housekeeping.sessionTimeoutMs ?? housekeepingLimits.sessionTimeoutMs;
  const { partToken, issuers, recovery } = given;
  const access = new Access({
    namespace: given.namespace,
    secrets: state.secretKeys,
    partToken,
    issuers,
    recovery,
    clock,
  });
  const owners = new WorkerOwners({ registry, access });
  const models = new Models({ leadership, files, blockMap, registry, clock, hubRoot: given.hubRoot });
  const { egressBudgets, egressTotals } = workers;
  const egress = new EgressRecorder({
    namespace: given.namespace,
    proposer: state.proposer,
    modelOf: async (directory) => {
      const { path = directory, commit = "" } = (await models.holding(directory)) ?? {};
      return { model: path, version: commit };
    },
    budgets: egressBudgets,
    onRecorded: (rows) => egressTotals.add(rows),
    workerCount: () => registry.size,
    clock,
  });
  const policies = new PolicyService({ aliases, automation, upkeep, jobs, files, leadership, access });
  const handlers = masterHandlers({
    hooks: hooks.service,
    access: new AccessService({ access, leadership, features, owners, secrets: state.secretKeys }),
    leadership,
    namespace,
    data,
    mounts,
    sessions: new SessionService({ leadership, timeoutMs }),
    jobs,
    upkeep,
    models,
    aliases: new AliasService({
      aliases,
      leadership,
      revisions,
      access,
      settled: () => orders.settled,
      newestFor: (alias, signal) => automation.newestFor(alias, signal),
    }),
    policies,
    events,
    orders,
    workers: new WorkerService({
      ...{ leadership, registry, jobs, budgets, clocks, access, owners },
      ...{ prices, aliases, egress },
      copiers,
      keepers,
    }),
    backups: new BackupService({ ...given, leadership }),
    status: new StatusService({ ...given, leadership, registry, members, clocks, addresses: life.addresses }),
    members,
    lists,
    audit: given.audit,
    egress: new EgressService({
      leadership,
      budgets: egressBudgets,
      modelAt: async (path) => (await models.holding(path))?.path,
      onBudgets: () => orders.pushMounts(),
    }),
    prices: new PriceService({ leadership, registry, book: prices }),
    secrets: new SecretService({
      keys: state.secretKeys,
      secrets: state.secrets,
      hooks: hooks.book,
      leadership,
      features,
    }),
  });
  const job = (id: JobId): Path => {
    leadership.requireLeader();
    return jobs.status(id).path;
  };
  const where = { inode: (id: InodeId) => leadership.namespace.get(id)?.path, job, owners };
  const trees = new RevisionTrees({ namespace: given.namespace, blockMap });
  const pinned = pinnedReads(handlers, { trees, leadership, data, models, policies });
  const judged = guarded(pinned, { access, where, catchUp: () => leadership.barrier({}) });
  return recorded(aliased(judged, { aliases, leadership }), {
    access,
    audit: given.audit ?? noAudit,
    rates: given.callerRates,
  });
}

/** What this master says of itself to others of the cluster. */
function introduction({ id, clusterId, version, partToken }: Given) {
  const token = partToken === undefined ? {} : { token: partToken };
  return { software: version, role: "master", name: id, clusterId, ...token };
}

function makePorts(given: Given, handlers: Handlers<MasterMethods>, { incoming }: Hooks) {
  const { id, clusterId, version, clock, logger, metrics, life } = given;
  const self = { software: version, role: "master" as const, name: id, clusterId };
  const rpc = new RpcServer({ service: masterService, handlers, self, clock, logger, metrics });
  const admin = new Admin({ id, handlers, hooks: incoming, metrics, clock, version, notReady: life.notReady });
  const http =
    given.http ??
    new HttpServer({
      handler: (request, response) => admin.serve(request, response),
      knowsCallers: () => given.namespace.policy.isOn,
      clock,
      logger,
      tls: given.network.tls,
      admits: "pages",
    });
  return { rpc, http };
}
