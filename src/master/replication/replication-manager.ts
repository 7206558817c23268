/**
 * What the leader does so that enough whole copies are there: it empties workers that are drained without losing a last copy, brings
 * what has fewer copies than its replica target wants onto more workers, takes what has more, and tells workers that were
 * away what is pinned. It brings what policies and aliases wish (demand.ts). It asks for loads, which are jobs as any other. Directories with a replica target are looked at anew as often as their
 * mount says, also when nobody reads them: what is published there goes onto workers by itself, and takes the place of loads of what it replaces.
 *
 * Only whole files count as copies; a part of a file is worth no more than its origin. Copies that nobody has room for are tried
 * again, and said (`DrainStatus.problems`, the log).
 */

import { present } from "../../base/assert.ts";
import type { DrainStatus } from "../../base/cluster.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import type { FileVersionId, JobId, WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import { formatBytes } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { CachedContents } from "../models/cached-contents.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import { isServing, type RegisteredWorker, type WorkerRegistry } from "../workers/worker-registry.ts";
import type { Copiers } from "./copiers.ts";
import { type CopyInput, type CopyTask, planCopies, planWishes, surplusCopies, type Wanted } from "./copies.ts";
import type { Wish, Wishes } from "./demand.ts";
import type { Drains } from "./drain.ts";
import { PinSync } from "./pin-sync.ts";
import type { Lacking, WorkerStorageReplicas } from "./worker-storage-replicas.ts";

export type ReplicationLimits = {
  /** Between two looks, if something has changed. */
  readonly intervalMs: number;
  /** What is lost heals by itself when its worker comes back soon. */
  readonly healAfterMs: number;
  /** Loads that upkeep has running at once. */
  readonly loadsMax: number;
  /** Files that one look takes up. */
  readonly filesMax: number;
  /** A load that failed is asked for again after so long. */
  readonly retryAfterMs: number;
};

export const replicationLimits: ReplicationLimits = {
  intervalMs: 250,
  healAfterMs: 30_000,
  loadsMax: 8,
  filesMax: 200_000,
  retryAfterMs: 60_000,
};

/** What cost a millisecond to look at is not looked at again for so many. */
const restPerCost = 20;
/** A store that took a millisecond to look at is not looked at again for so many: most of it was waiting. */
const followRestPerCost = 4;
/** Directories whose stores are looked at at the same time. */
const followedAtOnce = 8;
const sliceVersions = 2000;
/** Between two steps of a millisecond when a new leader looks for targets: it has clients that have just lost another one. */
const searchPauseMs = 5;
const drainPriority = 7;
const healPriority = 3;
const retriesRememberedMax = 10_000;

export type ReplicationManagerDependencies = {
  readonly drains: Drains;
  readonly jobs: Jobs;
  readonly copiers: Pick<Copiers, "brings" | "isWaiting" | "forgetLate">;
  readonly registry: WorkerRegistry;
  readonly blockMap: BlockMap;
  readonly files: TreeFiles;
  readonly slices: TimeSlices;
  readonly orders: Pick<WorkerOrders, "settled" | "free" | "pin">;
  readonly namespace: Pick<Namespace, "version" | "replicaRoots">;
  readonly wishes: Wishes;
  /** Files that are nowhere else. */
  readonly kept: Pick<WorkerStorageReplicas, "look" | "forget" | "isWaiting">;
  readonly held: Pick<CachedContents, "has" | "isKnown">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Where the repositories of the Hub are; the usual place, if absent. */
  readonly hubRoot?: Path | undefined;
  readonly limits?: Partial<ReplicationLimits>;
};

type OnlyThere = {
  readonly incarnation: string;
  files: number;
  bytes: number;
  /** Loads that ran when it was drained still bring it files. */
  readonly isFilled: boolean;
};
type Target = { readonly file: FileDescriptor; readonly min: number; readonly max: number };

