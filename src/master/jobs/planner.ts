/**
 * Turns a load request into a planned job: syncs the path, collects its files and chooses workers. An impossible load
 * is stored as a failed job with its reason, so every retry of the request gets the same error.
 */

import { defined } from "../../base/defined.ts";
import { locationOfPlace } from "../../base/egress/prices.ts";
import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, JobId, WorkerId } from "../../base/ids.ts";
import { inProgressRetryMs, isInProgress } from "../../base/in-progress.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import type { LoadEstimate } from "../../base/models/estimate.ts";
import { verificationOf } from "../../base/models/export-problems.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import type { PlannedBase } from "../../base/models/planned-base.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { parsePlaceSelector } from "../../base/place.ts";
import { driveStalled, outOfService } from "../../base/status/problem-codes.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { type Clock } from "../../io/clock.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { Manifests } from "../models/manifests.ts";
import { selectedInTree, sizeOf, unmatchedPatterns } from "../models/subsets.ts";
import type { JobFiles } from "../models/tree-files.ts";
import {
  type BaseModel,
  type JobDocument,
  type JobSeed,
  type LoadedCommit,
  packVersions,
  unplanned,
  writeJobDocument,
} from "../state/job-document.ts";
import type { Proposer } from "../state/proposer.ts";
import type { TeamSpace } from "../state/team-space.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { type CommitFiles } from "./commit-files.ts";
import type { EncodingSurvey, Survey } from "./encoding-survey.ts";
import { type EstimateInputs, estimateLoad } from "./estimate.ts";
import { isStart } from "./job-work.ts";
import { LoadPlanner, type LoadRates, notLive, type PlannedWorker } from "./load-planner.ts";
import type { LoadPrices } from "./load-price.ts";
import { loadingWorkers } from "./status.ts";

/** Larger loads get no estimate for `weights: "auto"` and no check of their patterns, because both are computed without yielding. */
const autoEstimateFilesMax = 10_000;
/** The first of them may have been under way when the space became free. */
const awaitedHeartbeats = 2;
const spacePollMs = 50;

export type JobPlannerDependencies = {
  /** The models among these files. */
  readonly rootsOf: (files: readonly FileDescriptor[]) => ReadonlySet<Path>;
  /** Records the selection of a load, so that its files count as READY, and pins those given. */
  readonly selections: { add(path: Path, selection: FileSelection, pinned: readonly Path[]): Promise<void> };
  readonly proposer: Proposer;
  readonly clock: Clock;
  readonly files: JobFiles;
  /** If absent, only current files can be loaded. */
  readonly commits?: CommitFiles;
  /** If absent, a model is loaded even if it is not whole. */
  readonly manifests?: Pick<Manifests, "requireWhole">;
  readonly registry: WorkerRegistry;
  readonly blockMap: BlockMap;
  readonly orders: Pick<WorkerOrders, "settled">;
  readonly slices: TimeSlices;
  readonly rates?: LoadRates | undefined;
  /** The cluster-wide origin rate limit for a path; undefined if unlimited. */
  readonly originBudgetOf?: (path: Path) => number | undefined;
  /** Current prices. If absent, all traffic is free. */
  readonly prices?: () => LoadPrices;
  /** If absent, plans expect no saving from encoding, and loads have no base. */
  readonly survey?: Pick<EncodingSurvey, "of">;
  /** If absent, no team has a quota. */
  readonly quotas?: TeamSpace;
  /** The files for which running jobs reserve space on a worker. */
  readonly promisedFiles?: (worker: WorkerId) => readonly FileDescriptor[];
};

export type Planned =
  | { readonly ok: true; readonly document: JobDocument }
  | { readonly ok: false; readonly document: JobDocument; readonly error: Error };

type Wanted = {
  readonly version?: LoadedCommit | undefined;
  readonly path: Path;
  readonly to: string;
  readonly selection?: FileSelection | undefined;
  readonly base?: BaseModel | undefined;
  readonly team?: string | undefined;
  readonly policyTeam?: string | undefined;
  /** Listings that began after this monotonic time are fresh enough. */
  readonly listedSinceMs?: number | undefined;
};

