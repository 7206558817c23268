/**
 * Executes load orders. Reserves space for all files first, then passes them to the scheduler in order. Each
 * file is reported once it is complete and digest-verified (if it has a digest), or with the reason for its
 * failure. Orders are idempotent: cached files are reported again, and running ones continue.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, JobId } from "../../base/ids.ts";
import { Mutex } from "../../base/mutex.ts";
import { originFailuresOf } from "../../base/origin-failures.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { lineOf, loadPriority, type Priority } from "../../base/urgency.ts";
import type { WorkerOrder } from "../../base/worker-messages.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { inSpan } from "../../io/tracing/span.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { DamageRecords } from "../cache/damage-records.ts";
import { smallBytes } from "../cache/index-file.ts";
import { LoadSpace } from "../cache/load-space.ts";
import { isOverBudget } from "../egress/allowances.ts";
import type { OfferedBases } from "../encoding/offered-bases.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FileSpans, LoadFileSpan } from "../file-spans.ts";
import type { LoadingDomains } from "../peers/loading-domains.ts";
import type { FileDigests } from "../verify/file-digest.ts";
import type { ReadGuard } from "../verify/read-guard.ts";
import { HeldTasks } from "./held-tasks.ts";
import type { Scheduler } from "./scheduler.ts";

export type LoadRunnerLimits = {
  /** Files of one mount and line in the scheduler's queue, counting jobs of equal or higher priority. Those that await a digest do not count. */
  readonly filesMax: number;
  /** Small files are fetched in groups: files and bytes per group, and concurrent groups per mount. */
  readonly groupFilesMax: number;
  readonly groupBytesMax: number;
  readonly groupsMax: number;
  /** How long a job's files stay protected after its last one, if no master ends the job. */
  readonly keptAfterMs: number;
  /** Delays before retrying a file after a transient error. After the last, the leader decides whether to go on. */
  readonly retryDelaysMs: readonly number[];
  /** Retry interval for one of the files whose budget is spent. */
  readonly budgetRetryMs: number;
};

export const loadRunnerLimits: LoadRunnerLimits = {
  filesMax: 32,
  groupFilesMax: 256,
  groupBytesMax: 4 * MiB,
  groupsMax: 3,
  keptAfterMs: 3_600_000,
  retryDelaysMs: [500, 2000, 5000],
  budgetRetryMs: 5000,
};

export type FileOutcome = {
  readonly id: FileVersionId;
  readonly ok: boolean;
  readonly code?: string;
  readonly message?: string;
  readonly retryable?: boolean;
  readonly problem?: string;
};

export type LoadRunnerDependencies = {
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly scheduler: Scheduler<CachedFile>;
  /** Resolves when the worker knows its peers, or has waited long enough for the list. */
  readonly untilListed: () => Promise<void>;
  readonly digests: FileDigests;
  readonly damage: Pick<DamageRecords, "nextSource">;
  readonly guard: Pick<ReadGuard, "isReady" | "verifyWhole">;
  readonly domains: LoadingDomains;
  readonly bases: Pick<OfferedBases, "begin" | "end">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly spans?: FileSpans | undefined;
  readonly limits: LoadRunnerLimits;
  /** Reports to the masters; must not throw. */
  readonly onOutcome: (jobId: JobId, outcome: FileOutcome) => void;
  /** All ordered files of a job are done, failed or cancelled here. */
  readonly onEnd: () => void;
};

type Task = {
  readonly jobId: JobId;
  readonly descriptor: FileDescriptor;
  readonly priority: Priority;
  readonly team: string;
  readonly start: JobId | undefined;
  /** Its mount, urgency, team and start. The limits apply to each line. */
  readonly line: string;
  readonly order: number;
  readonly isShared: boolean;
  readonly end: TaskEnd;
  /** All blocks have arrived; the task only verifies and flushes them. */
  isFetched: boolean;
  trace?: LoadFileSpan | undefined;
};
/** By priority, and then by key in the order of arrival. */
type ReadyTasks = Map<Priority, Map<string, Task>>;
type LoadOrder = Extract<WorkerOrder, { kind: "load" }>;

