/**
 * Answers `why`: collects the facts for wait-causes.ts and reader-waits.ts. The leader samples those of loads regularly,
 * to know when each worker last received data and when each cause began. Without a leader, any master answers.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import { isWithin, type Path, parsePath, pathsOverlap, rootPath } from "../../base/path.ts";
import { matchesPlace, parsePlaceSelector } from "../../base/place.ts";
import { isWorkerNamed } from "../../base/status/node-names.ts";
import { wrongInStore } from "../../base/status/problem-codes.ts";
import { isCutOff, type SiteReports } from "../../base/status/site-reports.ts";
import { isStopped, loadCauses, type NamedReader, type Wait, waitCauses, waitLimits } from "../../base/status/waits.ts";
import { isAwaited, loadPriority, type Priority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { EgressBudgets } from "../egress/budgets.ts";
import type { SiteTracker } from "../follow/site-tracker.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { Models } from "../models/models.ts";
import type { OriginRateLimits } from "../origin/rate-limits.ts";
import type { RolloutReports } from "../policies/rollout-reports.ts";
import type { Terms } from "../state/term.ts";
import type { Unlisted } from "../sync/unlisted-directories.ts";
import { isServing, type RegisteredWorker, type WorkerRegistry } from "../workers/worker-registry.ts";
import { isClientNamed, type ReportedReader, readerWaits, reportedReaders } from "./reader-waits.ts";
import {
  idleModel,
  loadWaits,
  noLeader,
  rolloutWait,
  unlistedWait,
  verificationWaits,
  waitCauseLimits,
} from "./wait-causes.ts";

const loadSampleMs = 2000;
const rolloutSampleMs = 15_000;
/** A failed load is reported for this long, unless it is repeated. */
const failedLoadMs = 3600_000;
/** Models per reply whose cached bytes are added to their readers' waits. */
const readModelsMax = 20;
/** Pods that the leader knows to wait for a load, and for how long after each has last said so. */
const waitingPodsMax = 20_000;
const waitingPodMs = 120_000;

type WhyRequest = RequestOf<MasterMethods["why"]>;
type WaitingPod = NamedReader & { readonly job: JobId };

export type WaitsDependencies = {
  readonly terms: Terms;
  readonly jobs: Pick<Jobs, "active" | "ended" | "status" | "retries" | "isQueued" | "spans">;
  readonly registry: Pick<WorkerRegistry, "all" | "get">;
  readonly budgets: Pick<EgressBudgets, "refusing">;
  readonly originLimits: Pick<OriginRateLimits, "states">;
  readonly rollouts: Pick<RolloutReports, "obstacles">;
  readonly unpolled: (path: Path) => readonly Unlisted[];
  readonly sites: Pick<SiteTracker, "waits">;
  /** At a site: its connection to home. */
  readonly home: () => SiteReports["home"];
  readonly models: Pick<Models, "list" | "holding" | "recent" | "statusOf">;
  /** This master's id. */
  readonly id: string;
  /** False while this master neither leads nor knows which one does. */
  readonly knowsLeader: () => boolean;
  readonly clock: Clock;
  readonly logger: Logger;
};

/** `changedMs` is monotonic: when `bytes` last changed, or was first seen. */
type Progress = { readonly bytes: number; readonly changedMs: number; readonly hasMoved: boolean };
type Rollout = { readonly wait: Wait; readonly series: Path };

class TermState {
  progress = new Map<JobId, ReadonlyMap<WorkerId, Progress>>();
  /** The highest priority among the loads for which each worker receives data. */
  busy = new Map<WorkerId, Priority>();
  loads: readonly Wait[] = [];
  /** When each current cause was first seen, by `keyOf`. */
  readonly since = { load: new Map<string, number>(), rollout: new Map<string, number>() };
  readonly sampledMs = { load: Number.NEGATIVE_INFINITY, rollout: Number.NEGATIVE_INFINITY };
}

export class Waits {
  readonly #deps: WaitsDependencies;
  readonly #state: () => TermState;
  #leaderlessSinceMs: number | undefined;
  readonly #pods: BoundedMap<string, WaitingPod>;

