/**
 * Runs load jobs: plans and journals them, sends orders to workers, and tracks progress through the block map and
 * worker reports. A job ends when every target worker has every file or each failure has a reason. A new leader resumes
 * jobs once the workers have reported their caches.
 *
 * Only the leader runs jobs. run.ts has the logic of one job, running-loads.ts queues it, order-sender.ts sends its
 * orders, load-queries.ts describes it to other services, and job-history.ts retains ended jobs.
 */

import type { EgressCount } from "../../base/egress/egress.ts";
import { locationOfPlace } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type FileVersionId, type InodeId, type JobId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import type { JobStatus, LoadPlan } from "../../base/jobs.ts";
import type { LoadEstimate } from "../../base/models/estimate.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Logger } from "../../io/logger.ts";
import type { Tracer } from "../../io/tracing/tracer.ts";
import type { Origin } from "../../namespace/command.ts";
import type { LoadRequest } from "../../rpc/master/jobs.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import { stampOf } from "../leader/leadership.ts";
import type { SeparatedCopies } from "../sharing/separated-copies.ts";
import {
  type JobDocument,
  type JobSeed,
  planOf,
  readJobDocument,
  readJobMark,
  readJobSeed,
  unplanned,
  writeJobDocument,
} from "../state/job-document.ts";
import type { ParsedJob, StoredJobs } from "../state/stored-jobs.ts";
import type { Term, Terms } from "../state/term.ts";
import { isServing, type RegisteredWorker } from "../workers/worker-registry.ts";
import {
  type AtCommit,
  baseOf,
  type Charged,
  documentForRetry,
  endedDocument,
  type JobRequest,
  type Retrier,
  restartedDocument,
  seedOf,
} from "./documents.ts";
import { JobHistory, type JobHistoryLimits } from "./job-history.ts";
import { LoadQueries } from "./load-queries.ts";
import { LoadSpans } from "./load-spans.ts";
import type { OutsideSource } from "./measured-rates.ts";
import { OrderSender, type OrderSenderDependencies } from "./order-sender.ts";
import { JobPlanner, type JobPlannerDependencies } from "./planner.ts";
import { Replanner } from "./replanner.ts";
import { type FileVerdict, JobRun, type JobRunLimits, resumedFiles, workerView } from "./run.ts";
import { type QueueLimits, type RunningJob, RunningLoads } from "./running-loads.ts";
import { endedStatus, endedText, loadingWorkers, stalledAmong } from "./status.ts";
import { isTrafficOf } from "./wire-traffic.ts";

export type JobLimits = JobHistoryLimits &
  QueueLimits & {
    /** Jobs that have not ended, and their files. These only protect the memory of the leader. */
    readonly activeMax: number;
    readonly activeFilesMax: number;
    readonly filesMax: number;
    readonly tickMs: number;
    /** How often the progress of running jobs is journaled while it changes. */
    readonly markIntervalMs: number;
    readonly watchIntervalMinMs: number;
  };