export class ReplicationManager {
  readonly #deps: ReplicationManagerDependencies;
  readonly #limits: ReplicationLimits;
  #stopping: AbortController | undefined;
  /** Of this term. */
  #pins: PinSync;
  #loop: Promise<void> = Promise.resolve();
  /** Of what the last look saw: the versions that are whole on a drained worker only, in this life of it. */
  #onlyThere = new Map<WorkerId, OnlyThere>();
  #lacking: readonly CopyTask[] = [];
  #targets: readonly Target[] = [];
  #targetsVersion = -1;
  /** What has a replica target of its own. */
  #targetRoots: readonly Path[] = [];
  #following: Promise<void> = Promise.resolve();
  #changes = 0;
  /** In this look for stores and for the journal, which costs this master nothing. */
  #waitedMs = 0;
  #lostMs = 0;
  /** Loads that run, with the names of their tasks. */
  readonly #jobs = new Map<JobId, Pick<CopyTask, "name" | "wish">>();
  /** Paths of which the log says already that nobody has room for more copies. */
  readonly #lackingSaid = new Set<Path>();
  /** Monotonic times before which a task is not tried again, by its name. */
  readonly #retryMs = new Map<string, number>();

  constructor(dependencies: ReplicationManagerDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...replicationLimits, ...dependencies.limits };
    this.#pins = new PinSync(dependencies);
    dependencies.blockMap.onChange(() => void this.#changes++);
  }

  start(): void {
    const { drains, registry, clock } = this.#deps;
    // Workers that were lost with the masters have as much time to come back as others.
    this.#lostMs = clock.monotonicMs();
    this.#stopping = new AbortController();
    this.#pins = new PinSync(this.#deps);
    this.#jobs.clear();
    this.#retryMs.clear();
    this.#targetsVersion = -1;
    this.#changes++;
    drains.load();
    registry.setDraining(drains.workers);
    this.#deps.kept.forget();
    this.#deps.wishes.begin();
    // What the leader before was about to tell them may not have arrived.
    this.tellPins();
    this.#loop = this.#run(this.#stopping.signal);
    this.#following = this.#follow(this.#stopping.signal);
  }

