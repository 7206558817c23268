/**
 * Decides what drains copy, and reports their status. The replication manager plans and starts the loads.
 *
 *     a sole copy (sole-copies.ts)     may evict    if it is not copied
 *     current and kept                 yes          the drain waits
 *     current, not kept                no           `leftToStore`
 *     replaced and served              yes          the drain waits
 *     replaced, otherwise kept         yes          `lastCopies`
 *     earlier, not kept                -            `leftToStore`
 *     overwritten, not kept            -            `lastCopies`
 *
 * A copy that its receiver has evicted is not made again. A new leader does not know those, but finds no free space.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { DrainStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, ignoring } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { type FileVersionId, type JobId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { Terms } from "../state/term.ts";
import type { MapChange } from "../workers/block-map.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";
import { isServing, type RegisteredWorker } from "../workers/worker-registry.ts";
import { mergeByModel, splitBySubsets } from "./copies.ts";
import { type CopyTask, type Demand, drainPriority, fileDemand, isForDrain } from "./demand.ts";
import type { DrainRequests } from "./drain-requests.ts";
import { HeardWorkers } from "./heard-workers.ts";
import { findSoleCopies, nameVersions, type SoleCopy, type SoleCopyDependencies } from "./sole-copies.ts";
import type { UnderReplicated } from "./worker-storage-replicas.ts";

const copiesRememberedMax = 1_000_000;
/** In a large fleet some worker is always silent, or just lost. */
const unheardWaitMs = 60_000;

type Dependencies = SoleCopyDependencies & {
  readonly terms: Terms;
  readonly requests: DrainRequests;
  readonly known: Pick<KnownWorkers, "missing">;
  readonly jobs: Pick<Jobs, "promisedBytes" | "isPlanningForDrain">;
  readonly orders: Pick<WorkerOrders, "pushListSoon">;
  readonly clock: Clock;
  readonly hubRoot?: Path | undefined;
};

type Planner = {
  /** Files per pass that may evict. */
  readonly filesMax: number;
  /** Lost workers have had their time to return, with the copies that they have received. */
  readonly isSteady: boolean;
  /** Whether a load of a drain is running. Its files then count both as used and as reserved space. */
  readonly isCopying: () => boolean;
  readonly plan: (demands: readonly Demand[], spaceOf?: (worker: RegisteredWorker) => number) => CopyTask[];
};

type Progress = Pick<
  DrainStatus,
  "files" | "bytes" | "problems" | "overwrittenFiles" | "lastCopies" | "leftToStore"
> & {
  readonly incarnation: string;
  /** The workers whose copies it relies on, with their incarnations. */
  readonly others: ReadonlyMap<WorkerId, string | undefined>;
};

/** `drain`: its worker and start. */
type Attempt = { readonly drain: string; outcome?: "evicted" | "failed" };

class TermState {
  /** Per draining worker that serves, as of the last pass. */
  progress = new Map<WorkerId, Progress>();
  hasTasks = false;
  /** Since when evictable models have waited for workers that are silent or lost. */
  unheardSinceMs: number | undefined;
  readonly attempts = new BoundedMap<FileVersionId, Attempt>({ entriesMax: copiesRememberedMax });
}

export class Drains {
  readonly #deps: Dependencies;
  readonly #state: () => TermState;
  readonly #heard: () => HeardWorkers;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#state = dependencies.terms.local(() => new TermState());
    this.#heard = dependencies.terms.local(() => new HeardWorkers(dependencies));
    dependencies.blockMap.onChange((change) => this.#noteChange(change));
  }

  get workers(): ReadonlySet<WorkerId> {
    return this.#deps.requests.workers;
  }

  get hasServingWorker(): boolean {
    return this.#state().progress.size > 0;
  }

  /** Whether a further pass may get on without a change in any cache. */
  get isWaiting(): boolean {
    const { hasTasks, progress } = this.#state();
    return hasTasks || [...progress.values()].some(({ files, problems }) => files + problems.length > 0);
  }

  /** Call when this master becomes leader. */
  load(): void {
    this.#deps.requests.load();
    this.#deps.registry.setDraining(this.workers);
    this.#heard().doubtAll();
  }