  constructor(dependencies: WaitsDependencies) {
    this.#deps = dependencies;
    this.#state = dependencies.terms.local(() => new TermState());
    const expiry = { afterMs: waitingPodMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#pods = new BoundedMap({ entriesMax: waitingPodsMax, expiry });
  }

  /** The waits of the active loads, as of the last sample. */
  get loads(): readonly Wait[] {
    return this.#state().loads;
  }

  tick(): void {
    if (this.#deps.knowsLeader()) this.#leaderlessSinceMs = undefined;
    else this.#leaderlessSinceMs ??= Math.round(this.#deps.clock.wallMs());
    if (!this.#deps.terms.isLeading) return;
    const nowMs = this.#deps.clock.monotonicMs();
    try {
      if (nowMs - this.#state().sampledMs.load >= loadSampleMs) this.#sampleLoads();
      if (nowMs - this.#state().sampledMs.rollout >= rolloutSampleMs) this.#sampleRollouts(this.#failures());
    } catch (error) {
      // The caller's loop also tracks the liveness of workers, and must continue.
      this.#deps.logger.warn("could not sample the causes of waits", { error });
    }
  }

  /** Undefined if there is a leader to ask. */
  withoutLeader(request: WhyRequest): Wait[] | undefined {
    if (this.#deps.knowsLeader()) return undefined;
    const path = request.path === undefined ? rootPath : parsePath(request.path);
    const workers = request.worker === undefined ? undefined : this.#workersNamed(request.worker);
    const readers = readerWaits(this.#readers(request, path, workers), () => undefined);
    if (request.client !== undefined && readers.length === 0) return [];
    const waits = [noLeader(this.#deps.id, path, this.#leaderlessSinceMs), ...readers];
    return waits.sort(bySeverity).slice(0, request.limit ?? waitLimits.listedDefault);
  }

  /** On the leader. The most urgent first. Throws `not-found` for an unknown job or worker. */
  async why(request: WhyRequest): Promise<Wait[]> {
    const { jobs } = this.#deps;
    const { client } = request;
    const path = request.path === undefined ? undefined : parsePath(request.path);
    const workers = request.worker === undefined ? undefined : this.#workersNamed(request.worker);
    // Every waiting pod asks about its own job, so the last sample must do for those.
    const active = request.job === undefined ? this.#sampleLoads() : [];
    const failed = request.job === undefined ? this.#failures() : [];
    this.#notePod(request, workers);
    const pods = Array.from(this.#pods, ([, pod]) => pod).filter(
      (pod) => client === undefined || isClientNamed(client, pod),
    );
    const podsOf = Map.groupBy(pods, ({ job }) => job);
    const waits: Wait[] = (request.job === undefined ? [...active, ...failed] : [jobs.status(request.job)])
      .filter((job) => path === undefined || pathsOverlap(job.path, path))
      .flatMap((job) => (workers === undefined ? job : narrowed(job, workers)))
      .flatMap((job) => (client === undefined ? job : onWorkersOf(job, podsOf.get(job.id) ?? [])))
      .flatMap((job) => this.#waitsOf(job, podsOf.get(job.id)).map((wait) => this.#dated("load", wait)));
    if (request.job === undefined && workers === undefined && client === undefined) {
      for (const { wait, series } of this.#sampleRollouts(failed)) {
        if (path === undefined || pathsOverlap(series, path)) waits.push(wait);
      }
      const unpolled = this.#deps.unpolled(path ?? rootPath);
      waits.push(...unpolled.slice(0, waitLimits.unlistedMax).map(unlistedWait));
      waits.push(...this.#deps.sites.waits(path ?? rootPath));
    }
    if (request.job === undefined && client === undefined) {
      const serving = [...(workers ?? this.#deps.registry.all())].filter(({ state }) => isServing(state));
      waits.push(...verificationWaits(serving).filter((wait) => pathsOverlap(wait.path, path ?? rootPath)));
    }
    if (path !== undefined && request.job === undefined && client === undefined) {
      waits.push(...(await this.#idleModels(path, waits, request.limit ?? waitLimits.listedDefault, workers)));
    }
    waits.push(...(await this.#readerWaits(this.#readers(request, path ?? rootPath, workers))));
    return waits.sort(bySeverity).slice(0, request.limit ?? waitLimits.listedDefault);
  }

  #notePod({ job, waitingPod: pod }: WhyRequest, [worker]: readonly RegisteredWorker[] = []): void {
    if (job === undefined || pod === undefined || worker === undefined) return;
    this.#pods.set(`${job} ${pod}`, { job, worker: worker.id, gateway: "csi", pod });
  }

  #readers({ job, client }: WhyRequest, path: Path, workers?: readonly RegisteredWorker[]): ReportedReader[] {
    if (job !== undefined) return [];
    const serving = [...(workers ?? this.#deps.registry.all())].filter(({ state }) => isServing(state));
    return reportedReaders(serving).filter(
      ({ reader }) =>
        // A request whose path is not known yet is not one for this model.
        (isWithin(reader.path, path) || (reader.path !== rootPath && isWithin(path, reader.path))) &&
        (client === undefined || isClientNamed(client, reader)),
    );
  }

  async #readerWaits(readers: readonly ReportedReader[]): Promise<Wait[]> {
    const { models } = this.#deps;
    if (readers.length === 0) return [];
    const known = new Map<Path, ModelStatus>();
    for (const path of [...new Set(readers.map(({ reader }) => reader.path))].slice(0, readModelsMax)) {
      const model = await models.holding(path);
      if (model !== undefined) known.set(path, models.statusOf(model));
    }
    const isLoading = (model: Path): boolean => this.#state().loads.some(({ path }) => pathsOverlap(path, model));
    return readerWaits(readers, (path) => known.get(path), isLoading);
  }

  /** Returns the active loads. */
  #sampleLoads(): JobStatus[] {
    const nowMs = this.#deps.clock.monotonicMs();
    this.#state().sampledMs.load = nowMs;
    const active = this.#deps.jobs.active();
    const before = this.#state().progress;
    this.#state().progress = new Map();
    this.#state().busy = new Map();
    for (const { id, workers, priority: requested, isStart } of active) {
      const priority = loadPriority(requested, isStart);
      const own = new Map<WorkerId, Progress>();
      for (const { worker, bytesDone: bytes, ready } of workers) {
        if (ready) continue;
        const last = before.get(id)?.get(worker);
        const progress = last?.bytes === bytes ? last : { bytes, changedMs: nowMs, hasMoved: last !== undefined };
        own.set(worker, progress);
        if (progress.hasMoved && nowMs - progress.changedMs < waitCauseLimits.stalledMs) {
          this.#state().busy.set(worker, Math.min(priority, this.#state().busy.get(worker) ?? priority));
        }
      }
      this.#state().progress.set(id, own);
    }
    this.#state().loads = active.flatMap((job) => this.#waitsOf(job));
    this.#remember("load", this.#state().loads);
    this.#deps.jobs.spans.observe(this.#state().loads, nowMs);
    return active;
  }

  #sampleRollouts(failed: readonly JobStatus[]): Rollout[] {
    const { rollouts: reports, clock } = this.#deps;
    this.#state().sampledMs.rollout = clock.monotonicMs();
    const { obstacles } = reports;
    const loads =
      obstacles.length === 0 ? [] : [...this.#state().loads, ...failed.flatMap((job) => this.#waitsOf(job))];
    const loadsOf = Map.groupBy(loads.sort(bySeverity), ({ path }) => path);
    const rollouts = obstacles.map((obstacle) => {
      const { path, series } = obstacle.version;
      return { series, wait: rolloutWait(obstacle, loadsOf.get(path)?.[0]) };
    });
    this.#remember(
      "rollout",
      rollouts.map(({ wait }) => wait),
    );
    return rollouts.map(({ series, wait }) => ({ series, wait: this.#dated("rollout", wait) }));
  }

  #remember(kind: "load" | "rollout", waits: readonly Wait[]): void {
    this.#state().since[kind] = new Map(waits.map((wait) => [keyOf(wait), this.#dated(kind, wait).sinceMs]));
  }

  #dated(kind: "load" | "rollout", wait: Wait): Wait & { readonly sinceMs: number } {
    const sinceMs = wait.sinceMs ?? this.#state().since[kind].get(keyOf(wait)) ?? Math.round(this.#deps.clock.wallMs());
    return { ...wait, sinceMs };
  }

  #waitsOf(job: JobStatus, pods: readonly WaitingPod[] = []): Wait[] {
    const { jobs, registry, budgets, originLimits, clock } = this.#deps;
    const nowMs = clock.monotonicMs();
    const isRunning = job.state === "running";
    const origins = isRunning ? originLimits.states().filter(({ mount }) => pathsOverlap(mount, job.path)) : [];
    const home = this.#deps.home();
    const failedReads = isRunning ? job.workers.flatMap(({ worker }) => registry.get(worker)?.failedReads ?? []) : [];
    const waits = loadWaits({
      job,
      originError: failedReads.findLast(({ path }) => isWithin(path, job.path))?.error,
      isCutOff: home !== undefined && isCutOff(home),
      pods: pods.map(({ job: _job, ...pod }) => pod),
      isQueued: jobs.isQueued(job.id),
      retries: jobs.retries(job.id),
      budget: isRunning ? budgets.refusing(job.path) : undefined,
      isThrottled: origins.some(({ isThrottled }) => isThrottled),
      originBytesPerSecond: Math.min(...origins.map(({ rates }) => rates.bytesPerSecond ?? Number.POSITIVE_INFINITY)),
      worker: (id) => {
        const worker = registry.get(id);
        const busy = this.#state().busy.get(id) ?? Number.POSITIVE_INFINITY;
        return {
          isServing: isServing(worker?.state),
          limit: worker?.limit,
          slowPeer: worker?.slowPeer,
          slowRelay: worker?.notices?.find(
            ({ reason, path }) => reason === "relay-slow" && path !== undefined && isWithin(path as Path, job.path),
          )?.detail,
          hasProblems: worker?.problems.some((problem) => !problem.endsWith(wrongInStore)) === true,
          idleMs: nowMs - (this.#state().progress.get(job.id)?.get(id)?.changedMs ?? nowMs),
          isBusy: busy <= loadPriority(job.priority, job.isStart),
          isOvertaken: isAwaited(busy) && job.isStart !== true,
        };
      },
      nowMs: clock.wallMs(),
    });
    return waits.map((wait) => (isStopped(wait) && job.finishedMs === undefined ? { ...wait, isBlocked: true } : wait));
  }

  /** Recently failed loads, without the workers that a later load of the same path has taken over. */
  #failures(): JobStatus[] {
    const { jobs, clock } = this.#deps;
    const sinceMs = clock.wallMs() - failedLoadMs;
    const recent = [...jobs.ended()].filter(
      ({ state, finishedMs = 0 }) => state !== "cancelled" && finishedMs > sinceMs,
    );
    const paths = new Set(recent.filter(hasFailed).map(({ path }) => path));
    if (paths.size === 0) return [];
    const related = [...recent, ...jobs.active()].filter(({ path }) => paths.has(path)).sort((a, b) => b.id - a.id);
    return [...Map.groupBy(related, ({ path }) => path).values()].flatMap((newestFirst) => {
      const taken = new Set<WorkerId>();
      const targets = new Set<string>();
      return newestFirst.flatMap((job) => {
        const workers = job.workers.filter(({ worker }) => !taken.has(worker));
        const isRepeated = job.workers.length > 0 ? workers.length === 0 : targets.has(job.to) || targets.has("all");
        for (const { worker } of workers) taken.add(worker);
        targets.add(job.to);
        return hasFailed(job) && !isRepeated ? { ...job, workers } : [];
      });
    });
  }

  async #idleModels(
    path: Path,
    waits: readonly Wait[],
    limit: number,
    workers?: readonly RegisteredWorker[],
  ): Promise<Wait[]> {
    const { models } = this.#deps;
    const root = (await models.holding(path))?.path ?? path;
    const isAsked = (worker: WorkerId): boolean => workers?.some(({ id }) => id === worker) ?? true;
    const idle: Wait[] = [];
    let after: Path | undefined;
    do {
      const page = await models.list(root, { limit, isRecent: true, ...(after && { after }) });
      for (const model of page.models) {
        if (waits.some((wait) => wait.site === undefined && pathsOverlap(wait.path, model.path))) continue;
        idle.push(idleModel({ ...model, places: model.places.filter(({ worker }) => isAsked(worker)) }));
      }
      after = page.next;
    } while (after !== undefined && idle.length < limit);
    return idle;
  }

  #workersNamed(word: string): RegisteredWorker[] {
    const found = [...this.#deps.registry.all()].filter(({ id, address: { place, data } }) =>
      isWorkerNamed(word, { id, place, data }),
    );
    if (found.length > 0) return found;
    throw new HeadpondError("not-found", `no worker has the id, host or address ${word}: see headpond status`);
  }
}

export function addWaitMetrics(metrics: Metrics, waits: Pick<Waits, "loads">): void {
  metrics.gaugeVector(
    "headpond_master_loads_waiting",
    "Active loads by the cause that `headpond why` reports. A load counts once for each cause among its workers (leader only)",
    ["cause"],
    () => {
      const byCause = Map.groupBy(waits.loads, ({ cause }) => cause);
      return loadCauses.map((cause) => ({ labels: { cause }, value: byCause.get(cause)?.length ?? 0 }));
    },
  );
}

/** The job's part on these workers, if it has one. A job without a plan is matched by its target alone. */
function narrowed(job: JobStatus, workers: readonly RegisteredWorker[]): JobStatus[] {
  if (job.workers.length > 0) {
    const parts = job.workers.filter(({ worker }) => workers.some(({ id }) => id === worker));
    return parts.length === 0 ? [] : [{ ...job, workers: parts }];
  }
  const selector = parsePlaceSelector(job.to);
  const isTarget = ({ id, address, labels }: RegisteredWorker): boolean =>
    selector.kind === "workers" ? selector.ids.includes(id) : matchesPlace(address.place, selector, labels);
  return workers.some(isTarget) ? [job] : [];
}

function onWorkersOf(job: JobStatus, pods: readonly WaitingPod[]): JobStatus[] {
  const workers = job.workers.filter((part) => pods.some(({ worker }) => worker === part.worker));
  return pods.length === 0 ? [] : [{ ...job, workers }];
}

function hasFailed({ state }: JobStatus): boolean {
  return state === "failed" || state === "partial";
}

function keyOf({ kind, job, path, cause }: Wait): string {
  return `${cause} ${kind === "load" ? job : path}`;
}

function bySeverity(a: Wait, b: Wait): number {
  return waitCauses.indexOf(a.cause) - waitCauses.indexOf(b.cause) || (b.job ?? 0) - (a.job ?? 0);
}