  async stop(): Promise<void> {
    this.#stopping?.abort(new HeadpondError("cancelled", "this master leads no more"));
    this.#stopping = undefined;
    this.#deps.wishes.end();
    await Promise.all([this.#loop, this.#following]);
  }

  /** Somebody has pinned something, or taken a pin away: the holders are about to hear of it. */
  pinsChanged(): void {
    this.#pins.noteChange();
  }

  /** What is pinned has changed in ways that nobody told the workers. */
  tellPins(): void {
    this.#pins.noteChange();
    for (const worker of this.#deps.registry.serving()) this.workerLive(worker);
  }

  workerLive(worker: RegisteredWorker): void {
    const signal = this.#stopping?.signal;
    this.#changes++;
    if (signal === undefined) return;
    this.#pins.tell(worker.id, signal).catch((error: unknown) => {
      if (!signal.aborted) this.#deps.logger.warn("a worker was not told what is pinned", { worker: worker.id, error });
    });
  }

  workerLost(): void {
    this.#changes++;
    this.#lostMs = this.#deps.clock.monotonicMs();
  }

  /** Durable when it resolves; the copies are made in the background. Throws `not-found`. */
  async drain(worker: WorkerId): Promise<DrainStatus> {
    const { drains, registry } = this.#deps;
    if (registry.get(worker) === undefined && drains.startedMs(worker) === undefined) {
      const known = [...registry.all()].map(({ id }) => id).sort();
      throw new HeadpondError("not-found", `there is no worker ${worker}: there are ${known.join(", ") || "none"}`);
    }
    await drains.add(worker);
    registry.setDraining(drains.workers);
    await this.#look(this.#stopping?.signal ?? AbortSignal.abort(new HeadpondError("not-leader", "no leader")));
    return this.status(worker);
  }

  /** It is given blocks again. */
  async undrain(worker: WorkerId): Promise<DrainStatus> {
    const { drains, registry } = this.#deps;
    await drains.remove(worker);
    registry.setDraining(drains.workers);
    this.#onlyThere.delete(worker);
    this.#changes++;
    return this.status(worker);
  }

  statuses(): DrainStatus[] {
    return [...this.#deps.drains.workers].sort().map((worker) => this.status(worker));
  }

  status(worker: WorkerId): DrainStatus {
    const { drains, registry } = this.#deps;
    const startedMs = drains.startedMs(worker);
    const none = { files: 0, bytes: 0, jobs: [], problems: [] };
    if (startedMs === undefined) return { worker, state: "live", ...none };
    if (!isServing(registry.get(worker)?.state)) return { worker, state: "away", startedMs, ...none };
    const { incarnation } = registry.get(worker) ?? {};
    const seen = this.#onlyThere.get(worker);
    const { files, bytes } = seen ?? none;
    const problems = this.#lacking.map(
      ({ path, bytes: size, lacking }) =>
        `${path}: no worker has room for ${lacking === 1 ? "a copy" : `${lacking} copies`} of ${formatBytes(size)}`,
    );
    if (seen?.isFilled === true)
      problems.push("loads that run still bring it files: they end, or are cancelled, first");
    const isDrained = seen?.incarnation === incarnation && files === 0 && !seen?.isFilled;
    const state = isDrained ? "drained" : "draining";
    return { worker, state, startedMs, files, bytes, jobs: [...this.#jobs.keys()], problems };
  }

  async #run(signal: AbortSignal): Promise<void> {
    const { clock, logger } = this.#deps;
    let seenChanges = -1;
    /** Of the last three looks: one may have waited for a machine that had others to serve, and is no measure. */
    let costsMs: readonly number[] = [0, 0, 0];
    while (!signal.aborted) {
      // Whoever waits for workers costs nothing: to rest for that would leave a new leader idle for half a minute.
      await this.#deps.orders.settled;
      const beganMs = clock.monotonicMs();
      let hasLooked = false;
      try {
        const isHealing = beganMs - this.#lostMs <= this.#limits.healAfterMs + 2 * this.#limits.intervalMs;
        const isFilled = [...this.#onlyThere.values()].some((worker) => worker.isFilled);
        const isWaiting =
          isFilled ||
          this.#jobs.size > 0 ||
          this.#lacking.length > 0 ||
          this.#retryMs.size > 0 ||
          isHealing ||
          this.#deps.copiers.isWaiting ||
          this.#deps.kept.isWaiting ||
          this.#deps.wishes.isWaiting;
        if (seenChanges !== this.#changes || isWaiting || this.#targetsVersion !== this.#deps.namespace.version) {
          seenChanges = this.#changes;
          hasLooked = true;
          await this.#look(signal);
        }
      } catch (error) {
        if (signal.aborted) return;
        if (!isHeadpondError(error)) throw error;
        logger.warn("upkeep: a look failed, it is tried again", { error });
      }
      const costMs = clock.monotonicMs() - beganMs - this.#waitedMs;
      this.#waitedMs = 0;
      if (hasLooked) costsMs = [...costsMs.slice(1), costMs];
      const [, usualMs = 0] = hasLooked ? costsMs.toSorted((a, b) => a - b) : [];
      await clock.sleep(Math.max(this.#limits.intervalMs, usualMs * restPerCost), signal).catch(() => {});
    }
  }

  /** Their stores are asked no more often than their mounts say, and never for most of the time. One that is slow holds up no other. */
  async #follow(signal: AbortSignal): Promise<void> {
    const { files, clock } = this.#deps;
    /** When each was looked at last, until when its store is left alone for that, and which mounts it had. */
    let looked = new Map<Path, { readonly atMs: number; readonly restMs: number; readonly mounts: string }>();
    const busy = new Set<Path>();
    while (!signal.aborted) {
      const roots = new Set([...this.#targetRoots, ...this.#deps.wishes.roots]);
      looked = new Map([...looked].filter(([root]) => roots.has(root)));
      for (const root of roots) {
        if (busy.size >= followedAtOnce) break;
        const beganMs = clock.monotonicMs();
        const maxAgeMs = files.maxAgeMs(root);
        if (maxAgeMs === Number.POSITIVE_INFINITY || busy.has(root)) continue;
        const mounts = files.mountsOf(root);
        const last = looked.get(root);
        if (last?.mounts === mounts && Math.max(last.atMs + maxAgeMs, last.restMs) > beganMs) continue;
        busy.add(root);
        void this.#followOne(root, maxAgeMs, signal).then(() => {
          const nowMs = clock.monotonicMs();
          looked.set(root, { atMs: beganMs, restMs: nowMs + (nowMs - beganMs) * followRestPerCost, mounts });
          busy.delete(root);
        });
      }
      await clock.sleep(this.#limits.intervalMs, signal).catch(() => {});
    }
  }

  /** Never rejects. */
  async #followOne(root: Path, maxAgeMs: number, signal: AbortSignal): Promise<void> {
    try {
      // Others may have looked a moment ago.
      await this.#deps.files.follow(root, signal, { maxAgeMs: maxAgeMs / 2 });
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (signal.aborted || error.code === "not-found") return;
      this.#deps.logger.warn("upkeep: a directory cannot be looked at now", { root, error });
    }
  }

  async #look(signal: AbortSignal): Promise<void> {
    const { clock, copiers, drains } = this.#deps;
    copiers.forgetLate();
    await this.#noteEnded();
    const isHealTime = clock.monotonicMs() - this.#lostMs >= this.#limits.healAfterMs;
    const kept = await this.#deps.kept.look(isHealTime, drains.workers.size > 0, signal);
    const lastCopies = await this.#lastCopies(kept, signal);
    await this.#refreshTargets(signal);
    const tooFew: Wanted[] = isHealTime ? this.#targets.map(({ file, min }) => ({ file, copies: min })) : [];
    if (isHealTime) tooFew.push(...kept);
    const drainTasks = this.#plan(lastCopies);
    this.#lacking = drainTasks.filter(({ lacking }) => lacking > 0);
    await this.#ask(drainTasks, drainPriority);
    await this.#ask(this.#plan(tooFew), healPriority);
    await this.#grant(isHealTime, signal);
    if (isHealTime) this.#trim();
  }

  async #grant(isHealTime: boolean, signal: AbortSignal): Promise<void> {
    const { wishes, held, jobs, clock, logger } = this.#deps;
    const beganMs = clock.monotonicMs();
    const wasKnown = held.isKnown;
    const { names, open, costMs } = await wishes.look(signal);
    // Workers that came before were told of no file that it is free.
    if (!wasKnown && held.isKnown) this.tellPins();
    this.#waitedMs += clock.monotonicMs() - beganMs - costMs;
    for (const { id, wish } of jobs.wished()) {
      if (names.has(wish)) continue;
      logger.info("upkeep: what is loaded is not wanted any more", { jobId: id, wish });
      await jobs.cancel(id);
    }
    const tasks = this.planWishes(open.filter(({ isNew }) => isNew || isHealTime));
    wishes.lacking(tasks.filter(({ lacking }) => lacking > 0));
    await this.#ask(tasks, healPriority);
  }

  /** What would have to be loaded now for these. */
  planWishes(wishes: readonly Wish[]): CopyTask[] {
    return wishes.length === 0 ? [] : planWishes(wishes, this.#cluster());
  }

  /** Files that are whole on drained workers and on no other, or `kept` and on too few others. */
  async #lastCopies(kept: readonly Lacking[], signal: AbortSignal): Promise<Wanted[]> {
    const { drains, registry, blockMap, files, slices, jobs } = this.#deps;
    // Of one that has not reported yet, or does not any more, nothing can be said.
    const seen = new Map<WorkerId, OnlyThere>();
    for (const id of drains.workers) {
      const worker = registry.get(id);
      if (!isServing(worker?.state)) continue;
      const isFilled = jobs.promisedBytes(id) > 0;
      seen.set(id, { incarnation: worker?.incarnation ?? "", files: 0, bytes: 0, isFilled });
    }
    const draining = new Set(seen.keys());
    const wanted: Wanted[] = [];
    const isLacking = new Set<FileVersionId>();
    for (const lacking of kept) {
      const counts = lacking.leaving.flatMap((id) => seen.get(id) ?? []);
      for (const count of counts) {
        count.files++;
        count.bytes += lacking.file.sizeBytes;
      }
      if (counts.length > 0) wanted.push(lacking);
      if (counts.length > 0) isLacking.add(lacking.file.id);
    }
    for (let cursor = 0, isFirst = true; draining.size > 0 && (isFirst || cursor > 0); isFirst = false) {
      const { versions, next } = blockMap.slice(cursor, sliceVersions);
      for (const { id: version, inodeId, contentVersion } of versions) {
        if (isLacking.has(version)) continue;
        let place: Place | undefined;
        const holders: WorkerId[] = [];
        let stays = false;
        blockMap.forEachHolder(inodeId, contentVersion, (id, { complete }) => {
          if (!complete) return;
          if (!draining.has(id)) stays = true;
          else holders.push(id);
        });
        if (stays || holders.length === 0) continue;
        const file = files.current(inodeId, contentVersion);
        if (file === undefined) continue;
        for (const id of holders) {
          const count = present(seen.get(id), "a drained holder is counted");
          count.files++;
          count.bytes += file.sizeBytes;
          place ??= registry.get(id)?.address.place;
        }
        if (wanted.length < this.#limits.filesMax) {
          wanted.push({ file, copies: 1, ...(place === undefined ? {} : { near: place }) });
        }
      }
      cursor = next;
      await slices.pause(signal);
    }
    this.#onlyThere = seen;
    return wanted;
  }

  /** Everything that has a replica target of its own or of a directory above it. */
  async #refreshTargets(signal: AbortSignal): Promise<void> {
    const { files, clock, namespace, logger } = this.#deps;
    const { version } = namespace;
    if (version === this.#targetsVersion) return;
    const targets = new Map<FileVersionId, Target>();
    let leftOut = 0;
    const visit = (status: FileStatus): void => {
      if (status.replicas === undefined || status.kind !== "file") return;
      const file = files.describe(status);
      if (file === undefined) return;
      const { min, max } = status.replicas;
      const other = targets.get(file.id);
      // Of files with the same bytes, the one that wants most copies counts.
      if (other !== undefined)
        targets.set(file.id, { file, min: Math.max(min, other.min), max: Math.max(max, other.max) });
      else if (targets.size < this.#limits.filesMax) targets.set(file.id, { file, min, max });
      else leftOut++;
    };
    this.#targetRoots = await namespace.replicaRoots(() => clock.sleep(searchPauseMs, signal));
    for (const root of this.#targetRoots) {
      await files.forEach(root, visit, signal).catch((error: unknown) => {
        // What was removed meanwhile needs no copies any more.
        if (!isHeadpondError(error, "not-found")) throw error;
      });
    }
    if (leftOut > 0) logger.warn("files with a replica target beyond the limit are not looked after", { leftOut });
    this.#targets = [...targets.values()];
    this.#targetsVersion = version;
  }

  #plan(wanted: readonly Wanted[]): CopyTask[] {
    return wanted.length === 0 ? [] : planCopies({ wanted, hubRoot: this.#deps.hubRoot, ...this.#cluster() });
  }

  #cluster(): Omit<CopyInput, "wanted" | "hubRoot"> {
    const { registry, blockMap, jobs, copiers } = this.#deps;
    const workers = registry.live().map(({ id, address, capacityBytes, keptBytes }) => {
      return { id, place: address.place, roomBytes: capacityBytes - keptBytes - jobs.promisedBytes(id) };
    });
    return {
      workers,
      isWhole: (id, { inodeId, contentVersion }) => blockMap.isComplete(id, inodeId, contentVersion),
      isComing: (id, file) => jobs.brings(id, file.id) || copiers.brings(id, file.id),
    };
  }

  async #ask(tasks: readonly CopyTask[], priority: number): Promise<void> {
    const { clock, jobs, logger } = this.#deps;
    for (const { path, bytes, lacking } of tasks) {
      if (lacking === 0) this.#lackingSaid.delete(path);
      else if (!this.#lackingSaid.has(path) && this.#lackingSaid.size < retriesRememberedMax) {
        this.#lackingSaid.add(path);
        logger.warn("upkeep: no worker has room for more copies", { path, bytes, lacking });
      }
    }
    for (const { path, name, workers, bytes, wish, priority: own = priority } of tasks) {
      if (this.#jobs.size >= this.#limits.loadsMax) return;
      if (workers.length === 0 || (this.#retryMs.get(name) ?? 0) > clock.monotonicMs()) continue;
      // Until it is seen to have ended well.
      if (this.#retryMs.size < retriesRememberedMax) {
        this.#retryMs.set(name, clock.monotonicMs() + this.#limits.retryAfterMs);
      }
      const beganMs = clock.monotonicMs();
      try {
        const { job } = await jobs.load({ path, to: `worker=${workers.join("|")}`, priority: own, wish });
        this.#jobs.set(job.id, { name, ...(wish === undefined ? {} : { wish }) });
        logger.info("upkeep: copies are made", { path, workers, bytes, jobId: job.id });
      } catch (error) {
        if (isHeadpondError(error, "not-leader")) throw error;
        logger.warn("upkeep: copies cannot be made now", { path, workers, error: toHeadpondError(error).message });
      } finally {
        this.#waitedMs += clock.monotonicMs() - beganMs;
      }
    }
  }

  async #noteEnded(): Promise<void> {
    const { clock, jobs, logger, wishes } = this.#deps;
    for (const [id, { name, wish }] of this.#jobs) {
      if (jobs.isOutdated(id)) {
        logger.info("upkeep: what is copied was replaced, or removed", { jobId: id });
        await jobs.cancel(id);
      }
      // Jobs that ended long ago are forgotten.
      const job = jobs.find(id);
      const state = job?.state;
      if (state === "running" || state === "planning") continue;
      this.#jobs.delete(id);
      if (wish !== undefined && job !== undefined) wishes.ended(wish, job);
      if (state === "succeeded") this.#retryMs.delete(name);
    }
    const nowMs = clock.monotonicMs();
    for (const [name, untilMs] of this.#retryMs) if (untilMs <= nowMs) this.#retryMs.delete(name);
  }

  #trim(): void {
    if (this.#targets.length === 0) return;
    const { registry, blockMap, jobs, orders, files, logger } = this.#deps;
    const rooms = new Map(registry.live().map(({ id, capacityBytes, usedBytes }) => [id, capacityBytes - usedBytes]));
    const isWanted = new Set(jobs.runningVersions());
    const held = this.#targets
      .filter(({ file }) => !isWanted.has(file.id) && !this.#deps.held.has(file.id) && !files.isKept(file))
      .map(({ file, max }) => ({
        file,
        max,
        holders: [...rooms.keys()].filter((id) => blockMap.isComplete(id, file.inodeId, file.contentVersion)),
      }));
    const surplus = surplusCopies(held, (id) => rooms.get(id) ?? 0, this.#deps.hubRoot);
    if (surplus.size === 0) return;
    const counts = Object.fromEntries([...surplus].map(([id, versions]) => [id, versions.length]));
    logger.info("upkeep: there are more copies than the target allows", { files: counts });
    orders.free(surplus);
  }
}