  /** Durable when it resolves. Throws `not-found`. */
  async add(worker: WorkerId): Promise<void> {
    const { requests, registry } = this.#deps;
    if (requests.startedMs(worker) !== undefined) return;
    if (registry.get(worker) === undefined) {
      const known = [...registry.all()].map(({ id }) => id).sort();
      throw new HeadpondError("not-found", `there is no worker ${worker}: there are ${known.join(", ") || "none"}`);
    }
    await requests.add(worker);
    this.#heard().doubtAll();
    this.#announce(worker);
  }

  async remove(worker: WorkerId): Promise<void> {
    await this.#deps.requests.remove(worker);
    this.#announce(worker);
  }

  /** `jobs`: the running replication loads. */
  status(worker: WorkerId, jobs: JobId[]): DrainStatus {
    const { requests, registry } = this.#deps;
    const startedMs = requests.startedMs(worker);
    const none = { files: 0, bytes: 0, jobs: [], problems: [] };
    if (startedMs === undefined) return { worker, state: "live", ...none };
    const own = registry.get(worker);
    if (own === undefined || !isServing(own.state)) return { worker, state: "away", startedMs, ...none };
    const progress = this.#state().progress.get(worker);
    if (progress === undefined) return { worker, state: "draining", startedMs, ...none, jobs };
    const { incarnation, others, ...seen } = progress;
    const problems = [...seen.problems, ...this.#obstacles(own)];
    if (seen.files + problems.length === 0) problems.push(...this.#unheard(others));
    const isDone =
      incarnation === own.incarnation && seen.files + problems.length === 0 && own.uploads?.refusesNew !== false;
    return { worker, state: isDone ? "drained" : "draining", startedMs, ...seen, jobs, problems };
  }

  /** A load of this demand has failed, and not for the loss of its worker. */
  noteFailed(demand: Demand): void {
    if (!isForDrain(demand)) return;
    for (const attempt of demand.files.flatMap(({ id }) => this.#state().attempts.get(id) ?? []))
      attempt.outcome ??= "failed";
  }

  /**
   * Updates the progress, and returns the loads to start. Of a worker that is merely leaving, only `workers://` files
   * with too few replicas elsewhere are copied: the rest can be fetched again.
   */
  async pass(underReplicated: readonly UnderReplicated[], planner: Planner, signal: AbortSignal): Promise<CopyTask[]> {
    const { registry, jobs, held, hubRoot } = this.#deps;
    // Before the scan, which misses what a load or a restart brings later.
    const draining = [...this.workers].flatMap((id) => {
      const { state, incarnation = "" } = registry.get(id) ?? {};
      const waits = held.isKnown ? [] : ["the leader has yet to evaluate its policies"];
      if (jobs.promisedBytes(id) > 0)
        waits.push("loads are still running on this worker: wait for them, or cancel them");
      return isServing(state) ? { id, incarnation, waits } : [];
    });
    const replicas = underReplicated.filter(({ leaving }) => leaving.length > 0);
    const replicaIds = new Set(replicas.map(({ file }) => file.id));
    const { copies, others } = await findSoleCopies(new Set(draining.map(({ id }) => id)), this.#deps, signal);
    const sole = copies.filter(({ file }) => !replicaIds.has(file.id));
    const wanted = sole.filter((copy) => this.#isWanted(copy));
    const { tasks, blocked, skipped } = await this.#plan(replicas, wanted, planner, signal);
    const pending = new Set(wanted.filter((copy) => isRequired(copy) || !skipped.has(copy.file.id)));
    const progress = new Map<WorkerId, Progress>();
    for (const { id, incarnation, waits } of draining) {
      const own = sole.filter(({ holders }) => holders.includes(id));
      const open = [
        ...replicas.filter(({ leaving }) => leaving.includes(id)),
        ...own.filter((copy) => pending.has(copy)),
      ];
      const { lost = [], left = [] } = Object.groupBy(
        own.filter((copy) => !pending.has(copy)),
        ({ isKept, kind }) => (kind === "overwritten" || (isKept && kind === "earlier") ? "lost" : "left"),
      );
      progress.set(id, {
        incarnation,
        others,
        files: open.length,
        bytes: open.reduce((sum, { file }) => sum + file.sizeBytes, 0),
        problems: [...(open.length > 0 ? blocked.map(describeShortage) : []), ...waits],
        ...defined({
          overwrittenFiles: lost.filter(({ kind, isKept }) => isKept && kind === "overwritten").length || undefined,
          lastCopies: nameVersions(lost, hubRoot),
          leftToStore: nameVersions(left, hubRoot),
        }),
      });
    }
    Object.assign(this.#state(), { progress, hasTasks: tasks.length > 0 });
    return tasks;
  }

  /** `blocked`: the tasks that the drains wait for, and that fit nowhere. `skipped`: the files of the other such tasks. */
  async #plan(
    replicas: readonly UnderReplicated[],
    wanted: readonly SoleCopy[],
    { plan, filesMax, isSteady, isCopying }: Planner,
    signal: AbortSignal,
  ) {
    const { registry, known, jobs, clock } = this.#deps;
    const demandOf = ({ file, holders: [holder], commits }: SoleCopy): Demand => ({
      ...fileDemand(file, 1, drainPriority, holder && registry.get(holder)?.address.place),
      version: commits.at(-1),
    });
    const required = await this.#byModel([
      ...replicas.map(({ demand }) => ({ ...demand, priority: drainPriority })),
      ...wanted
        .filter(({ kind, isKept }) => kind === "current" && isKept)
        .slice(0, filesMax)
        .map(demandOf),
    ]);
    const replaced = wanted.filter(({ kind }) => kind !== "current");
    const served = replaced.filter(isRequired).map(demandOf);
    const earlier = replaced.filter((copy) => !isRequired(copy)).map(demandOf);
    const optional: Demand[] = [];
    const evictable = wanted.filter(({ isKept }) => !isKept);
    for (const [version, [copy]] of Map.groupBy(evictable, ({ version }) => version)) {
      if (version !== undefined && copy !== undefined)
        optional.push({ ...demandOf(copy), ...version, isWholeVersion: true });
    }
    for (const demand of await this.#byModel(evictable.filter(({ version }) => version === undefined).map(demandOf)))
      optional.push(await this.#withAllFiles(demand, signal));

    const heard = this.#heard();
    const receivers = registry.live();
    const first = plan([...required, ...served, ...earlier]);
    // The space of the first ones is reserved only when they have started.
    const isClear = !jobs.isPlanningForDrain && first.every(({ workers }) => workers.length === 0);
    const rest = isClear ? plan(optional, (worker) => (heard.isHeard(worker) ? heard.freeBytes(worker) : -1)) : [];
    const all = [...first, ...rest];
    const mayBeSkipped = new Set(receivers.length === 0 ? [] : [...earlier, ...optional]);
    const lacking = all.filter((task) => task.lacking > 0);
    const blocked = lacking.filter(({ demand }) => !mayBeSkipped.has(demand));
    // Otherwise there may be more space, or nearer space, than it seems.
    const areAllHeard =
      (isSteady || known.missing().every((id) => this.workers.has(id))) &&
      receivers.every((worker) => heard.isHeard(worker));
    const [state, nowMs] = [this.#state(), clock.monotonicMs()];
    state.unheardSinceMs = areAllHeard || mayBeSkipped.size === 0 ? undefined : (state.unheardSinceMs ?? nowMs);
    const areHeard = areAllHeard || nowMs - (state.unheardSinceMs ?? nowMs) >= unheardWaitMs;
    const isCertain = areHeard && !isCopying() && !receivers.some((worker) => heard.hasUnreportedCopy(worker));
    const unfit = isCertain ? lacking.filter(({ demand }) => mayBeSkipped.has(demand)) : [];
    return {
      tasks: (areHeard ? all : first).filter(({ workers, demand }) => workers.length > 0 || !mayBeSkipped.has(demand)),
      blocked,
      skipped: new Set(unfit.flatMap(({ demand }) => demand.files.map(({ id }) => id))),
    };
  }

  /** Whether a copy is still to be made. Notes the attempt. */
  #isWanted(copy: SoleCopy): boolean {
    const { file, holders, kind, isKept, commits } = copy;
    if (kind !== "current" && (!isKept || commits.length === 0)) return false;
    if (kind === "current" && this.#deps.files.isInWorkerStorage(file)) return true;
    const { attempts } = this.#state();
    const drains = holders.map((id) => `${id} ${this.#deps.requests.startedMs(id)}`);
    if (!drains.includes(attempts.get(file.id)?.drain ?? "")) attempts.set(file.id, { drain: drains[0] ?? "" });
    const outcome = attempts.get(file.id)?.outcome;
    return outcome === undefined || (outcome === "failed" && isRequired(copy));
  }

  #noteChange({ worker: id, version, before, after, wasPinned }: MapChange): void {
    // Also before a new leader's first pass, when an earlier leader's copy may arrive.
    if (this.workers.size === 0 || before.complete === after.complete) return;
    const { registry, namespace } = this.#deps;
    const worker = registry.get(id);
    // The files of a lost or restarted worker were not evicted.
    if (worker?.state !== "live" || worker.sink === undefined) return;
    // The report may have files that its last heartbeat has not counted.
    if (worker.isReporting) return this.#heard().doubt(worker);
    const attempt = this.#state().attempts.get(version.id);
    if (after.complete)
      this.#heard().noteArrival(worker, namespace.places(version.id, 1)[0]?.sizeBytes ?? 0, attempt !== undefined);
    else if (attempt !== undefined && !wasPinned) attempt.outcome = "evicted";
  }

  #announce(worker: WorkerId): void {
    this.#deps.registry.setDraining(this.workers);
    this.#deps.orders.pushListSoon();
    this.#state().progress.delete(worker);
  }

  #unheard(others: Progress["others"]): string[] {
    const unheard = [...others].filter(([id, incarnation]) => {
      const worker = this.#deps.registry.get(id);
      return worker === undefined || worker.incarnation !== incarnation || !this.#heard().isHeard(worker);
    });
    return unheard.slice(0, 1).map(([id]) => `waiting for a heartbeat of ${id}, which has copies of its files`);
  }

  #obstacles({ id, uploads }: RegisteredWorker): string[] {
    const problems: string[] = [];
    if (uploads !== undefined && uploads.count > 0) {
      const which = uploads.count === 1 ? "1 multipart upload has" : `${uploads.count} multipart uploads have`;
      problems.push(`${which} yet to move to another worker with an S3 gateway and enough space`);
    }
    const unarchived = this.#unarchivedOnlyOn(id);
    if (unarchived > 0) {
      const versions = formatCount(unarchived, "overwritten file version");
      problems.push(`an archive still needs ${versions} from this worker: wait with \`headpond fs persist\``);
    }
    return problems;
  }

  /** Overwritten versions in an archive's backlog have no path, so no load can copy them to another worker. */
  #unarchivedOnlyOn(worker: WorkerId): number {
    const { namespace, blockMap, registry } = this.#deps;
    return namespace.archives.superseded().filter(({ id }) => {
      const { inodeId, contentVersion } = parseFileVersionId(id);
      const has = (holder: WorkerId): boolean => blockMap.isComplete(holder, inodeId, contentVersion);
      const stays = (holder: WorkerId): boolean => registry.get(holder)?.state === "live" && has(holder);
      return has(worker) && !blockMap.holders(inodeId, contentVersion).some(stays);
    }).length;
  }

  /** One demand per model, limited to the draining workers' selections, unless one has the whole model. */
  async #byModel(demands: readonly Demand[]): Promise<readonly Demand[]> {
    if (demands.length === 0) return demands;
    const { models, blockMap, hubRoot } = this.#deps;
    const isDraining = ({ files }: Pick<Demand, "files">): boolean =>
      [...this.workers].some((id) => files.every((file) => blockMap.isComplete(id, file.inodeId, file.contentVersion)));
    const byPath = new Map((await models.cached()).map((model) => [model.path, model]));
    return mergeByModel(demands, hubRoot).flatMap((demand) => {
      const model = byPath.get(demand.path);
      const subsets = model?.subsets.filter(isDraining) ?? [];
      return model === undefined || subsets.length === 0 || isDraining(model)
        ? demand
        : splitBySubsets(demand, subsets);
    });
  }

  /** The load of a model's path also needs space for the files that are not demanded. */
  async #withAllFiles(demand: Demand, signal: AbortSignal): Promise<Demand> {
    if (demand.selection !== undefined || demand.files.length === 1) return demand;
    const { files } = this.#deps;
    const all = new Map(demand.files.map((file) => [file.id, file]));
    const visit = (status: FileStatus): void => {
      const file = files.describe(status);
      if (file !== undefined) all.set(file.id, file);
    };
    await files.forEach(demand.path, visit, signal).catch(ignoring("not-found"));
    return { ...demand, files: [...all.values()] };
  }
}

function isRequired({ kind, isKept, isServed }: SoleCopy): boolean {
  return kind === "current" ? isKept : isServed === true;
}

function describeShortage({ path, bytes, lacking }: CopyTask): string {
  return `${path}: no worker has room for ${lacking === 1 ? "a copy" : `${lacking} copies`} of ${formatBytes(bytes)}`;
}
