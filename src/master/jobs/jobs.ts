/**
 * Runs load jobs: plans and journals them, sends orders to workers, and tracks progress through the block map and
 * worker reports. A job ends when every target worker has every file or each failure has a reason. A new leader resumes
 * jobs once the workers have reported their caches.
 *
 * Only the leader runs jobs (`start`, `stop`). run.ts has the logic of one job; this file does the I/O.
 */

import { present } from "../../base/assert.ts";
import type { JobFailure, JobStatus, LoadPlan } from "../../base/cluster.ts";
import type { EgressCount } from "../../base/egress/egress.ts";
import { locationOfPlace, type PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, InodeId, JobId, WorkerId } from "../../base/ids.ts";
import type { LoadEstimate } from "../../base/models/estimate.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { parsePlaceSelector } from "../../base/place.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Tracer } from "../../io/tracing/tracer.ts";
import type { Origin } from "../../namespace/command.ts";
import type { LoadRequest } from "../../rpc/master/jobs.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import { stampOf } from "../leader/leadership.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import {
  type BaseModel,
  isLoad,
  type JobDocument,
  type JobSeed,
  planOf,
  readJobDocument,
  readJobMark,
  readJobSeed,
  type StoredJob,
  unplanned,
  writeJobDocument,
} from "../state/job-document.ts";
import type { Claim } from "../state/team-space.ts";
import { isServing, type RegisteredWorker } from "../workers/worker-registry.ts";
import { LoadSpans } from "./load-spans.ts";
import { MeasuredRates, measuredRatesLimits, type OutsideSource } from "./measured-rates.ts";
import { JobPlanner, type JobPlannerDependencies } from "./planner.ts";
import { JobRun, type JobRunLimits, type LoadOrder, resumedFiles, workerView } from "./run.ts";
import { endedOn, endedStatus, endedText, loadingWorkers } from "./status.ts";
import { isTrafficOf } from "./wire-traffic.ts";

export type JobLimits = {
  readonly runningMax: number;
  /** Jobs that each under store may have, even if those of other stores have reached `runningMax`. */
  readonly runningPerStore: number;
  /** Ended jobs that are retained regardless of age. */
  readonly endedKeptMax: number;
  /** Jobs that ended within this time are retained too, because a client may be about to query them. */
  readonly endedKeptMs: number;
  /** Hard limit on retained jobs. */
  readonly endedMax: number;
  readonly filesMax: number;
  readonly tickMs: number;
  /** How often the progress of running jobs is journaled while it changes. */
  readonly markIntervalMs: number;
  readonly watchIntervalMinMs: number;
  /** Returning workers are notified of jobs that ended within this time. */
  readonly endedNoticeMs: number;
};

export const jobLimits: JobLimits = {
  runningMax: 64,
  runningPerStore: 8,
  endedKeptMax: 200,
  endedKeptMs: 600_000,
  endedMax: 5_000,
  filesMax: 200_000,
  tickMs: 250,
  markIntervalMs: 10_000,
  watchIntervalMinMs: 100,
  // Matches how long workers reserve space for a job whose end they have not received.
  endedNoticeMs: 3_600_000,
};

export type Mutation = { readonly origin?: Origin; readonly requestId?: string };

/** The team whose quota applies to a request. */
type Charged = { readonly team?: string | undefined };

type Planning = {
  readonly wish: string | undefined;
  readonly status: JobStatus;
  readonly document: Promise<JobDocument>;
  readonly cancelling: AbortController;
};
type Running = {
  readonly run: JobRun;
  markedAtMs: number;
  markedChanges: number;
  ending: boolean;
  /** The regions last sent to the job's workers. */
  domains?: readonly string[];
};

export type JobsDependencies = JobPlannerDependencies & {
  readonly stored: () => Iterable<StoredJob>;
  /** The reason why loads of a path are waiting, if it is not caused by a worker. */
  readonly waitsFor?: (path: Path) => string | undefined;
  /** Identifies the under store of a path, for rate measurements. */
  readonly storeOf?: (path: Path) => string | undefined;
  readonly orders: Pick<WorkerOrders, "pushWorkerList" | "pin">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly tracer?: Tracer | undefined;
  readonly limits?: Partial<JobLimits>;
  readonly runLimits?: Partial<JobRunLimits>;
};