/** The team of a load, and why the load would exceed its quota on a worker. */
type Charge = { readonly team: string | undefined; check: (worker: WorkerId) => string | undefined };

/** The fields of a job's document that its plan determines. */
export type PlannedFields = Pick<JobDocument, "plan" | "versions" | "baseFiles">;

type Outcome = {
  readonly plan: LoadPlan;
  readonly files: readonly FileDescriptor[];
  readonly selected: readonly FileDescriptor[];
  readonly planner: LoadPlanner;
  readonly rates: LoadRates;
  readonly survey: Survey | undefined;
};

type Accepted = { readonly workers: ReadonlySet<WorkerId>; readonly files: readonly FileDescriptor[] };

export class JobPlanner {
  readonly #deps: JobPlannerDependencies;
  readonly #filesMax: number;
  /** Accepted plans that are not running yet. Their space is already reserved. */
  readonly #accepted = new Set<Accepted>();

  constructor(dependencies: JobPlannerDependencies, filesMax: number) {
    this.#deps = dependencies;
    this.#filesMax = filesMax;
  }

  /** The candidate workers and their capacity. A leaving worker is one only if `to` names it, e.g. for a pod's volume. */
  #plannedWorkers(to: string, charge: Charge): PlannedWorker[] {
    const { registry, quotas } = this.#deps;
    const selector = parsePlaceSelector(to);
    const named = selector.kind === "workers" ? registry.leaving().filter(({ id }) => selector.ids.includes(id)) : [];
    return [...registry.live(), ...named].map((worker) => {
      const { id, address, labels, capacityBytes, keptBytes, fileBytesMax, encodes } = worker;
      return {
        id,
        place: address.place,
        labels,
        capacityBytes,
        hasFailedDrive: worker.problems.some((problem) => problem.includes(outOfService)),
        hasStalledDrive: worker.problems.some((problem) => problem.includes(driveStalled)),
        keptBytes,
        quotaProblem: () => charge.check(id),
        owners: () => quotas?.owners(id, charge.team),
        encodes,
        promisedBytes: (except) => this.#promisedBytes(id, except),
        ...defined({ fileBytesMax }),
      };
    });
  }

  /** Whether a load has failed with this reason only because named workers were absent, and all of them are live now. */
  haveWorkersReturned(to: string, reason: string | undefined): boolean {
    const selector = reason?.endsWith(notLive) === true ? parsePlaceSelector(to) : undefined;
    const isLive = (id: string): boolean => this.#deps.registry.get(id as WorkerId)?.state === "live";
    return selector?.kind === "workers" && selector.ids.every(isLive);
  }

  /** A dry run. Throws `not-found` and similar errors, but not for the problems that the plan lists. */
  async preview(wanted: Wanted, signal: AbortSignal | undefined): Promise<LoadPlan> {
    return (await this.#plan(wanted, signal)).plan;
  }

  /** Throws like `preview`, and also if there are no files or no worker matches. */
  async estimate(
    wanted: Wanted,
    given: Omit<EstimateInputs, "planner" | "rates" | "queuedBytes"> & {
      readonly queuedBytes: (worker: WorkerId, files: readonly FileDescriptor[]) => number;
    },
    signal: AbortSignal | undefined,
  ): Promise<LoadEstimate> {
    const { plan, files, planner, rates } = await this.#plan(wanted, signal);
    if (plan.files === 0 || plan.workers.length === 0) planner.refuseProblems(plan);
    const queuedBytes = (worker: WorkerId): number => given.queuedBytes(worker, files);
    const { path, bytes, base } = plan;
    const { registry, blockMap } = this.#deps;
    // Pinned files stay complete in the block map while they are verified.
    const unverifiedBytes = (worker: WorkerId): number =>
      verificationOf(registry.get(worker)?.exportProblems, path) === undefined
        ? distinctBytes(files.filter((file) => !blockMap.isComplete(worker, file.inodeId, file.contentVersion)))
        : bytes;
    const estimate = estimateLoad({ ...given, planner, rates, queuedBytes, unverifiedBytes });
    return { path, bytes, ...estimate, ...defined({ base }) };
  }

  /**
   * Makes a plan and calls `begin` with it, reserving its space meanwhile. Throws if the plan has problems. Pins the
   * path only after it is known to exist and to fit.
   */
  async plan<T>(
    { path, to, pin, selection, base, team, policyTeam, version, listedSinceMs }: Wanted & { readonly pin: boolean },
    signal: AbortSignal | undefined,
    begin: (planned: PlannedFields, files: readonly FileDescriptor[]) => Promise<T>,
  ): Promise<T> {
    const { proposer, selections, quotas } = this.#deps;
    using reserved = new DisposableStack();
    let accepted: Accepted | undefined;
    const accept = (plan: LoadPlan, files: readonly FileDescriptor[]): void => {
      if (team !== undefined && quotas !== undefined) {
        if (pin) reserved.use(quotas.reservePin(team, path, files));
        const workers = new Set(plan.workers);
        reserved.use(quotas.reserve({ team, kind: "load", path, filesOn: (id) => (workers.has(id) ? files : []) }));
      }
      accepted = { workers: new Set(loadingWorkers(plan)), files };
      this.#accepted.add(accepted);
    };
    try {
      const { plan, files, selected, survey } = await this.#plan(
        { path, to, selection, base, team, policyTeam, version, listedSinceMs },
        signal,
        accept,
      );
      if (pin) await quotas?.recordPin(team, path, selection);
      const planned = { plan, versions: packVersions(files), ...baseFilesOf(survey) };
      if (selection !== undefined) await selections.add(path, selection, pin ? selected.map((file) => file.path) : []);
      else if (pin) await proposer.propose({ kind: "pin", path, pinned: true, timeMs: proposer.nowMs() });
      if (!pin) return await begin(planned, files);
      return await begin(
        planned,
        files.map((file) => ({ ...file, pinned: true })),
      );
    } finally {
      if (accepted !== undefined) this.#accepted.delete(accepted);
    }
  }

  /**
   * Plans a seed and calls `begin`, or records the failure. Resolves when either is durable, and waits while the
   * journal refuses them: a seed that stays would run under the next leader. `stopping` signals loss of leadership;
   * `cancelling` signals cancellation of the job.
   */
  async make(
    id: JobId,
    seed: JobSeed,
    {
      stopping,
      cancelling,
      listedSinceMs,
    }: Pick<Wanted, "listedSinceMs"> & { readonly stopping: AbortSignal; readonly cancelling: AbortSignal },
    begin: (document: JobDocument, files: readonly FileDescriptor[]) => void,
  ): Promise<Planned> {
    const { proposer, clock, registry } = this.#deps;
    const signal = AbortSignal.any([stopping, cancelling]);
    try {
      const start = async (fields: PlannedFields, files: readonly FileDescriptor[]): Promise<JobDocument> => {
        const timeMs = proposer.nowMs();
        const planned: JobDocument = {
          ...unplanned(seed, timeMs),
          state: "running",
          startedMs: timeMs,
          ...fields,
        };
        await proposer.propose({ kind: "put-job", jobId: id, document: writeJobDocument(planned), timeMs });
        signal.throwIfAborted();
        begin(planned, files);
        return planned;
      };
      let spaceDueMs: number | undefined;
      for (;;) {
        try {
          return { ok: true, document: await this.plan({ ...seed, listedSinceMs }, signal, start) };
        } catch (error) {
          if (isStart(seed) && isHeadpondError(error, "no-space") && error.details?.problem === undefined) {
            spaceDueMs ??= clock.monotonicMs() + awaitedHeartbeats * registry.beatMs("leader");
            if (await this.#reportsMoreSpace(seed.to, spaceDueMs, signal)) continue;
          }
          // A handover can fail, and the term then goes on.
          if (!isInProgress(error) && !isHeadpondError(error, "not-leader")) throw error;
        }
        await clock.sleep(inProgressRetryMs, signal);
      }
    } catch (thrown) {
      // The next leader plans it again.
      if (stopping.aborted) throw thrown;
      const error = toHeadpondError(cancelling.aborted ? cancelling.reason : thrown);
      const { code, message, retryable } = error;
      const timeMs = proposer.nowMs();
      const document: JobDocument = {
        ...unplanned(seed, timeMs),
        state: cancelling.aborted ? "cancelled" : "failed",
        finishedMs: timeMs,
        reason: message,
        planError: { code, message, retryable, ...defined({ problem: error.details?.problem }) },
      };
      await this.#storeFailure(id, document, stopping);
      return { ok: false, document, error };
    }
  }

  async #storeFailure(jobId: JobId, failed: JobDocument, stopping: AbortSignal): Promise<void> {
    const { proposer, clock } = this.#deps;
    const document = writeJobDocument(failed);
    for (;;) {
      try {
        await proposer.propose({ kind: "put-job", jobId, document, timeMs: proposer.nowMs() });
        return;
      } catch (error) {
        if (!isHeadpondError(error) || !error.retryable) throw error;
      }
      await clock.sleep(inProgressRetryMs, stopping);
    }
  }

  /** Whether a named worker reports fewer bytes in use before `dueMs`. Its last heartbeat may predate a reader's end. */
  async #reportsMoreSpace(to: string, dueMs: number, signal: AbortSignal): Promise<boolean> {
    const { clock, registry } = this.#deps;
    const selector = parsePlaceSelector(to);
    const ids = selector.kind === "workers" ? selector.ids : [];
    const keptBytes = (): number => ids.reduce((sum, id) => sum + (registry.get(id as WorkerId)?.keptBytes ?? 0), 0);
    const before = keptBytes();
    while (before > 0 && clock.monotonicMs() < dueMs) {
      await clock.sleep(spacePollMs, signal);
      if (keptBytes() < before) return true;
    }
    return false;
  }

  async #plan(
    { path, to, selection, base, team, policyTeam, version, listedSinceMs }: Wanted,
    signal: AbortSignal | undefined,
    /** If absent, problems are only listed. Called in the same event-loop tick that finishes the plan. */
    accept?: (plan: LoadPlan, files: readonly FileDescriptor[]) => void,
  ): Promise<Outcome> {
    await untilAborted(this.#deps.orders.settled, signal);
    const committed = await this.#deps.commits?.collect({ path, version }, this.#filesMax, signal, listedSinceMs);
    const all = committed?.files ?? (await this.#deps.files.collect(path, this.#filesMax, signal, listedSinceMs));
    if (committed === undefined)
      await this.#deps.manifests?.requireWhole(path, signal ?? new AbortController().signal, selection);
    const selected = selection === undefined ? all : this.#select(path, all, selection);
    const files = distinct(selected);
    const savings =
      selection === undefined
        ? this.#autoEstimate(path, all)
        : { skipped: skippedOf(all, files), ...this.#unmatched(path, all, selection) };
    const budget = this.#deps.originBudgetOf?.(path);
    const rates = { ...this.#deps.rates, ...defined({ originBudgetBytesPerSecond: budget }) };
    const { quotas } = this.#deps;
    await quotas?.prepare(team, signal);
    const charge: Charge = { team: team ?? policyTeam, check: () => undefined };
    const plain = await this.#plannerOf({ path, to, rates, charge }, files, signal);
    // Prices do not foresee the traffic of `workers://` files, which a base shrinks as well.
    const mayEncode = plain.mayEncode() || (base !== undefined && this.#hasSeveralRegions());
    const survey = mayEncode ? await this.#deps.survey?.of({ path, files, base }, signal) : undefined;
    // Workers and their caches may have changed during the survey.
    const planner =
      survey === undefined ? plain : await this.#plannerOf({ path, to, rates, charge, survey }, files, signal);
    // In the tick that reserves the space, so that of two concurrent loads the second sees the first.
    if (quotas !== undefined) charge.check = quotas.checker(team, files);
    const plan = {
      ...planner.finish(this.#deps.files.leftOutBelow(path)),
      ...savings,
      ...defined({ commit: committed?.commit }),
      ...(base === undefined ? {} : { base: plannedBase(base, survey) }),
    };
    if (accept !== undefined) {
      planner.refuseProblems(plan);
      accept(plan, files);
    }
    return { plan, files, selected, planner, rates, survey };
  }

  async #plannerOf(
    {
      charge,
      ...given
    }: {
      readonly path: Path;
      readonly to: string;
      readonly rates: LoadRates;
      readonly charge: Charge;
      readonly survey?: Survey;
    },
    files: readonly FileDescriptor[],
    signal: AbortSignal | undefined,
  ): Promise<LoadPlanner> {
    const { blockMap, slices, registry } = this.#deps;
    const prices = this.#deps.prices?.();
    const planner = new LoadPlanner({
      ...given,
      live: this.#plannedWorkers(given.to, charge),
      blockMap,
      domains: registry.domains,
      prices,
    });
    await slices.forEach(files, (file) => planner.add(file), signal);
    return planner;
  }

  #hasSeveralRegions(): boolean {
    return new Set(Array.from(this.#deps.registry.live(), ({ address }) => locationOfPlace(address.place))).size > 1;
  }

  #select(path: Path, files: readonly FileDescriptor[], selection: FileSelection): FileDescriptor[] {
    return selectedInTree({ path, files }, this.#deps.rootsOf(files), selection);
  }

  #unmatched(path: Path, files: readonly FileDescriptor[], selection: FileSelection): Pick<LoadPlan, "unmatched"> {
    if (files.length > autoEstimateFilesMax) return {};
    const unmatched = unmatchedPatterns({ path, files }, this.#deps.rootsOf(files), selection);
    return unmatched.length === 0 ? {} : { unmatched };
  }

  #autoEstimate(path: Path, files: readonly FileDescriptor[]): Pick<LoadPlan, "autoBytes"> {
    if (files.length > autoEstimateFilesMax || !files.some((file) => isModelWeights(file.path))) return {};
    const autoBytes = sizeOf(distinct(this.#select(path, files, { weights: "auto" })));
    return autoBytes < sizeOf(distinct(files)) ? { autoBytes } : {};
  }

  #promisedBytes(worker: WorkerId, except: ReadonlySet<FileVersionId>): number {
    const accepted = [...this.#accepted].filter(({ workers }) => workers.has(worker)).flatMap(({ files }) => files);
    return distinctBytes(accepted.concat(this.#deps.promisedFiles?.(worker) ?? []).filter(({ id }) => !except.has(id)));
  }
}

function plannedBase({ path }: BaseModel, survey: Survey | undefined): PlannedBase {
  if (survey === undefined) return { path, files: 0, unused: "not-encoded" };
  return { path, files: survey.bases.size, ...defined({ unused: survey.unused }) };
}

function baseFilesOf(survey: Survey | undefined): Pick<JobDocument, "baseFiles"> {
  const pairs = Array.from(survey?.bases ?? [], ([{ id }, bases]) => [id, bases.map((base) => base.id)] as const);
  return pairs.length === 0 ? {} : { baseFiles: Object.fromEntries(pairs) };
}

/** Files with identical content are fetched once. */
function distinct(files: readonly FileDescriptor[]): FileDescriptor[] {
  return [...new Map(files.map((file) => [file.id, file])).values()];
}

export function distinctBytes(files: readonly FileDescriptor[]): number {
  return sizeOf(distinct(files));
}

function skippedOf(
  all: readonly FileDescriptor[],
  loaded: readonly FileDescriptor[],
): NonNullable<LoadPlan["skipped"]> {
  const whole = distinct(all);
  return { files: whole.length - loaded.length, bytes: sizeOf(whole) - sizeOf(loaded) };
}