export const jobLimits: JobLimits = {
  runningMax: 64,
  runningPerStore: 8,
  stalledMax: 192,
  activeMax: 20_000,
  activeFilesMax: 10_000_000,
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

type Planning = {
  readonly seed: JobSeed;
  readonly status: JobStatus;
  readonly document: Promise<JobDocument>;
  readonly cancelling: AbortController;
};

export type JobsDependencies = JobPlannerDependencies &
  OrderSenderDependencies & {
    readonly terms: Terms;
    readonly separated: Pick<SeparatedCopies, "isIdle" | "addedCount" | "hasLeft">;
    readonly storedJobs: Pick<StoredJobs, "get" | "loads">;
    /** The reason why loads of a path are waiting, if it is not caused by a worker. */
    readonly waitsFor?: (path: Path) => string | undefined;
    /** Identifies the under store of a path, for rate measurements. */
    readonly storeOf?: (path: Path) => string | undefined;
    readonly logger: Logger;
    readonly tracer?: Tracer | undefined;
    readonly limits?: Partial<JobLimits>;
    readonly runLimits?: Partial<JobRunLimits>;
  };

class TermState {
  readonly planning = new Map<JobId, Planning>();
  /** The journal writes that ticks have begun, at most one of progress and one end per job. They never reject. */
  readonly writes = new Set<Promise<void>>();
  /** Those that have failed since the last tick. The next one throws, so that the loop reports it. */
  readonly failures: PromiseRejectedResult[] = [];
  loop: ReturnType<Term["loop"]> | undefined;
}

export class Jobs extends LoadQueries {
  readonly spans: LoadSpans;
  readonly #deps: JobsDependencies;
  readonly #limits: JobLimits;
  readonly #running: () => RunningLoads;
  readonly #history: () => JobHistory;
  readonly #orders: OrderSender;
  #onEnded: (job: JobDocument) => void = () => {};
  readonly #planner: JobPlanner;
  readonly #replanner: Replanner;
  readonly #state: () => TermState;

  constructor(dependencies: JobsDependencies) {
    const limits = { ...jobLimits, ...dependencies.limits };
    const running = dependencies.terms.local(() => new RunningLoads(limits));
    super(running);
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
    this.spans = new LoadSpans(dependencies.tracer);
    this.#limits = limits;
    const { registry, proposer } = dependencies;
    this.#running = running;
    this.#history = dependencies.terms.local(
      () =>
        new JobHistory({
          registry,
          proposer,
          originOf: (path) => this.#originOf(path),
          limits: this.#limits,
        }),
    );
    this.#orders = new OrderSender(dependencies, this.spans);
    this.#planner = new JobPlanner(
      { ...dependencies, promisedFiles: (worker) => this.promisedFiles(worker) },
      this.#limits.filesMax,
    );
    this.#replanner = new Replanner({
      ...dependencies,
      planner: this.#planner,
      writes: () => this.#state().writes,
      restart: ({ run }, document, files) => {
        this.#orders.release(run);
        this.#begin(run.id, document, files, false);
        return running().get(run.id);
      },
      fail: (job, reason) => this.#end(job, "failed", reason),
    });
    dependencies.blockMap.onChange((change) => {
      if (this.#running().size === 0 || !isServing(registry.get(change.worker)?.state)) return;
      const nowMs = dependencies.clock.monotonicMs();
      // A worker also reads from the origin for the jobs of others.
      const runs =
        change.originBytes > 0 ? Array.from(running().values(), ({ run }) => run) : running().on(change.worker);
      for (const run of runs) {
        run.covered(change.worker, change.version.id, change.before, change.after, change.originBytes, nowMs);
        if (run.isOver) this.#state().loop?.wake();
      }
    });
  }

  /** Whether all of the job's files have been replaced or removed. */
  isOutdated(id: JobId): boolean {
    const { files = [], document } = this.#running().get(id)?.run ?? {};
    if (document?.plan.commit !== undefined) return false;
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
    const running = [...this.#running().keys()].filter((id) => !this.isQueued(id));
    return stalledAmong(running.flatMap((id) => this.find(id) ?? [])).length;
  }

  /** The jobs that are running or being planned. */
  active(): JobStatus[] {
    return [...new Set([...this.#running().keys(), ...this.#state().planning.keys()])].flatMap(
      (id) => this.find(id) ?? [],
    );
  }

  ended(): Iterable<JobStatus> {
    return this.#history().statuses.values();
  }

  /** Active loads that a policy or alias started. */
  demanded(): { readonly id: JobId; readonly demand: string }[] {
    const all = [
      ...Array.from(this.#state().planning, ([id, { seed }]) => ({ id, demand: seed.wish })),
      ...Array.from(this.#running().values(), ({ run }) => ({ id: run.id, demand: run.document.wish })),
    ];
    return all.flatMap(({ id, demand }) => (demand === undefined ? [] : [{ id, demand }]));
  }

  /** Such a load, which may be a former leader's, reserves no space and sends no file yet. */
  get isPlanningForDrain(): boolean {
    return [...this.#state().planning.values()].some(({ seed }) => seed.isForDrain === true);
  }

  /** Resumes the stored jobs of earlier leaders. When the term ends, workers continue with their orders. */
  lead(term: Term): void {
    for (const stored of this.#deps.storedJobs.loads()) this.#resume(stored);
    for (const worker of this.#deps.registry.serving()) this.#history().cancelOn(worker);
    const isDue = (): boolean => this.#running().size > 0;
    this.#state().loop = term.loop("loads", { everyMs: this.#limits.tickMs, isDue }, (signal) => this.#tick(signal));
    const { writes } = this.#state();
    term.onEnd(() => Promise.all(writes));
    term.onEnd(() => this.spans.abandon(this.#deps.clock.monotonicMs()));
  }

  workerLive(worker: RegisteredWorker): void {
    this.#history().cancelOn(worker);
    const nowMs = this.#deps.clock.monotonicMs();
    for (const run of this.#running().on(worker.id)) {
      run.workerLive(worker.id, workerView(this.#deps.blockMap, worker), nowMs);
      this.#sendOrders(run.id);
    }
  }

  workerLost(worker: RegisteredWorker): void {
    const nowMs = this.#deps.clock.monotonicMs();
    for (const run of this.#running().on(worker.id)) run.workerLost(worker.id, nowMs);
  }

  /** Records partly received blocks, which are most of the progress on slow links. */
  arriving(worker: WorkerId, files: readonly { id: FileVersionId; bytes: number; originBytes?: number }[]): void {
    const unreported = files.map(({ id, bytes, originBytes = 0 }) => {
      const { inodeId, contentVersion } = parseFileVersionId(id);
      const reportedBytes = this.#deps.blockMap.originBytes(worker, inodeId, contentVersion);
      return { id, bytes, originBytes: Math.max(0, originBytes - reportedBytes) };
    });
    for (const run of this.#running().on(worker)) run.arriving(worker, unreported);
  }

  /** Attributes recorded traffic to the running jobs, each count to one of them. */
  moved(counts: readonly EgressCount[]): void {
    let left = counts;
    for (const { run } of this.#running().values()) {
      if (left.length === 0) return;
      const places = run.document.plan.workers.flatMap((id) => this.#deps.registry.get(id)?.address.place ?? []);
      const regions = new Set(places.map(locationOfPlace));
      const { own = [], other = [] } = Object.groupBy(left, (count) =>
        isTrafficOf(run.document.path, regions, count) ? "own" : "other",
      );
      for (const count of own) run.moved(count);
      if (own.length > 0 && run.isOver) this.#state().loop?.wake();
      left = other;
    }
  }

  reported(worker: WorkerId, jobId: JobId, files: readonly (FileVerdict & { readonly id: string })[]): void {
    const run = this.#running().get(jobId)?.run;
    if (run === undefined) return;
    const nowMs = this.#deps.clock.monotonicMs();
    // The plan has passed on an outdated heartbeat, so a refusal gets what the plan's would have said.
    const { team, policyTeam, path } = run.document;
    const isFull = files.some(({ code }) => code === "no-space");
    const owners = isFull ? this.#deps.quotas?.owners(worker, team ?? policyTeam, path) : undefined;
    for (const file of files) {
      const [inodeId, contentVersion] = file.id.split("-").map(Number);
      const complete = this.#deps.blockMap.isComplete(worker, inodeId as InodeId, contentVersion ?? 0);
      const explained = owners !== undefined && file.code === "no-space" && { message: `${file.message} (${owners})` };
      run.reported(worker, file.id, { ...file, ...explained }, complete, nowMs);
      if (run.isOver) this.#state().loop?.wake();
    }
  }

  async plan(request: LoadRequest & Charged & AtCommit, signal?: AbortSignal): Promise<LoadPlan> {
    const selection = normalizeSelection(request.selection);
    return this.#planner.preview(
      {
        path: parsePath(request.path),
        to: request.to,
        selection,
        ...baseOf(request),
        team: request.team,
        listedSinceMs: this.#listedSinceMs(request),
        version: request.version,
      },
      signal,
    );
  }

  #listedSinceMs({ maxListingAgeMs = 0 }: LoadRequest): number {
    return this.#deps.clock.monotonicMs() - maxListingAgeMs;
  }

  async estimate(
    request: RequestOf<MasterMethods["estimate"]> & Charged & AtCommit,
    signal?: AbortSignal,
  ): Promise<LoadEstimate> {
    const { to = "all", replicas } = request;
    const path = parsePath(request.path);
    if (replicas === 0) throw new HeadpondError("invalid", "replicas must be at least 1");
    const running = [...this.#running().values()].map(({ run }) => run);
    const queuedBytes = (worker: WorkerId, [first]: readonly FileDescriptor[]): number =>
      running.reduce(
        (sum, run) => sum + (first !== undefined && run.hasFile(first.id) ? 0 : run.missingBytes(worker)),
        0,
      );
    const given = { measured: this.#history().measuredRates(), origin: this.#originOf(path), queuedBytes, replicas };
    return this.#planner.estimate(
      {
        path,
        to,
        selection: normalizeSelection(request.selection),
        ...baseOf(request),
        team: request.team,
        version: request.version,
      },
      given,
      signal,
    );
  }

  #originOf(path: Path): OutsideSource {
    return `origin ${this.#deps.storeOf?.(path) ?? ""}`;
  }

  /**
   * Resolves when the job is durable, and has begun or is queued. A retried request gets the original job. If the
   * load is impossible, stores it as a failed job and throws the reason.
   */
  async load(
    request: JobRequest & Mutation,
    signal?: AbortSignal,
  ): Promise<{ readonly job: JobStatus; readonly plan: LoadPlan }> {
    const seed = seedOf(request);
    const listedSinceMs = this.#listedSinceMs(request);
    const activeCount = this.#running().size + this.#state().planning.size;
    if (activeCount >= this.#limits.activeMax || this.#running().fileCount >= this.#limits.activeFilesMax) {
      throw new HeadpondError(
        "overloaded",
        `the queue of loads is full with ${activeCount} jobs: wait, or cancel some`,
      );
    }
    const { proposer } = this.#deps;
    const { jobId } = await proposer.propose({
      kind: "put-job",
      document: JSON.stringify(seed),
      ...stampOf(request, proposer.nowMs()),
    });
    // A session repeats a request only while its caller waits. The result for a `requestId` is final.
    const { reason } = this.#history().statuses.get(jobId) ?? {};
    if (request.requestId === undefined && this.#planner.haveWorkersReturned(request.to, reason))
      this.#history().delete(jobId);
    if (!this.#running().has(jobId) && !this.#history().statuses.has(jobId)) {
      const document = await untilAborted(this.#planAndBegin(jobId, seed, listedSinceMs), signal);
      return { job: this.status(jobId), plan: document.plan };
    }
    return { job: this.status(jobId), plan: this.#planOfKnown(jobId) };
  }

  find(id: JobId): JobStatus | undefined {
    const running = this.#running().get(id)?.run.status(this.#deps.clock.monotonicMs());
    if (running !== undefined && this.isQueued(id)) return { ...running, reason: "queued behind other loads" };
    const reason = running === undefined ? undefined : this.#deps.waitsFor?.(running.path);
    if (running !== undefined && reason !== undefined) return { ...running, reason };
    return running ?? this.#history().statuses.get(id) ?? this.#state().planning.get(id)?.status;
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
    const ids = [...this.#running().keys(), ...this.#state().planning.keys(), ...this.#history().statuses.keys()].sort(
      (a, b) => b - a,
    );
    return ids.slice(0, limit).map((id) => this.status(id));
  }

  /** Ends with the job's last status, or with `not-leader`: the client then watches at the next leader. */
  async *watch(id: JobId, intervalMs: number, signal: AbortSignal): AsyncGenerator<JobStatus> {
    const waitMs = Math.max(this.#limits.watchIntervalMinMs, intervalMs);
    for (;;) {
      const status = this.status(id);
      const ended = this.#running().get(id)?.ended.signal ?? signal;
      const wakes = AbortSignal.any([signal, ended, this.#leading()]);
      yield status;
      if (status.state !== "running" && status.state !== "planning") return;
      await this.#deps.clock.sleep(waitMs, wakes).catch(() => {});
      signal.throwIfAborted();
    }
  }

  /** With `team`, only a job of that team or of its policies: other teams' engines may be waiting for theirs. */
  async cancel(id: JobId, team?: string): Promise<JobStatus> {
    const planning = this.#state().planning.get(id);
    const active = planning?.seed ?? this.#running().get(id)?.run.document;
    if (team !== undefined && active !== undefined && team !== (active.team ?? active.policyTeam))
      throw new HeadpondError(
        "denied",
        `job ${id} is not your team's: an administrator of ${active.path} can cancel it`,
      );
    planning?.cancelling.abort(new HeadpondError("cancelled", "cancelled by request"));
    // The job may have just started.
    await planning?.document.catch((error: unknown) => {
      if (!this.#history().statuses.has(id)) throw error;
    });
    const running = this.#running().get(id);
    if (running === undefined) return this.status(id);
    await this.#end(running, "cancelled", "cancelled by request");
    return this.status(id);
  }

  /** Restarts a job: syncs the path again and orders only the incomplete files. It is charged to the team that retries. */
  async retry(id: JobId, signal?: AbortSignal, retrier: Retrier = {}): Promise<JobStatus> {
    const before = this.status(id);
    if (this.#running().has(id) || this.#state().planning.has(id) || before.state === "succeeded") return before;
    const old = documentForRetry(this.#document(id), retrier);
    await this.#planner.plan(old, signal, async (planned, files) => {
      const { proposer } = this.#deps;
      const timeMs = proposer.nowMs();
      const document = restartedDocument(old, planned, timeMs);
      await proposer.propose({ kind: "put-job", jobId: id, document: writeJobDocument(document), timeMs });
      this.#history().delete(id);
      this.#begin(id, document, files, true);
    });
    return this.status(id);
  }

  /** Returns the signal that ends this master's leadership. Only the leader knows the jobs, so others throw. */
  #leading(): AbortSignal {
    const { signal } = this.#deps.terms.current;
    signal.throwIfAborted();
    return signal;
  }

  /** Plans and starts a requested job. Single-flight; a new leader repeats it. */
  #planAndBegin(id: JobId, seed: JobSeed, listedSinceMs?: number): Promise<JobDocument> {
    const known = this.#state().planning.get(id);
    if (known !== undefined) return known.document;
    const stopping = this.#leading();
    const status = endedStatus(id, unplanned(seed, this.#deps.proposer.nowMs()));
    const cancelling = new AbortController();
    this.spans.begin(id, seed);
    const document = this.#planNow(id, seed, { stopping, cancelling: cancelling.signal, listedSinceMs }).finally(() => {
      if (this.#state().planning.get(id)?.document === document) this.#state().planning.delete(id);
      if (!this.#running().has(id) && !this.#state().planning.has(id))
        this.spans.abandon(this.#deps.clock.monotonicMs(), id);
    });
    document.catch(() => {});
    this.#state().planning.set(id, { seed, status, document, cancelling });
    return document;
  }

  async #planNow(id: JobId, seed: JobSeed, signals: Parameters<JobPlanner["make"]>[2]): Promise<JobDocument> {
    const begin = (document: JobDocument, files: readonly FileDescriptor[]): void =>
      this.#begin(id, document, files, false);
    const planned = await this.#planner.make(id, seed, signals, begin);
    if (planned.ok) return planned.document;
    this.#noteEnd(id, planned.document);
    await this.#history().prune();
    throw planned.error;
  }

  /** The plan from an earlier attempt of the same request. Throws that attempt's planning error. */
  #planOfKnown(id: JobId): LoadPlan {
    const running = this.#running().get(id);
    return running?.run.document.plan ?? planOf(this.#document(id));
  }

  #document(id: JobId): JobDocument {
    const stored = this.#deps.storedJobs.get(id);
    if (stored === undefined) throw new HeadpondError("not-found", `there is no job ${id}: see headpond jobs ls`);
    return readJobDocument(id, stored.value);
  }

  #begin(id: JobId, document: JobDocument, files: readonly FileDescriptor[], trustComplete: boolean): void {
    const { clock, runLimits = {} } = this.#deps;
    const nowMs = clock.monotonicMs();
    const run = new JobRun({ id, document, files, mark: { origin: {} }, nowMs, elapsedMs: 0, limits: runLimits });
    this.#add(run, { isFirst: true, trustComplete });
    run.tick(nowMs);
    this.#sendOrders(id);
  }

  #add(run: JobRun, options: Parameters<JobRun["workerLive"]>[3]): void {
    const { clock, registry, blockMap } = this.#deps;
    const nowMs = clock.monotonicMs();
    this.spans.begin(run.id, run.document);
    this.#deps.terms.current.notify();
    this.#running().add(run, this.#originOf(run.document.path), nowMs);
    for (const worker of loadingWorkers(run.document.plan).flatMap((id) => registry.get(id) ?? [])) {
      if (isServing(worker.state)) run.workerLive(worker.id, workerView(blockMap, worker), nowMs, options);
    }
  }

  #resume(stored: ParsedJob): void {
    const { clock, logger, proposer, runLimits = {} } = this.#deps;
    try {
      const seed = readJobSeed(stored.value);
      if (seed !== undefined) {
        this.#planAndBegin(stored.id, seed).catch((error: unknown) => {
          logger.warn("could not plan a requested load", { jobId: stored.id, error });
        });
        return;
      }
      const document = readJobDocument(stored.id, stored.value);
      if (document.state !== "running" && document.state !== "planning") {
        this.#history().add(stored.id, document);
        this.#history().measureLater(document);
        return;
      }
      const { files, failures } = resumedFiles(document, this.#deps.commits?.resumed(document) ?? this.#deps.files);
      const nowMs = clock.monotonicMs();
      const elapsedMs = Math.max(0, proposer.nowMs() - (document.startedMs ?? document.createdMs));
      const mark = readJobMark(stored.progress ?? "");
      const run = new JobRun({ id: stored.id, document, files, mark, failures, nowMs, elapsedMs, limits: runLimits });
      this.#add(run, {});
    } catch (error) {
      logger.error("could not resume a stored job", { jobId: stored.id, error });
    }
  }

  async #tick(signal: AbortSignal): Promise<void> {
    const { clock, proposer } = this.#deps;
    const nowMs = clock.monotonicMs();
    const over: RunningJob[] = [];
    const changed: RunningJob[] = [];
    this.#running().updateBlocked((path) => this.#deps.waitsFor?.(path) !== undefined, nowMs);
    this.#sendOrders();
    for (const job of [...this.#running().values()]) {
      const { run, markedAtMs, markedChanges } = job;
      run.tick(nowMs);
      if (job.ending || this.#replanner.follow(job, signal)) continue;
      if (run.settledForMs(nowMs) !== undefined) {
        await this.#orders.failChangedFiles(run, signal);
        over.push(job);
      } else if (nowMs - markedAtMs >= this.#limits.markIntervalMs && markedChanges !== run.changes) changed.push(job);
    }
    const mark = (job: RunningJob): Promise<unknown> => {
      job.markedAtMs = Number.POSITIVE_INFINITY;
      job.markedChanges = job.run.changes;
      const progress = JSON.stringify(job.run.mark);
      return proposer
        .propose({ kind: "job-progress", jobId: job.run.id, progress, timeMs: proposer.nowMs() })
        .finally(() => {
          job.markedAtMs = nowMs;
        });
    };
    // In the background: a sync can queue behind a model's data, and the next tick may have a start to end.
    const { writes, failures, loop } = this.#state();
    const writing: Promise<void> = Promise.allSettled([
      ...over.filter(({ run }) => run.isOver).map((job) => this.#end(job, job.run.verdict)),
      ...changed.filter(({ ending }) => !ending).map(mark),
    ]).then((results) => {
      writes.delete(writing);
      failures.push(...results.filter((result) => result.status === "rejected"));
      // After the last job, no tick is due.
      if (failures.length > 0) loop?.wake();
    });
    writes.add(writing);
    const [failure] = failures.splice(0);
    if (failure !== undefined) throw failure.reason;
  }

  /** Of one job, or of all. */
  #sendOrders(id?: JobId): void {
    this.#running().admit();
    const runs = [...this.#running().values()].filter((job) => !job.isQueued && !job.ending).map(({ run }) => run);
    this.#orders.send(runs, id);
  }

  async #end(running: RunningJob, state: JobDocument["state"], reason?: string): Promise<void> {
    if (running.ending) return;
    running.ending = true;
    const { run } = running;
    const { clock, proposer } = this.#deps;
    const nowMs = clock.monotonicMs();
    const timeMs = proposer.nowMs();
    const document = endedDocument(run, { state, reason, nowMs, timeMs });
    const stored = proposer.propose({ kind: "put-job", jobId: run.id, document: endedText(document), timeMs });
    try {
      // A start must not wait for this sync, which queues behind the model's data. If the record of a success is lost,
      // the next leader resumes the job and finds its files cached.
      if (state !== "succeeded") await stored;
    } catch (error) {
      running.ending = false;
      throw error;
    }
    this.#orders.release(run);
    this.#running().delete(run.id);
    const traceId = this.spans.of(run.id)?.context.traceId;
    this.#noteEnd(run.id, document);
    this.#history().measureLater(document);
    this.#deps.logger.info("load job ended", {
      traceId,
      jobId: run.id,
      path: document.path,
      state,
      nowMs: Math.round(nowMs),
    });
    await stored;
    await this.#history().prune();
  }

  #noteEnd(id: JobId, document: JobDocument): void {
    const status = this.#history().add(id, document);
    this.spans.end(status, this.#deps.clock.monotonicMs());
    this.#onEnded(document);
  }
}