/** The caller of a retry, who need not have started the job. */
type Retrier = Charged & { readonly mayRead?: (path: Path) => boolean };

export class Jobs {
  readonly spans: LoadSpans;
  readonly #deps: JobsDependencies;
  readonly #limits: JobLimits;
  readonly #running = new Map<JobId, Running>();
  readonly #ended = new Map<JobId, JobStatus>();
  #onEnded: (job: JobDocument) => void = () => {};
  readonly #measured = new MeasuredRates();
  readonly #unmeasured: JobDocument[] = [];
  readonly #planning = new Map<JobId, Planning>();
  readonly #planner: JobPlanner;
  #stopping: AbortController | undefined;
  /** Wakes the tick loop early, when a job may be over. */
  #wake = new AbortController();
  /** Wakes all watchers when a job has ended. */
  #ending = new AbortController();
  #loop: Promise<void> = Promise.resolve();

  constructor(dependencies: JobsDependencies) {
    this.#deps = dependencies;
    this.spans = new LoadSpans(dependencies.tracer);
    this.#limits = { ...jobLimits, ...dependencies.limits };
    this.#planner = new JobPlanner(
      { ...dependencies, promisedBytes: (worker, except) => this.promisedBytes(worker, except) },
      this.#limits.filesMax,
    );
    dependencies.blockMap.onChange((change) => {
      if (this.#running.size === 0 || !isServing(dependencies.registry.get(change.worker)?.state)) return;
      const nowMs = dependencies.clock.monotonicMs();
      for (const { run } of this.#running.values()) {
        run.covered(change.worker, change.version.id, change.before, change.after, change.originBytes, nowMs);
        if (run.isOver) this.#wake.abort();
      }
    });
  }

  get runningCount(): number {
    return this.#running.size;
  }