/** Cancellation of a task. The signal is created lazily: it costs more than the rest of a small file's task. */
class TaskEnd {
  #reason: Error | undefined;
  #controller: AbortController | undefined;

  get hasArrived(): boolean {
    return this.#reason !== undefined;
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#reason !== undefined) this.#controller.abort(this.#reason);
    return this.#controller.signal;
  }

  come(reason: Error): void {
    this.#reason ??= reason;
    this.#controller?.abort(this.#reason);
  }
}

export class LoadRunner {
  readonly #deps: LoadRunnerDependencies;
  /** By job and file, so that a repeated order finds its task. */
  readonly #waiting = new Map<string, Task>();
  /** Waiting tasks with reserved space, by line. */
  readonly #ready = new Map<string, ReadyTasks>();
  readonly #running = new Set<Promise<void>>();
  readonly #active = new Map<string, Task>();
  /** Running groups and their first tasks. */
  readonly #groups = new Map<Promise<void>, Task>();
  /** Files of running jobs, protected from eviction until the job ends. */
  readonly #spaces = new Map<JobId, LoadSpace>();
  /** Serializes the space reservations of orders. */
  readonly #reserving = new Mutex();
  readonly #endings = new Map<JobId, Timer>();
  /** Waiting tasks whose budget is spent. */
  readonly #held: HeldTasks<Task>;
  #order = 0;
  #closed = false;
  readonly #closing = new AbortController();

