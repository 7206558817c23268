/**
 * The leader's replication loops. One collects demands (demand.ts) from drains, replica targets and `workers://` files,
 * and has surplus copies freed. The other takes those of policies, so that no scan delays a rollout. Both plan copies
 * (copies.ts), start ordinary load jobs, and cancel obsolete ones.
 *
 * Only complete files count as copies. Copies that fit on no worker are retried, and reported in the log.
 */

import type { DrainStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { type FileVersionId, type JobId, type WorkerId } from "../../base/ids.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { type Release, Slots } from "../../base/slots.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { RetainedVersions } from "../models/retained-versions.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { PinReconciler } from "../pins/reconciler.ts";
import { baseFields } from "../state/job-document.ts";
import { never, restAfter } from "../state/loop.ts";
import { PassPacing } from "../state/pass-pacing.ts";
import type { Term, Terms } from "../state/term.ts";
import { type PollOptions, pollStores } from "../sync/store-polling.ts";
import type { BlockMap } from "../workers/block-map.ts";
import { isServing, type RegisteredWorker, type WorkerRegistry } from "../workers/worker-registry.ts";
import { mergeByModel, planCopies, surplusCopies } from "./copies.ts";
import { CorruptLoads } from "./corrupt-loads.ts";
import {
  type CopyTask,
  type Demand,
  type DemandList,
  fileDemand,
  healPriority,
  isForDrain,
  type PolicyDemand,
  type PolicyDemands,
} from "./demand.ts";
import type { Drains } from "./drain.ts";
import { PolicyBacklog } from "./policy-backlog.ts";
import type { WorkerStorageReplicas } from "./worker-storage-replicas.ts";
import type { WriteTargets } from "./write-targets.ts";

export type ReplicationLimits = {
  /** Minimum interval between passes. */
  readonly intervalMs: number;
  /** Delay before lost copies are replaced, because their worker may return. */
  readonly healAfterMs: number;
  /** Concurrent loads of drains and repairs. Those of policies wait only in the queue of jobs. */
  readonly loadsMax: number;
  /** Loads that each mount may have, even if those of other mounts have reached `loadsMax`. */
  readonly loadsPerMount: number;
  /** How long a pass waits for the plan of a repair, which holds up its mount's others, and for all those of policies. */
  readonly planWaitMs: number;
  /** Files per pass. */
  readonly filesMax: number;
  /** Delay before a failed load is retried. */
  readonly retryAfterMs: number;
};

export const replicationLimits: ReplicationLimits = {
  intervalMs: 250,
  healAfterMs: 30_000,
  loadsMax: 8,
  loadsPerMount: 2,
  planWaitMs: 1000,
  filesMax: 200_000,
  retryAfterMs: 60_000,
};

/** Pause between 1 ms steps of the search for replica targets, so a new leader can serve reconnecting clients. */
const searchPauseMs = 5;
const retriesRememberedMax = 100_000;
/** Of more unmet demands of policies, most passes plan only the first ones, because a pass starts few loads. */
const plannedMax = 64;

export type ReplicationManagerDependencies = {
  /** See `pollStores`. */
  readonly indexedCount?: () => number;
  readonly terms: Terms;
  readonly drains: Drains;
  readonly jobs: Jobs;
  readonly copiers: Pick<WriteTargets, "isSendingTo" | "isWaiting" | "forgetLate">;
  readonly registry: WorkerRegistry;
  readonly blockMap: BlockMap;
  readonly files: TreeFiles;
  readonly orders: Pick<WorkerOrders, "settled">;
  readonly pins: Pick<PinReconciler, "free">;
  readonly namespace: Pick<Namespace, "version" | "replicaRoots" | "mountChanges">;
  readonly demands: PolicyDemands;
  /** Files under `workers://` mounts. */
  readonly kept: Pick<WorkerStorageReplicas, "scan" | "isWaiting">;
  readonly held: Pick<RetainedVersions, "has">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** The directory of Hub repositories, if not the default. */
  readonly hubRoot?: Path | undefined;
  readonly limits?: Partial<ReplicationLimits>;
};

/** A running load, with the retry keys of its task. */
type StartedLoad = {
  readonly keys: readonly string[];
  readonly demand: Demand;
  readonly release?: Release | undefined;
};
/** `planning`: the mounts for which a repair is being planned. `stores`: the mounts of each demand. */
type Starts = { readonly slots: Slots; readonly planning: Set<string>; readonly stores: WeakMap<Demand, string> };
type Target = { readonly file: FileDescriptor; readonly min: number; readonly max: number };

class TermState {
  targets: readonly Target[] = [];
  targetsVersion = -1;
  /** Paths with their own replica target. */
  targetRoots: ReadonlySet<Path> = new Set();
  hasChanged = true;
  /** The demands of policies whose loads were last planned. */
  planned: DemandList | undefined;
  /** The demands that had nothing to start, since all were last planned. */
  readonly passed = new Set<string>();
  lostMs = 0;
  readonly jobs = new Map<JobId, StartedLoad>();
  /** The demands of policies whose loads are being planned, by path. */
  readonly planning = new Map<Path, Demand>();
  /** Paths whose lack of space is already logged. */
  readonly loggedShortages = new Set<Path>();
  /** Monotonic time of the earliest retry, by worker and task key. A load on other workers does not delay a new one. */
  readonly retries = new Map<string, { readonly atMs: number; readonly name: string | undefined }>();
}

export class ReplicationManager {
  readonly #deps: ReplicationManagerDependencies;
  readonly #limits: ReplicationLimits;
  readonly #starts: () => Starts;
  readonly #pacing: () => Record<"copies" | "policies" | "wholePlans", PassPacing>;
  readonly #corrupt: () => CorruptLoads;
  readonly #state: () => TermState;

  constructor(dependencies: ReplicationManagerDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#corrupt = dependencies.terms.local(() => new CorruptLoads(dependencies));
    this.#deps = dependencies;
    this.#limits = { ...replicationLimits, ...dependencies.limits };
    this.#starts = dependencies.terms.local(() => newStarts(this.#limits));
    const { clock } = dependencies;
    this.#pacing = dependencies.terms.local(() => ({
      copies: new PassPacing(clock),
      policies: new PassPacing(clock),
      wholePlans: new PassPacing(clock, (costMs) => restAfter(costMs, "sweep")),
    }));
    dependencies.blockMap.onChange(() => {
      this.#noteChange();
    });
  }

  lead(term: Term): void {
    const { drains, orders, demands, clock } = this.#deps;
    const { intervalMs } = this.#limits;
    // Workers that were lost along with the masters get the usual time to return.
    this.#state().lostMs = clock.monotonicMs();
    drains.load();
    const { copies, policies } = this.#pacing();
    const every = (pacing: PassPacing, hasWork: () => boolean) => ({
      everyMs: intervalMs,
      dueInMs: () => pacing.restMs || (hasWork() ? 0 : never),
      after: orders.settled,
    });
    term.loop(
      "replication",
      every(copies, () => this.#hasWork()),
      (signal) => copies.measure(() => this.#pass(signal)),
    );
    const policyLoads = term.loop(
      "policy-loads",
      every(policies, () => this.#hasPolicyWork()),
      () => policies.measure(() => this.#applyPolicies()),
    );
    demands.onEvaluated(() => {
      // It may have changed what aliases and policies keep.
      if (drains.hasServingWorker) this.#noteChange();
      if (policies.restMs === 0 && demands.list !== this.#state().planned) policyLoads.wake();
      else term.notify();
    });
    const currentRoots = () => [this.#state().targetRoots, demands.roots];
    // A replica target applies to every file below it.
    const refresh = (root: Path, options: PollOptions, signal: AbortSignal): Promise<unknown> =>
      this.#state().targetRoots.has(root)
        ? this.#deps.files.follow(root, signal, options)
        : demands.poll(root, options, signal);
    pollStores(term, { ...this.#deps, refresh, currentRoots, everyMs: intervalMs });
  }

  /** Whether lost workers have had their time to return, also those that were lost before this term. */
  get isSteady(): boolean {
    return this.#deps.clock.monotonicMs() - this.#state().lostMs >= this.#limits.healAfterMs;
  }

  workerLive(): void {
    this.#noteChange();
  }

  workerLost(): void {
    this.#noteChange();
    this.#state().lostMs = this.#deps.clock.monotonicMs();
  }

  /** Durable when it resolves; the copies are made in the background. Throws `not-found`. */
  async drain(worker: WorkerId): Promise<DrainStatus> {
    await this.#deps.drains.add(worker);
    await this.#reconcile(this.#deps.terms.current.signal);
    this.#noteChange();
    return this.#status(worker);
  }

  /** Returns the worker to service. */
  async undrain(worker: WorkerId): Promise<DrainStatus> {
    await this.#deps.drains.remove(worker);
    this.#noteChange();
    return this.#status(worker);
  }

  statuses(): DrainStatus[] {
    return [...this.#deps.drains.workers].sort().map((worker) => this.#status(worker));
  }

  #status(worker: WorkerId): DrainStatus {
    return this.#deps.drains.status(worker, [...this.#state().jobs.keys()]);
  }

  #noteChange(): void {
    this.#state().hasChanged = true;
    this.#deps.terms.current.notify();
  }

  get #isHealing(): boolean {
    const { healAfterMs, intervalMs } = this.#limits;
    return this.#deps.clock.monotonicMs() - this.#state().lostMs <= healAfterMs + 2 * intervalMs;
  }

  #hasWork(): boolean {
    const { copiers, drains, kept, namespace } = this.#deps;
    const state = this.#state();
    return (
      state.hasChanged ||
      state.targetsVersion !== namespace.version ||
      this.#isHealing ||
      state.jobs.size + state.retries.size > 0 ||
      drains.isWaiting ||
      copiers.isWaiting ||
      kept.isWaiting
    );
  }

  /** An unmet demand may get its turn, space or its retry without another evaluation. */
  #hasPolicyWork(): boolean {
    const { list } = this.#deps.demands;
    const { planned, jobs } = this.#state();
    return list !== planned || jobs.size > 0 || list.open.length > 0;
  }

  async #pass(signal: AbortSignal): Promise<void> {
    this.#state().hasChanged = false;
    try {
      await this.#reconcile(signal);
    } finally {
      // The directories to poll may have changed.
      this.#deps.terms.current.notify();
    }
  }

  async #reconcile(signal: AbortSignal): Promise<void> {
    const { copiers, drains, files, registry, hubRoot } = this.#deps;
    copiers.forgetLate();
    await this.#reapLoads(({ name }) => name === undefined);
    const isHealTime = this.isSteady;
    const isDraining = drains.workers.size > 0 || registry.leaving().length > 0;
    const kept = await this.#deps.kept.scan(isHealTime, isDraining, signal);
    await this.#refreshTargets(signal);
    const { copies: pacing } = this.#pacing();
    const planner = {
      filesMax: this.#limits.filesMax,
      isSteady: isHealTime,
      isCopying: () => [...this.#state().jobs.values()].some(({ demand }) => isForDrain(demand)),
      plan: this.plan.bind(this),
    };
    // Each group is planned after the previous one's loads have started, so that it counts their copies and space.
    await this.#startLoads(await drains.pass(kept, planner, signal), pacing);
    if (!isHealTime) return;
    const { pinned = [], cached = [] } = Object.groupBy(this.#state().targets, ({ file }) =>
      file.pinned || files.isInWorkerStorage(file) ? "pinned" : "cached",
    );
    const demandOf = ({ file, min }: Target): Demand => fileDemand(file, min, healPriority);
    const replicas = mergeByModel([...pinned.map(demandOf), ...kept.map(({ demand }) => demand)], hubRoot);
    await this.#startLoads(this.plan(replicas), pacing);
    if (cached.length > 0)
      await this.#startLoads(
        this.plan(mergeByModel(cached.map(demandOf), hubRoot), this.#spaceForTargets(cached)),
        pacing,
      );
    this.#trim();
  }

  async #applyPolicies(): Promise<void> {
    const { demands: policies, jobs, logger } = this.#deps;
    await this.#reapLoads(({ name }) => name !== undefined);
    for (const { id, demand } of jobs.demanded()) {
      if (!policies.list.hasEnded(demand)) continue;
      logger.info("cancelling a load that no policy or alias needs", { jobId: id, demand });
      await jobs.cancel(id);
      // It has not failed, and its demand may return.
      const { retries } = this.#state();
      for (const [key, { name }] of retries) if (name === demand) retries.delete(key);
    }
    const { open } = policies.list;
    const isHealTime = this.isSteady;
    this.#state().planned = policies.list;
    const due = open.filter(({ isNew, isEverywhere = false }) => isNew || isEverywhere || isHealTime);
    const [{ passed }, pacing] = [this.#state(), this.#pacing()];
    const isWhole = due.length <= plannedMax || pacing.wholePlans.restMs === 0;
    const planned = isWhole ? due : this.#firstToStart(due);
    const beganMs = this.#deps.clock.monotonicMs();
    const tasks = this.plan(planned);
    if (isWhole) {
      passed.clear();
      policies.onShortage(tasks.filter(({ lacking }) => lacking > 0));
      pacing.wholePlans.add(this.#deps.clock.monotonicMs() - beganMs);
    }
    const startable = new Set(tasks.flatMap((task) => (this.#workersFor(task).length > 0 ? task.demand.name : [])));
    for (const { name } of planned) if (!startable.has(name)) passed.add(name);
    await this.#startForPolicies(tasks, pacing.policies);
  }

  /** Leaves out those that cannot start now: they would take the place of the others for as long as their loads hang. */
  #firstToStart(due: readonly PolicyDemand[]): PolicyDemand[] {
    const [{ passed, planning }, backlog] = [this.#state(), this.#backlog()];
    return due.filter(
      (demand) =>
        !passed.has(demand.name) && !planning.has(demand.path) && backlog.admit(this.#storeOf(demand), demand),
    );
  }

  #backlog(): PolicyBacklog {
    const [{ jobs, planning }, backlog] = [this.#state(), new PolicyBacklog()];
    for (const demand of planning.values()) backlog.add(this.#storeOf(demand), demand, false);
    for (const [id, { demand }] of jobs)
      if (demand.name !== undefined) backlog.add(this.#storeOf(demand), demand, this.#deps.jobs.isQueued(id));
    return backlog;
  }

  #storeOf(demand: Demand): string {
    return this.#starts().stores.getOrInsertComputed(demand, () => this.#deps.files.mountsOf(demand.path));
  }

  /**
   * The space for the copies of replica targets. It excludes those that a worker has: they are not pinned, so targets
   * that do not fit together would evict each other for ever.
   */
  #spaceForTargets(targets: readonly Target[]): (worker: RegisteredWorker) => number {
    const { blockMap, registry } = this.#deps;
    const inUse = new Map(
      registry.live().map(({ id, leases = [], shown = [] }) => {
        const used = [...leases, ...shown.filter((model) => model.inUse !== undefined)];
        return [id, [...new Set(used.map(({ path }) => path))]];
      }),
    );
    const heldBytes = new Map<WorkerId, number>();
    for (const { file, min } of targets) {
      const { inodeId, contentVersion, path, sizeBytes } = file;
      const holders = blockMap
        .holders(inodeId, contentVersion)
        .filter((id) => inUse.has(id) && blockMap.isComplete(id, inodeId, contentVersion));
      // The eviction of a surplus copy causes no load.
      for (const id of holders.length > min ? [] : holders) {
        const isKept =
          blockMap.isPinned(id, inodeId, contentVersion) || inUse.get(id)?.some((root) => isWithin(path, root));
        if (isKept !== true) heldBytes.set(id, (heldBytes.get(id) ?? 0) + sizeBytes);
      }
    }
    return (worker) => spaceAfterEviction(worker) - (heldBytes.get(worker.id) ?? 0);
  }

  /** Collects the files with a replica target, their own or inherited. */
  async #refreshTargets(signal: AbortSignal): Promise<void> {
    const { files, clock, namespace, logger } = this.#deps;
    const { version } = namespace;
    if (version === this.#state().targetsVersion) return;
    const targets = new Map<FileVersionId, Target>();
    let leftOut = 0;
    const visit = (status: FileStatus): void => {
      if (status.replicas === undefined || status.kind !== "file") return;
      const file = files.describe(status);
      if (file === undefined) return;
      const { min, max } = status.replicas;
      const other = targets.get(file.id);
      // For files with identical content, the highest target applies.
      if (other !== undefined)
        targets.set(file.id, { file, min: Math.max(min, other.min), max: Math.max(max, other.max) });
      else if (targets.size < this.#limits.filesMax) targets.set(file.id, { file, min, max });
      else leftOut++;
    };
    const roots = new Set(await namespace.replicaRoots(() => clock.sleep(searchPauseMs, signal)));
    if (roots.symmetricDifference(this.#state().targetRoots).size > 0) this.#state().targetRoots = roots;
    for (const root of this.#state().targetRoots) {
      await files.forEach(root, visit, signal).catch((error: unknown) => {
        // The root was removed meanwhile.
        if (!isHeadpondError(error, "not-found")) throw error;
      });
    }
    if (leftOut > 0) logger.warn("too many files have a replica target; the rest are not replicated", { leftOut });
    this.#state().targets = [...targets.values()];
    this.#state().targetsVersion = version;
  }

  /** The loads that these demands need now. Starts nothing. */
  plan(demands: readonly Demand[], spaceOf = spaceAfterEviction): CopyTask[] {
    if (demands.length === 0) return [];
    const { registry, blockMap, jobs, copiers } = this.#deps;
    const workers = registry.live().map((worker) => {
      const { id, address } = worker;
      return { id, place: address.place, availableBytes: spaceOf(worker) - jobs.promisedBytes(id) };
    });
    return planCopies(demands, {
      workers,
      isWhole: (id, { inodeId, contentVersion }) => blockMap.isComplete(id, inodeId, contentVersion),
      isBeingSent: (id, file) => jobs.isSendingTo(id, file.id) || copiers.isSendingTo(id, file.id),
    });
  }

  async #startLoads(tasks: readonly CopyTask[], pacing: PassPacing): Promise<void> {
    this.#logShortages(tasks);
    const { slots, planning } = this.#starts();
    for (const task of tasks) {
      const workers = this.#workersFor(task);
      if (workers.length === 0) continue;
      const store = this.#deps.files.mountsOf(task.path);
      const release = planning.has(store) ? undefined : slots.tryTake({ store });
      if (release === undefined) continue;
      planning.add(store);
      const started = this.#startLoad({ ...task, workers }, release).finally(() => planning.delete(store));
      await this.#awaitPlan(started, this.#limits.planWaitMs, pacing);
    }
  }

  async #startForPolicies(tasks: readonly CopyTask[], pacing: PassPacing): Promise<void> {
    this.#logShortages(tasks);
    const { clock } = this.#deps;
    const [{ planning }, backlog] = [this.#state(), this.#backlog()];
    const untilMs = clock.monotonicMs() + this.#limits.planWaitMs;
    for (const task of tasks) {
      const [{ demand }, workers] = [task, this.#workersFor(task)];
      if (workers.length === 0 || planning.has(demand.path) || !backlog.admit(this.#storeOf(demand), demand)) continue;
      planning.set(demand.path, demand);
      const started = this.#startLoad({ ...task, workers }).finally(() => planning.delete(demand.path));
      await this.#awaitPlan(started, Math.max(0, untilMs - clock.monotonicMs()), pacing);
    }
  }

  /** A plan lists the under store, which may hang. */
  async #awaitPlan(started: Promise<void>, waitMs: number, pacing: PassPacing): Promise<void> {
    const over = new AbortController();
    try {
      await pacing.excluding(() => Promise.race([started, this.#deps.clock.sleep(waitMs, over.signal)]));
    } finally {
      over.abort();
    }
  }

  #logShortages(tasks: readonly CopyTask[]): void {
    const { loggedShortages } = this.#state();
    for (const { path, bytes, lacking } of tasks) {
      if (lacking === 0) loggedShortages.delete(path);
      else if (!loggedShortages.has(path) && loggedShortages.size < retriesRememberedMax) {
        loggedShortages.add(path);
        this.#deps.logger.warn("no worker has space for more copies", { path, bytes, lacking });
      }
    }
  }

  /** Those of the task's workers on which its load may start now. */
  #workersFor(task: CopyTask): WorkerId[] {
    const nowMs = this.#deps.clock.monotonicMs();
    return this.#corrupt()
      .eligible(task)
      .filter((id) => (this.#state().retries.get(`${id} ${task.key}`)?.atMs ?? 0) <= nowMs);
  }

  /** Rejects only with `not-leader`. */
  async #startLoad({ path, key, workers, bytes, demand }: CopyTask, release?: Release): Promise<void> {
    const { clock, jobs, logger } = this.#deps;
    const { priority, name, selection, base, version } = demand;
    const keys = workers.map((id) => `${id} ${key}`);
    // Cleared when the load succeeds.
    if (this.#state().retries.size < retriesRememberedMax) {
      const retry = { atMs: clock.monotonicMs() + this.#limits.retryAfterMs, name };
      for (const each of keys) this.#state().retries.set(each, retry);
    }
    try {
      const to = `worker=${workers.join("|")}`;
      const { job } = await jobs.load({
        path,
        to,
        priority,
        isStart: false,
        demand: name,
        policyTeam: demand.team,
        isForDrain: isForDrain(demand) || undefined,
        version,
        ...defined({ selection }),
        ...baseFields(base),
      });
      this.#state().jobs.set(job.id, { keys, demand, release });
      logger.info("started a replication load", { path, workers, bytes, jobId: job.id });
    } catch (error) {
      release?.();
      if (isHeadpondError(error, "not-leader")) throw error;
      if (!toHeadpondError(error).retryable) this.#deps.drains.noteFailed(demand);
      logger.warn("could not start a replication load", { path, workers, error: toHeadpondError(error).message });
    }
  }

  /** Each loop reaps its own. */
  async #reapLoads(isOwn: (demand: Demand) => boolean): Promise<void> {
    const { clock, drains, jobs, logger, registry, demands: policies } = this.#deps;
    for (const [id, { keys, demand, release }] of [...this.#state().jobs].filter(([, load]) => isOwn(load.demand))) {
      const { name } = demand;
      if (jobs.isOutdated(id)) {
        logger.info("cancelling a load whose files were replaced or removed", { jobId: id });
        await jobs.cancel(id);
      }
      if (name === undefined && this.#awaitsOnlyLostWorkers(id)) {
        logger.info("cancelling a load onto lost workers, so that other copies can be made", { jobId: id });
        await jobs.cancel(id);
      }
      // Old jobs may have been removed.
      const job = jobs.find(id);
      const state = job?.state;
      if (state === "running" || state === "planning") continue;
      this.#state().jobs.delete(id);
      release?.();
      if (job !== undefined) this.#corrupt().noteEnded(demand, job);
      if (job?.failed.some(({ worker }) => isServing(registry.get(worker as WorkerId)?.state)))
        drains.noteFailed(demand);
      if (name !== undefined && job !== undefined) policies.onLoadEnded(name, job);
      if (state === "succeeded") for (const key of keys) this.#state().retries.delete(key);
    }
    const nowMs = clock.monotonicMs();
    for (const [key, { atMs }] of this.#state().retries) if (atMs <= nowMs) this.#state().retries.delete(key);
  }

  #awaitsOnlyLostWorkers(id: JobId): boolean {
    const { jobs, registry } = this.#deps;
    const awaited = jobs.find(id)?.workers.filter(({ ready }) => !ready) ?? [];
    return this.isSteady && awaited.length > 0 && !awaited.some(({ worker }) => isServing(registry.get(worker)?.state));
  }

  #trim(): void {
    if (this.#state().targets.length === 0) return;
    const { registry, blockMap, jobs, pins, files, logger } = this.#deps;
    const freeBytes = new Map(
      registry.live().map(({ id, capacityBytes, usedBytes }) => [id, capacityBytes - usedBytes]),
    );
    const isWanted = new Set(jobs.runningVersions());
    const held = this.#state()
      .targets.filter(
        ({ file }) => !isWanted.has(file.id) && !this.#deps.held.has(file.id) && !files.isInWorkerStorage(file),
      )
      .map(({ file, max }) => ({
        file,
        max,
        holders: [...freeBytes.keys()].filter((id) => blockMap.isComplete(id, file.inodeId, file.contentVersion)),
      }));
    const surplus = surplusCopies(held, (id) => freeBytes.get(id) ?? 0, this.#deps.hubRoot);
    if (surplus.size === 0) return;
    const counts = Object.fromEntries([...surplus].map(([id, versions]) => [id, versions.length]));
    logger.info("freeing copies above the replica maximum", { files: counts });
    pins.free(surplus);
  }
}

function spaceAfterEviction({ capacityBytes, keptBytes }: RegisteredWorker): number {
  return capacityBytes - keptBytes;
}

function newStarts({ loadsMax: limit, loadsPerMount: perStore }: ReplicationLimits): Starts {
  const slots = new Slots({ name: "replication loads", limit, reserve: { perStore } });
  return { slots, planning: new Set(), stores: new WeakMap() };
}