  /** Space that running jobs reserve in the worker's cache, excluding the files in `except`. */
  promisedBytes(worker: WorkerId, except?: ReadonlySet<string>): number {
    let bytes = 0;
    for (const { run } of this.#running.values()) bytes += run.promisedBytes(worker, except);
    return bytes;
  }

  /** The space that running jobs reserve for teams. */
  *claims(): Generator<Claim> {
    for (const { run } of this.#running.values()) {
      const { team, path } = run.document;
      if (team !== undefined) yield { team, kind: "load", path, filesOn: (id) => (run.has(id) ? run.files : []) };
    }
  }

  /** Whether all of the job's files have been replaced or removed. */
  isOutdated(id: JobId): boolean {
    const files = this.#running.get(id)?.run.files ?? [];
    const isGone = ({ inodeId, contentVersion }: FileDescriptor): boolean =>
      this.#deps.files.current(inodeId, contentVersion) === undefined;
    return files.length > 0 && files.every(isGone);
  }

  /** Sets the only listener for jobs that end while this master leads. */
  onEnded(listener: (job: JobDocument) => void): void {
    this.#onEnded = listener;
  }

  /** Running jobs that have received nothing in the last seconds. */
  get stalledCount(): number {
    return [...this.#running.keys()].filter((id) => this.status(id).rate === 0).length;
  }

  /** The jobs that are running or being planned. */
  active(): JobStatus[] {
    return [...new Set([...this.#running.keys(), ...this.#planning.keys()])].flatMap((id) => this.find(id) ?? []);
  }

  /** The errors after which a running job tries a file again. */
  retries(id: JobId): readonly JobFailure[] {
    return this.#running.get(id)?.run.retries ?? [];
  }

  ended(): Iterable<JobStatus> {
    return this.#ended.values();
  }

  /** The workers of the running jobs that load any of these files. */
  workersLoading(files: readonly FileDescriptor[]): ReadonlySet<WorkerId> {
    const runs = [...this.#running.values()].filter(({ run }) => files.some(({ id }) => run.hasFile(id)));
    return new Set(runs.flatMap(({ run }) => run.document.plan.workers));
  }

  /** Whether a running job loads the file onto the worker. If so, it cannot be freed there. */
  brings(worker: WorkerId, version: FileVersionId): boolean {
    return [...this.#running.values()].some(({ run }) => run.has(worker) && run.hasFile(version));
  }

  /** Active loads that a policy or alias started. */
  wished(): { readonly id: JobId; readonly wish: string }[] {
    const all = [
      ...Array.from(this.#planning, ([id, { wish }]) => ({ id, wish })),
      ...Array.from(this.#running, ([id, { run }]) => ({ id, wish: run.document.wish })),
    ];
    return all.flatMap(({ id, wish }) => (wish === undefined ? [] : [{ id, wish }]));
  }

  *runningVersions(): Generator<FileVersionId> {
    for (const { run } of this.#running.values()) for (const { id } of run.files) yield id;
  }

  /** Resumes the stored jobs when this master becomes leader. */
  start(): void {
    this.#stopping = new AbortController();
    this.#running.clear();
    this.#planning.clear();
    this.#ended.clear();
    this.#measured.clear();
    this.#unmeasured.length = 0;
    for (const stored of this.#deps.stored()) if (isLoad(stored.document)) this.#resume(stored);
    for (const worker of this.#deps.registry.serving()) this.#cancelEnded(worker);
    this.#loop = this.#tickUntil(this.#stopping.signal);
  }

  /** Called when this master loses leadership. Workers continue with their orders. */
  async stop(): Promise<void> {
    this.#stopping?.abort(new HeadpondError("not-leader", "this master is no longer the leader"));
    this.#stopping = undefined;
    this.#running.clear();
    this.spans.abandon(this.#deps.clock.monotonicMs());
    await this.#loop;
  }

  workerLive(worker: RegisteredWorker): void {
    this.#cancelEnded(worker);
    const nowMs = this.#deps.clock.monotonicMs();
    for (const { run } of this.#running.values()) {
      if (run.has(worker.id)) run.workerLive(worker.id, workerView(this.#deps.blockMap, worker), nowMs);
    }
    this.#sendOrders();
  }

  workerLost(worker: RegisteredWorker): void {
    const nowMs = this.#deps.clock.monotonicMs();
    for (const { run } of this.#running.values()) run.workerLost(worker.id, nowMs);
  }

  /** Records partly received blocks, which are most of the progress on slow links. */
  arriving(worker: WorkerId, files: readonly { readonly id: FileVersionId; readonly bytes: number }[]): void {
    for (const { run } of this.#running.values()) run.arriving(worker, files);
  }

  /** Attributes recorded traffic to the running jobs, each count to one of them. */
  moved(counts: readonly EgressCount[]): void {
    let left = counts;
    for (const { run } of this.#running.values()) {
      const places = run.document.plan.workers.flatMap((id) => this.#deps.registry.get(id)?.address.place ?? []);
      const regions = new Set(places.map(locationOfPlace));
      const { own = [], other = [] } = Object.groupBy(left, (count) =>
        isTrafficOf(run.document.path, regions, count) ? "own" : "other",
      );
      for (const count of own) run.moved(count);
      if (own.length > 0 && run.isOver) this.#wake.abort();
      left = other;
    }
  }

  reported(
    worker: WorkerId,
    jobId: JobId,
    files: readonly { readonly id: string; readonly ok: boolean; readonly code?: string; readonly message?: string }[],
  ): void {
    const run = this.#running.get(jobId)?.run;
    if (run === undefined) return;
    const nowMs = this.#deps.clock.monotonicMs();
    for (const file of files) {
      const [inodeId, contentVersion] = file.id.split("-").map(Number);
      const complete = this.#deps.blockMap.isComplete(worker, inodeId as InodeId, contentVersion ?? 0);
      run.reported(worker, file.id, file, complete, nowMs);
      if (run.isOver) this.#wake.abort();
    }
  }

  async plan(request: LoadRequest & Charged, signal?: AbortSignal): Promise<LoadPlan> {
    const selection = normalizeSelection(request.selection);
    return this.#planner.preview(
      { path: parsePath(request.path), to: request.to, selection, ...baseOf(request), team: request.team },
      signal,
    );
  }

  async estimate(request: RequestOf<MasterMethods["estimate"]> & Charged, signal?: AbortSignal): Promise<LoadEstimate> {
    const { to = "all", replicas } = request;
    const path = parsePath(request.path);
    if (replicas === 0) throw new HeadpondError("invalid", "replicas must be at least 1");
    const running = [...this.#running.values()].map(({ run }) => run);
    const queuedBytes = (worker: WorkerId, [first]: readonly FileDescriptor[]): number =>
      running.reduce(
        (sum, run) => sum + (first !== undefined && run.hasFile(first.id) ? 0 : run.missingBytes(worker)),
        0,
      );
    const given = { measured: this.#measuredRates(), origin: this.#originOf(path), queuedBytes, replicas };
    return this.#planner.estimate(
      { path, to, selection: normalizeSelection(request.selection), ...baseOf(request), team: request.team },
      given,
      signal,
    );
  }

  /** Ended jobs are measured on demand, because a new leader reads them before their workers have registered. */
  #measuredRates(): MeasuredRates {
    const { registry } = this.#deps;
    const domainOf = (worker: WorkerId): PriceLocation | undefined => {
      const place = registry.get(worker)?.address.place;
      return place === undefined ? undefined : registry.domains.of(place);
    };
    for (const job of this.#unmeasured.splice(0)) this.#measured.add(job, this.#originOf(job.path), domainOf);
    return this.#measured;
  }

  #measureLater(document: JobDocument): void {
    if (document.plan.bytes < measuredRatesLimits.bytesMin) return;
    if (this.#unmeasured.push({ ...document, versions: "" }) > this.#limits.endedKeptMax) this.#unmeasured.shift();
  }

  #originOf(path: Path): OutsideSource {
    return `origin ${this.#deps.storeOf?.(path) ?? ""}`;
  }

  /**
   * Resolves when the job is durable and its first orders are sent. A retried request gets the original job. If the
   * load is impossible, stores it as a failed job and throws the reason. `wish` names a policy's demand.
   */
  async load(
    request: LoadRequest & Mutation & Charged & { readonly wish?: string | undefined },
    signal?: AbortSignal,
  ): Promise<{ readonly job: JobStatus; readonly plan: LoadPlan }> {
    const path = parsePath(request.path);
    parsePlaceSelector(request.to);
    const selection = normalizeSelection(request.selection);
    if (!this.#admits(path)) {
      throw new HeadpondError("overloaded", `${this.#running.size} jobs are running: wait for one, or cancel one`);
    }
    const { proposer } = this.#deps;
    const seed: JobSeed = {
      format: 1,
      kind: "load",
      path,
      to: request.to,
      priority: request.priority ?? 5,
      pin: request.pin ?? false,
      ...(request.wish === undefined ? {} : { wish: request.wish }),
      ...(selection === undefined ? {} : { selection }),
      ...baseOf(request),
      ...(request.team === undefined ? {} : { team: request.team }),
      state: "planning",
    };
    const { jobId } = await proposer.propose({
      kind: "put-job",
      document: JSON.stringify(seed),
      ...stampOf(request, proposer.nowMs()),
    });
    if (!this.#running.has(jobId) && !this.#ended.has(jobId)) {
      const document = await untilAborted(this.#planAndBegin(jobId, seed), signal);
      return { job: this.status(jobId), plan: document.plan };
    }
    return { job: this.status(jobId), plan: this.#planOfKnown(jobId) };
  }

  /** The rule of `Slots`. Jobs are counted instead of holding slots, because they outlive a leader. */
  #admits(path: Path): boolean {
    const { runningMax, runningPerStore } = this.#limits;
    if (this.#running.size + this.#planning.size < runningMax) return true;
    const origin = this.#originOf(path);
    const ofStore = this.active().filter((job) => this.#originOf(job.path) === origin);
    return ofStore.length < Math.min(runningPerStore, runningMax);
  }

  find(id: JobId): JobStatus | undefined {
    const running = this.#running.get(id)?.run.status(this.#deps.clock.monotonicMs());
    const reason = running === undefined ? undefined : this.#deps.waitsFor?.(running.path);
    if (running !== undefined && reason !== undefined) return { ...running, reason };
    return running ?? this.#ended.get(id) ?? this.#planning.get(id)?.status;
  }

  /** Throws `not-found`, or `not-leader` if this master has lost leadership since the request arrived. */
  status(id: JobId): JobStatus {
    this.#leading();
    const status = this.find(id);
    if (status === undefined) throw new HeadpondError("not-found", `there is no job ${id}: see headpond jobs ls`);
    return status;
  }

  /** The newest first. */
  list(limit: number): JobStatus[] {
    this.#leading();
    const ids = [...this.#running.keys(), ...this.#planning.keys(), ...this.#ended.keys()].sort((a, b) => b - a);
    return ids.slice(0, limit).map((id) => this.status(id));
  }

  /** Ends with the job's last status, or with `not-leader`: the client then watches at the next leader. */
  async *watch(id: JobId, intervalMs: number, signal: AbortSignal): AsyncGenerator<JobStatus> {
    const waitMs = Math.max(this.#limits.watchIntervalMinMs, intervalMs);
    for (;;) {
      const status = this.status(id);
      const wakes = AbortSignal.any([signal, this.#ending.signal, this.#leading()]);
      yield status;
      if (status.state !== "running" && status.state !== "planning") return;
      await this.#deps.clock.sleep(waitMs, wakes).catch(() => {});
      signal.throwIfAborted();
    }
  }

  async cancel(id: JobId): Promise<JobStatus> {
    const planning = this.#planning.get(id);
    planning?.cancelling.abort(new HeadpondError("cancelled", "cancelled by request"));
    // The job may have just started.
    await planning?.document.catch((error: unknown) => {
      if (!this.#ended.has(id)) throw error;
    });
    const running = this.#running.get(id);
    if (running === undefined) return this.status(id);
    await this.#end(running, "cancelled", "cancelled by request");
    return this.status(id);
  }

  /** Restarts a job: syncs the path again and orders only the incomplete files. It is charged to the team that retries. */
  async retry(id: JobId, signal?: AbortSignal, { team, mayRead }: Retrier = {}): Promise<JobStatus> {
    const before = this.status(id);
    if (this.#running.has(id) || this.#planning.has(id) || before.state === "succeeded") return before;
    const { team: _earlier, base, ...stored } = this.#document(id);
    // The size of a delta would tell the caller how much the model has in common with the base.
    const usesBase = base !== undefined && mayRead?.(base.path) !== false;
    const old = { ...stored, ...(team === undefined ? {} : { team }), ...(usesBase ? { base } : {}) };
    await this.#planner.plan(old, signal, async (planned, files) => {
      const { proposer } = this.#deps;
      const timeMs = proposer.nowMs();
      const { reason: _reason, planError: _error, finishedMs: _end, workers: _workers, rate: _rate, ...rest } = old;
      const { traffic: _traffic, ...kept } = rest;
      const document: JobDocument = {
        ...kept,
        state: "running",
        startedMs: timeMs,
        ...planned,
        failed: [],
        failedCount: 0,
        runs: old.runs + 1,
      };
      await proposer.propose({ kind: "put-job", jobId: id, document: writeJobDocument(document), timeMs });
      this.#ended.delete(id);
      this.#begin(id, document, files, true);
    });
    return this.status(id);
  }

  /** Returns the signal that ends this master's leadership. Only the leader knows the jobs, so others throw. */
  #leading(): AbortSignal {
    if (this.#stopping === undefined) throw new HeadpondError("not-leader", "this master is no longer the leader");
    return this.#stopping.signal;
  }

  /** Plans and starts a requested job. Single-flight; a new leader repeats it. */
  #planAndBegin(id: JobId, seed: JobSeed): Promise<JobDocument> {
    const known = this.#planning.get(id);
    if (known !== undefined) return known.document;
    const stopping = this.#leading();
    const status = endedStatus(id, unplanned(seed, this.#deps.proposer.nowMs()));
    const cancelling = new AbortController();
    this.spans.begin(id, seed);
    const document = this.#planNow(id, seed, { stopping, cancelling: cancelling.signal }).finally(() => {
      if (this.#planning.get(id)?.document === document) this.#planning.delete(id);
      if (!this.#running.has(id) && !this.#planning.has(id)) this.spans.abandon(this.#deps.clock.monotonicMs(), id);
    });
    document.catch(() => {});
    this.#planning.set(id, { wish: seed.wish, status, document, cancelling });
    return document;
  }

  async #planNow(id: JobId, seed: JobSeed, signals: Parameters<JobPlanner["make"]>[2]): Promise<JobDocument> {
    const begin = (document: JobDocument, files: readonly FileDescriptor[]): void =>
      this.#begin(id, document, files, false);
    const planned = await this.#planner.make(id, seed, signals, begin);
    if (planned.ok) return planned.document;
    this.#noteEnd(id, planned.document);
    await this.#forgetOldest();
    throw planned.error;
  }

  /** The plan from an earlier attempt of the same request. Throws that attempt's planning error. */
  #planOfKnown(id: JobId): LoadPlan {
    const running = this.#running.get(id);
    return running?.run.document.plan ?? planOf(this.#document(id));
  }

  #document(id: JobId): JobDocument {
    const stored = [...this.#deps.stored()].find((job) => job.id === id);
    if (stored === undefined) throw new HeadpondError("not-found", `there is no job ${id}: see headpond jobs ls`);
    return readJobDocument(id, stored.document);
  }

  #begin(id: JobId, document: JobDocument, files: readonly FileDescriptor[], trustComplete: boolean): void {
    const { clock, runLimits = {} } = this.#deps;
    const nowMs = clock.monotonicMs();
    const run = new JobRun({ id, document, files, mark: { origin: {} }, nowMs, elapsedMs: 0, limits: runLimits });
    this.spans.begin(id, document);
    this.#running.set(id, { run, markedAtMs: nowMs, markedChanges: 0, ending: false });
    for (const worker of this.#deps.registry.serving()) {
      if (run.has(worker.id))
        run.workerLive(worker.id, workerView(this.#deps.blockMap, worker), nowMs, { isFirst: true, trustComplete });
    }
    run.tick(nowMs);
    this.#sendOrders();
  }

  #resume(stored: StoredJob): void {
    const { clock, logger, proposer, runLimits = {} } = this.#deps;
    try {
      const seed = readJobSeed(stored.document);
      if (seed !== undefined) {
        this.#planAndBegin(stored.id, seed).catch((error: unknown) => {
          logger.warn("could not plan a requested load", { jobId: stored.id, error });
        });
        return;
      }
      const document = readJobDocument(stored.id, stored.document);
      if (document.state !== "running" && document.state !== "planning") {
        this.#ended.set(stored.id, endedStatus(stored.id, document));
        this.#measureLater(document);
        return;
      }
      const { files, failures } = resumedFiles(document, this.#deps.files);
      const nowMs = clock.monotonicMs();
      const elapsedMs = Math.max(0, proposer.nowMs() - (document.startedMs ?? document.createdMs));
      const mark = readJobMark(stored.progress ?? "");
      const run = new JobRun({ id: stored.id, document, files, mark, failures, nowMs, elapsedMs, limits: runLimits });
      this.spans.begin(stored.id, document);
      this.#running.set(stored.id, { run, markedAtMs: nowMs, markedChanges: 0, ending: false });
      for (const worker of this.#deps.registry.serving()) {
        if (run.has(worker.id)) run.workerLive(worker.id, workerView(this.#deps.blockMap, worker), nowMs);
      }
    } catch (error) {
      logger.error("could not resume a stored job", { jobId: stored.id, error });
    }
  }

  async #tickUntil(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      try {
        await this.#tick(signal);
        await this.#deps.clock.sleep(this.#limits.tickMs, AbortSignal.any([signal, this.#wake.signal])).catch(() => {});
        if (this.#wake.signal.aborted) this.#wake = new AbortController();
      } catch (error) {
        if (signal.aborted) return;
        if (!isHeadpondError(error)) throw error;
        this.#deps.logger.warn("job processing failed; will retry", { error });
        await this.#deps.clock.sleep(this.#limits.tickMs, signal).catch(() => {});
      }
    }
  }

  async #tick(signal: AbortSignal): Promise<void> {
    const nowMs = this.#deps.clock.monotonicMs();
    this.#sendOrders();
    for (const running of [...this.#running.values()]) {
      const { run } = running;
      run.tick(nowMs);
      if (running.ending) continue;
      if (run.settledForMs(nowMs) !== undefined) {
        await this.#compare(run, signal);
        if (run.isOver) await this.#end(running, run.verdict);
        continue;
      }
      if (nowMs - running.markedAtMs < this.#limits.markIntervalMs || running.markedChanges === run.changes) continue;
      running.markedAtMs = nowMs;
      running.markedChanges = run.changes;
      const { proposer } = this.#deps;
      const progress = JSON.stringify(run.mark);
      await proposer.propose({ kind: "job-progress", jobId: run.id, progress, timeMs: proposer.nowMs() });
    }
  }

  /** Fails files that changed in the namespace during the load, and forwards pin changes made meanwhile. */
  async #compare(run: JobRun, signal: AbortSignal): Promise<void> {
    const pinned: FileVersionId[] = [];
    const unpinned: FileVersionId[] = [];
    await this.#deps.slices.forEach(
      run.files.keys(),
      (index) => {
        const file = present(run.files[index], "a file of the job");
        const now = this.#deps.files.current(file.inodeId, file.contentVersion);
        if (now?.pinned === true) pinned.push(file.id);
        else if (file.pinned) unpinned.push(file.id);
        if (now !== undefined) return;
        const message = `${file.path} changed or was removed while it was loaded: retry the job`;
        run.fileGone(index, "version-mismatch", message);
      },
      signal,
    );
    const { workers } = run.document.plan;
    this.#deps.orders.pin(new Map(workers.map((id) => [id, pinned])), true);
    this.#deps.orders.pin(new Map(workers.map((id) => [id, unpinned])), false);
  }

  #sendOrders(): void {
    const { clock, registry } = this.#deps;
    const nowMs = clock.monotonicMs();
    for (const running of this.#running.values()) {
      const { run, ending } = running;
      if (ending) continue;
      const domains = this.#domainsOf(run);
      // A load of the same files started in another region. The repeated order only updates the region list.
      if (domains.length > (running.domains ?? domains).length) run.orderAgain(nowMs);
      running.domains = domains;
      const orders = run.takeOrders(nowMs);
      // The orders depend on the current worker list.
      if (orders.length > 0) this.#deps.orders.pushWorkerList();
      for (const order of orders) {
        const { worker } = order;
        const files = this.#neededOf(order, run.document.plan);
        if (files.length === 0) continue;
        const { priority } = run.document;
        const bases = basesField(run.document, files);
        const together = domains.length > 1 ? { domains: [...domains] } : {};
        const trace = this.spans.orderField(run.id);
        registry
          .get(worker)
          ?.sink?.push({ kind: "load", jobId: run.id, priority, files: [...files], ...together, ...trace, ...bases });
      }
    }
  }

  /** An entry worker skips the files that every target has. */
  #neededOf({ worker, files }: LoadOrder, { workers, encoding }: LoadPlan): readonly FileDescriptor[] {
    if (worker !== encoding?.entryWorker) return files;
    const { blockMap } = this.#deps;
    return files.filter((file) => workers.some((id) => !blockMap.isComplete(id, file.inodeId, file.contentVersion)));
  }

  /** Domains of all workers that are loading this job's files, for any job. */
  #domainsOf(run: JobRun): readonly string[] {
    const [first] = run.files;
    const domains = new Set<string>();
    for (const { run: other, ending } of this.#running.values()) {
      if (other !== run && (ending || first === undefined || !other.hasFile(first.id))) continue;
      for (const id of loadingWorkers(other.document.plan)) {
        const place = this.#deps.registry.get(id)?.address.place;
        if (place !== undefined) domains.add(this.#deps.registry.domains.of(place));
      }
    }
    return [...domains].sort();
  }

  async #end(running: Running, state: JobDocument["state"], reason?: string): Promise<void> {
    if (running.ending) return;
    running.ending = true;
    const { run } = running;
    const { clock, proposer } = this.#deps;
    const nowMs = clock.monotonicMs();
    const timeMs = proposer.nowMs();
    const settledMs = run.settledForMs(nowMs) ?? 0;
    const finishedMs = Math.max(run.document.startedMs ?? 0, timeMs - Math.round(settledMs));
    const seconds = Math.max(0.001, (finishedMs - (run.document.startedMs ?? finishedMs)) / 1000);
    const more = run.failedCount - run.failures.length;
    const why = reason ?? (run.failedCount > 0 ? `${run.failedCount} of the files failed on a worker` : undefined);
    const { baseFiles: _baseFiles, ...kept } = run.document;
    const document: JobDocument = {
      ...kept,
      ...(run.traffic && { traffic: run.traffic }),
      state,
      // Excludes the wait for the last origin byte counts.
      finishedMs,
      failed: [...run.failures],
      failedCount: run.failedCount,
      workers: run.workers(),
      relayedOriginBytes: run.relayedOriginBytes,
      rate: (run.bytesDone - Math.min(run.bytesDone, run.document.plan.cachedBytes)) / seconds,
      ...(why === undefined ? {} : { reason: more > 0 ? `${why}; ${more} failures are not listed` : why }),
    };
    try {
      await proposer.propose({ kind: "put-job", jobId: run.id, document: endedText(document), timeMs });
    } catch (error) {
      running.ending = false;
      throw error;
    }
    this.#release(run);
    this.#running.delete(run.id);
    const traceId = this.spans.of(run.id)?.context.traceId;
    this.#noteEnd(run.id, document);
    this.#measureLater(document);
    this.#ending.abort();
    this.#ending = new AbortController();
    this.#deps.logger.info("load job ended", {
      traceId,
      jobId: run.id,
      path: document.path,
      state,
      nowMs: Math.round(nowMs),
    });
    await this.#forgetOldest();
  }

  #noteEnd(id: JobId, document: JobDocument): void {
    const status = endedStatus(id, document);
    this.#ended.set(id, status);
    this.spans.end(status, this.#deps.clock.monotonicMs());
    this.#onEnded(document);
  }

  /** Cancels ended jobs on a returning worker, which would otherwise continue them. */
  #cancelEnded({ id, sink }: RegisteredWorker): void {
    const sinceMs = this.#deps.proposer.nowMs() - this.#limits.endedNoticeMs;
    for (const jobId of endedOn(id, this.#ended.values(), sinceMs)) sink?.push({ kind: "cancel-load", jobId });
  }

  /** Releases the space that workers reserved for the job. */
  #release(run: JobRun): void {
    for (const worker of loadingWorkers(run.document.plan)) {
      this.#deps.registry.get(worker)?.sink?.push({ kind: "cancel-load", jobId: run.id });
    }
  }

  async #forgetOldest(): Promise<void> {
    const { proposer } = this.#deps;
    const { endedKeptMax, endedKeptMs, endedMax } = this.#limits;
    while (this.#ended.size > endedKeptMax) {
      const oldest = Math.min(...this.#ended.keys()) as JobId;
      const endedMs = this.#ended.get(oldest)?.finishedMs ?? 0;
      if (this.#ended.size <= endedMax && proposer.nowMs() - endedMs < endedKeptMs) return;
      this.#ended.delete(oldest);
      await proposer.propose({ kind: "remove-job", jobId: oldest, timeMs: proposer.nowMs() });
    }
  }
}

function baseOf({ base, baseCommit }: Pick<LoadRequest, "base" | "baseCommit">): { readonly base?: BaseModel } {
  if (base === undefined) return {};
  return { base: { path: parsePath(base), ...(baseCommit === undefined ? {} : { commit: baseCommit }) } };
}

function basesField({ baseFiles = {} }: JobDocument, files: readonly FileDescriptor[]) {
  const bases = files.flatMap(({ id }) => (baseFiles[id] === undefined ? [] : { file: id, bases: baseFiles[id] }));
  return bases.length === 0 ? {} : { bases };
}