  constructor(dependencies: LoadRunnerDependencies) {
    this.#deps = dependencies;
    const { clock, limits } = dependencies;
    this.#held = new HeldTasks({
      clock,
      retryMs: limits.budgetRetryMs,
      tryAgain: (task) => {
        const isWanted = this.#makeReady(task);
        if (isWanted) this.#startMore();
        return isWanted;
      },
    });
  }

  /** In the order in which they began. */
  activeVersions(): FileVersionId[] {
    return Array.from(this.#active.values(), ({ descriptor }) => descriptor.id);
  }

  get activeFiles(): number {
    return this.#active.size;
  }

  get waitingFiles(): number {
    return this.#waiting.size;
  }

  /** Whether the file belongs to a load that is still running on any worker. */
  isLoading(file: CachedFile): boolean {
    for (const space of this.#spaces.values()) if (space.has(file)) return true;
    return false;
  }

  load(order: LoadOrder): void {
    if (this.#closed) return;
    this.#stays(order.jobId);
    const { jobId, domains = [], files } = order;
    this.#deps.spans?.ordered(jobId, order.traceparent);
    this.#deps.bases.begin(order);
    this.#deps.domains.begin(
      jobId,
      domains,
      files.map(({ id }) => id),
    );
    const start = order.isStart === true ? jobId : undefined;
    const work = { priority: loadPriority(order.priority, order.isStart), team: order.team ?? "", start };
    const tasks: Task[] = [];
    for (const descriptor of inFetchOrder(files, this.#deps.limits)) {
      const key = keyOf({ jobId, descriptor });
      // A cancelled task that is still ending does not satisfy the new order.
      if (this.#waiting.has(key) || this.#active.get(key)?.end.hasArrived === false) continue;
      const task = {
        jobId: order.jobId,
        descriptor,
        ...work,
        line: `${descriptor.mountId} ${lineOf(work)} ${start}`,
        order: this.#order++,
        isShared: order.isShared === true,
        end: new TaskEnd(),
        isFetched: false,
      };
      this.#waiting.set(key, task);
      tasks.push(task);
    }
    void this.#reserve(order, tasks);
  }

  /** Cancels the job's tasks and their transfers. Its cached files stay but become evictable. */
  cancel(jobId: JobId): void {
    for (const [key, task] of this.#waiting) {
      if (task.jobId !== jobId) continue;
      this.#waiting.delete(key);
      this.#queueOf(task).delete(key);
      task.trace?.end();
      task.end.come(new HeadpondError("cancelled", `job ${jobId} was cancelled`));
    }
    for (const task of this.#active.values()) {
      if (task.jobId === jobId) task.end.come(new HeadpondError("cancelled", `job ${jobId} was cancelled`));
    }
    for (const file of this.#spaces.get(jobId)?.kept ?? []) if (!file.isFull) this.#deps.scheduler.cancel(file);
    this.#releaseJob(jobId);
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.#closing.abort();
    this.#held.close();
    for (const task of this.#waiting.values()) task.trace?.end();
    this.#waiting.clear();
    this.#ready.clear();
    for (const space of this.#spaces.values()) space.release();
    await this.#reserving.drained();
    for (const task of this.#active.values()) {
      task.end.come(new HeadpondError("unavailable", "the worker is stopping"));
    }
    await Promise.all([...this.#running, ...this.#groups.keys()]);
    for (const jobId of [...this.#spaces.keys()]) this.#releaseJob(jobId);
  }

  /** The limits apply per line, so that neither a silent store nor a load of many files holds up the others. */
  #startMore(): void {
    for (const [line, ready] of this.#ready) {
      this.#startFrom(ready);
      if (ready.size === 0) this.#ready.delete(line);
    }
  }

  #startFrom(ready: ReadyTasks): void {
    while (!this.#closed) {
      const next = this.#next(ready);
      if (next === undefined) return;
      const [key, task] = next;
      const { filesMax, groupsMax } = this.#deps.limits;
      const isAhead = ({ line, priority }: Task): boolean => line === task.line && priority <= task.priority;
      if (isSmallFile(task)) {
        const groups = [...this.#groups.values()].filter(isAhead);
        if (groups.length >= groupsMax) return;
        this.#startGroup(task);
        continue;
      }
      const before = [...this.#active.values()].filter(
        (other) => !isSmallFile(other) && !other.isFetched && isAhead(other),
      );
      if (before.length >= filesMax) return;
      this.#take(key, task);
      const work = this.#run(task).finally(() => {
        this.#active.delete(key);
        this.#running.delete(work);
        this.#noteEnds([task.jobId]);
        this.#startMore();
      });
      this.#running.add(work);
    }
  }

  #take(key: string, task: Task): void {
    this.#waiting.delete(key);
    this.#queueOf(task).delete(key);
    this.#active.set(key, task);
  }

  /** Starts the next small files as a group, up to the first large one. */
  #startGroup(first: Task): void {
    const { groupFilesMax, groupBytesMax } = this.#deps.limits;
    const tasks = new Map<string, Task>();
    let bytes = 0;
    for (const [key, task] of this.#queueOf(first)) {
      if (this.#active.has(key)) continue;
      bytes += task.descriptor.sizeBytes;
      if (!isSmallFile(task) || tasks.size >= groupFilesMax || (bytes > groupBytesMax && tasks.size > 0)) break;
      tasks.set(key, task);
    }
    for (const [key, task] of tasks) this.#take(key, task);
    const work = this.#runGroup(tasks).finally(() => {
      this.#groups.delete(work);
      this.#noteEnds(new Set(Array.from(tasks.values(), ({ jobId }) => jobId)));
      this.#startMore();
    });
    this.#groups.set(work, first);
  }

  /** Files that the group does not deliver are retried individually. */
  async #runGroup(tasks: ReadonlyMap<string, Task>): Promise<void> {
    const { cache, guard, fetcher, onOutcome } = this.#deps;
    const files = new Map<string, CachedFile>();
    const releases: (() => void)[] = [];
    for (const [key, { jobId, descriptor }] of tasks) {
      const file = cache.get(descriptor.id) ?? (await cache.open(descriptor).catch(() => undefined));
      if (file === undefined) continue;
      this.#spaces.get(jobId)?.keep(file, descriptor);
      if (descriptor.pinned) file.setPinned(true);
      files.set(key, file);
      releases.push(fetcher.paths.want(file, descriptor));
    }
    const [first] = tasks.values();
    const span = first && this.#deps.spans?.beginGroup(first.jobId, tasks.size);
    const fetching = inSpan(span, () => fetcher.fetchGroup([...files.values()]));
    // A silent store must not delay the worker's shutdown.
    await untilAborted(fetching, this.#closing.signal).catch(() => {});
    span?.end();
    for (const release of releases) release();
    const alone: Promise<void>[] = [];
    for (const [key, task] of tasks) {
      const file = files.get(key);
      const isHere = file !== undefined && guard.isReady(file);
      if (isHere && !task.end.hasArrived) onOutcome(task.jobId, { id: task.descriptor.id, ok: true });
      if (isHere) this.#active.delete(key);
      else alone.push(this.#run(task).finally(() => this.#active.delete(key)));
    }
    await Promise.all(alone);
  }

  #next(ready: ReadyTasks): readonly [string, Task] | undefined {
    for (const priority of [...ready.keys()].sort((a, b) => a - b)) {
      // A cancelled task may still be ending.
      for (const entry of ready.get(priority) ?? []) if (!this.#active.has(entry[0])) return entry;
      if (ready.get(priority)?.size === 0) ready.delete(priority);
    }
    return undefined;
  }

  /** The ready tasks of this one's line and priority. */
  #queueOf({ line, priority }: Task): Map<string, Task> {
    const ready = this.#ready.getOrInsertComputed(line, (): ReadyTasks => new Map());
    return ready.getOrInsertComputed(priority, () => new Map());
  }

  #run(task: Task): Promise<void> {
    task.trace ??= this.#deps.spans?.beginFile(task.jobId, task.descriptor);
    const { trace } = task;
    if (trace === undefined) return this.#load(task);
    trace.resume();
    return inSpan(trace.span, () => this.#load(task)).finally(() => {
      if (this.#waiting.get(keyOf(task)) === task) trace.holdForBudget();
      else trace.end();
    });
  }

  async #load(task: Task): Promise<void> {
    const { clock, limits, damage, onOutcome, logger } = this.#deps;
    const { descriptor, jobId } = task;
    const { signal } = task.end;
    for (let attempt = 0; ; attempt++) {
      try {
        await this.#fetchFile(task);
        onOutcome(jobId, { id: descriptor.id, ok: true });
        this.#held.onComplete(task);
        return;
      } catch (thrown) {
        const error = toHeadpondError(thrown);
        const delayMs = limits.retryDelaysMs[attempt];
        const next = damage.nextSource(descriptor.id).kind;
        // After its first digest mismatch, a file gets another transfer. Otherwise the origin has had its retries.
        const again =
          originFailuresOf(error) === 0 &&
          (error.code === "corrupt" ? next === "origin" || next === "any" : error.retryable);
        // Do not report a cancellation: a late report would count against the job's next run.
        if (signal.aborted || this.#closed) return;
        if (isOverBudget(error)) {
          // Fetched blocks stay; the rest follows when the budget resets or is raised.
          logger.debug("a load waits for its budget", { jobId, path: descriptor.path, error: error.message });
          this.#waiting.set(keyOf(task), task);
          this.#held.hold(task, String(error.details?.["budget"]));
          return;
        }
        if (!again || delayMs === undefined) {
          task.trace?.span.fail(error);
          logger.warn("a file could not be loaded", {
            jobId,
            path: descriptor.path,
            code: error.code,
            error: error.message,
          });
          onOutcome(jobId, {
            id: descriptor.id,
            ok: false,
            code: error.code,
            message: error.message,
            retryable: error.retryable,
            ...defined({ problem: error.details?.problem }),
          });
          return;
        }
        logger.debug("retrying a file", { jobId, path: descriptor.path, code: error.code, error: error.message });
        await clock.sleep(delayMs, signal).catch(() => {});
        if (signal.aborted) return;
      }
    }
  }

  async #fetchFile(task: Task): Promise<void> {
    const { cache, digests, fetcher, scheduler, untilListed } = this.#deps;
    const { descriptor, priority, team, start, jobId, isShared } = task;
    const { signal } = task.end;
    task.isFetched = false;
    const file = await cache.open(descriptor);
    signal.throwIfAborted();
    this.#spaces.get(jobId)?.keep(file, descriptor);
    if (descriptor.pinned) file.setPinned(true);
    await untilListed();
    await fetcher.paths.during(file, descriptor, async () => {
      await scheduler.fetch(file, { priority, team, start, signal, isShared, order: task.order });
      task.isFetched = true;
      this.#startMore();
      await file.unlessDisplaced(digests.verify(file, signal));
      if (file.isSuspect) await file.unlessDisplaced(this.#deps.guard.verifyWhole(file, signal));
      await file.unlessDisplaced(file.flush());
    });
    if (!file.isComplete) {
      throw new HeadpondError("unavailable", `${descriptor.path}: blocks were lost while it was loaded`);
    }
  }

  /** Reserves space for all files of an order before any transfer, so that a later order cannot take it. */
  async #reserve({ jobId, isForDrain = false }: LoadOrder, tasks: readonly Task[]): Promise<void> {
    const space = this.#spaces.getOrInsertComputed(
      jobId,
      () => new LoadSpace(this.#deps.cache, { isUse: !isForDrain }),
    );
    const descriptors = tasks.map(({ descriptor }) => descriptor);
    const late = await space.reserve(descriptors, (work) => this.#reserving.run(work));
    if (this.#closed) return;
    this.#dropEmpty(late);
    for (const task of tasks) this.#makeReady(task);
    this.#startMore();
  }

  /** False if the task was cancelled meanwhile. */
  #makeReady(task: Task): boolean {
    const key = keyOf(task);
    if (this.#waiting.get(key) !== task) return false;
    this.#queueOf(task).set(key, task);
    return true;
  }

  /** All of the job's files are done or failed here; the master announces when it has ended everywhere. */
  #ends(jobId: JobId): void {
    this.#deps.onEnd();
    this.#stays(jobId);
    const { clock, limits } = this.#deps;
    this.#endings.set(
      jobId,
      clock.timer(limits.keptAfterMs, () => this.#releaseJob(jobId)),
    );
  }

  #stays(jobId: JobId): void {
    this.#endings.get(jobId)?.clear();
    this.#endings.delete(jobId);
  }

  #releaseJob(jobId: JobId): void {
    this.#stays(jobId);
    this.#deps.domains.end(jobId);
    this.#deps.bases.end(jobId);
    this.#deps.spans?.forget(jobId);
    const space = this.#spaces.get(jobId);
    this.#spaces.delete(jobId);
    space?.release();
    if (!this.#closed) this.#dropEmpty([...(space?.kept ?? [])]);
  }

  /** Releases unused reservations. */
  #dropEmpty(files: readonly CachedFile[]): void {
    const empty = files.filter((file) => file.heldBytes === 0 && file.blockCount > 0 && !file.isOpen && !file.isGone);
    if (empty.length === 0) return;
    this.#deps.cache.free(empty.map(({ id }) => id)).catch((error: unknown) => {
      this.#deps.logger.warn("the space reserved for a load could not be released", {
        error: toHeadpondError(error).message,
      });
    });
  }

  #noteEnds(jobIds: Iterable<JobId>): void {
    for (const jobId of jobIds) if (!this.#hasTasks(jobId)) this.#ends(jobId);
  }

  #hasTasks(jobId: JobId): boolean {
    for (const task of this.#waiting.values()) if (task.jobId === jobId) return true;
    for (const task of this.#active.values()) if (task.jobId === jobId) return true;
    return false;
  }
}

/**
 * Small files are synced as they arrive, and a late sync would queue behind the weights. So they go first, unless there
 * are so many that the weights would wait for them.
 */
function inFetchOrder(
  files: readonly FileDescriptor[],
  { groupFilesMax }: LoadRunnerLimits,
): readonly FileDescriptor[] {
  const small = files.filter((descriptor) => isSmallFile({ descriptor }));
  if (small.length > groupFilesMax) return files;
  return [...small, ...files.filter((descriptor) => !isSmallFile({ descriptor }))];
}

function keyOf({ jobId, descriptor }: Pick<Task, "jobId" | "descriptor">): string {
  return `${jobId}/${descriptor.id}`;
}

function isSmallFile({ descriptor }: Pick<Task, "descriptor">): boolean {
  return descriptor.sizeBytes <= smallBytes;
}
