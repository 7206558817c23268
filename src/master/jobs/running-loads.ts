/**
 * The planned jobs that have not ended, and their queue. Each start of an engine is a job of its own, so that it has its
 * own team, status and end. The jobs of one path count as one load, because their workers fetch each block together.
 */

import type { JobId, WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { compareWork, isAwaited, lineOf, type Work } from "../../base/urgency.ts";
import { workOf } from "./job-work.ts";
import type { JobRun } from "./run.ts";
import { loadingWorkers } from "./status.ts";

export type QueueLimits = {
  /** A load waits while this many paths that are at least as urgent are loading. */
  readonly runningMax: number;
  /** Starts, and prefetches, that each team may have from each under store, even if other loads have reached `runningMax`. */
  readonly runningPerStore: number;
  /** Paths that do not count while they receive nothing. */
  readonly stalledMax: number;
};

const stalledAfterMs = 10_000;

export type RunningJob = {
  readonly run: JobRun;
  readonly store: string;
  readonly work: Work;
  /** It reserves its space, but sends no orders yet. */
  isQueued: boolean;
  /** Its end is being journaled, so it sends no more orders. */
  ending: boolean;
  /** It waits for an egress budget, perhaps for weeks, or receives nothing. So no job queues behind it. */
  isBlocked: boolean;
  /** Its progress, and since when it has been running with just that. */
  idle?: { readonly bytesDone: number; readonly sinceMs: number };
  /** When its progress was last journaled. Infinite during that write, so that no other is due. */
  markedAtMs: number;
  markedChanges: number;
  /** The `addedCount` of separations with which its files were last compared. */
  separatedCount?: number;
  isSeparated?: boolean;
  /** It is being planned again, and ends only if it is cancelled. */
  isReplanning?: boolean;
  /** Fires when the job has ended. */
  readonly ended: AbortController;
};

export class RunningLoads {
  readonly #limits: QueueLimits;
  readonly #jobs = new Map<JobId, RunningJob>();
  readonly #byWorker = new Map<WorkerId, Set<JobRun>>();
  #isAdmissionDue = false;
  /** The files of all jobs. */
  fileCount = 0;

  constructor(limits: QueueLimits) {
    this.#limits = limits;
  }

  get size(): number {
    return this.#jobs.size;
  }

  get(id: JobId): RunningJob | undefined {
    return this.#jobs.get(id);
  }

  has(id: JobId): boolean {
    return this.#jobs.has(id);
  }

  keys(): Iterable<JobId> {
    return this.#jobs.keys();
  }

  values(): Iterable<RunningJob> {
    return this.#jobs.values();
  }

  /** The jobs that give the worker orders. */
  on(worker: WorkerId): Iterable<JobRun> {
    return this.#byWorker.get(worker) ?? [];
  }

  /** The job is queued until `admit` lets it run. */
  add(run: JobRun, store: string, nowMs: number): RunningJob {
    this.delete(run.id);
    const job = {
      run,
      store,
      work: workOf(run.document),
      isQueued: true,
      ending: false,
      isBlocked: false,
      markedAtMs: nowMs,
      markedChanges: 0,
      ended: new AbortController(),
    };
    this.#jobs.set(run.id, job);
    for (const worker of loadingWorkers(run.document.plan))
      this.#byWorker.getOrInsertComputed(worker, () => new Set()).add(run);
    this.fileCount += run.files.length;
    this.#isAdmissionDue = true;
    return job;
  }

  delete(id: JobId): void {
    const { run, ended } = this.#jobs.get(id) ?? {};
    if (run === undefined) return;
    this.#jobs.delete(id);
    for (const worker of loadingWorkers(run.document.plan)) {
      const runs = this.#byWorker.get(worker);
      if (runs?.delete(run) === true && runs.size === 0) this.#byWorker.delete(worker);
    }
    this.fileCount -= run.files.length;
    this.#isAdmissionDue = true;
    ended?.abort("ended");
  }

  /** Call at intervals. It asks about the running jobs only while that can change the queue. */
  updateBlocked(isBlocked: (path: Path) => boolean, nowMs: number): void {
    const [answers, stalled] = [new Map<Path, boolean>(), new Set<Path>()];
    const hasQueue = [...this.#jobs.values()].some(({ isQueued }) => isQueued);
    for (const job of this.#jobs.values()) {
      if (job.isQueued || !(hasQueue || job.isBlocked)) continue;
      const { bytesDone, document } = job.run;
      if (job.idle === undefined || job.idle.bytesDone !== bytesDone) job.idle = { bytesDone, sinceMs: nowMs };
      const waits = answers.getOrInsertComputed(document.path, () => isBlocked(document.path));
      const hasRoom = stalled.has(document.path) || stalled.size < this.#limits.stalledMax;
      const isStalled = !waits && hasRoom && nowMs - job.idle.sinceMs >= stalledAfterMs;
      if (isStalled) stalled.add(document.path);
      if (job.isBlocked === (waits || isStalled)) continue;
      job.isBlocked = !job.isBlocked;
      this.#isAdmissionDue = true;
    }
  }

  /**
   * Lets queued jobs run, in the order of `base/urgency.ts` and then by age. It is the turn of the team that has the
   * fewest loads. A job with nothing to transfer never waits, nor does the only start on its workers.
   */
  admit(): void {
    if (!this.#isAdmissionDue) return;
    this.#isAdmissionDue = false;
    const loads = new Map<Path, RunningJob>();
    const count = (job: RunningJob): void => {
      const known = loads.get(job.run.document.path);
      if (known === undefined || compareWork(job.work, known.work) < 0) loads.set(job.run.document.path, job);
    };
    const queued: RunningJob[] = [];
    for (const job of this.#jobs.values()) {
      const { bytes, cachedBytes, workers } = job.run.document.plan;
      if (cachedBytes >= bytes * workers.length) job.isQueued = false;
      else if (job.isQueued) queued.push(job);
      else if (!job.isBlocked) count(job);
    }
    const full = new Set<string>();
    for (const job of inTurns(queued, loads.values())) {
      const line = `${job.store} ${lineOf(job.work)}`;
      const passes = loads.has(job.run.document.path) || this.#isOnlyStart(job);
      if (!passes && !full.has(line) && this.#mustWait(job, loads.values())) full.add(line);
      job.isQueued = !passes && full.has(line);
      if (!job.isQueued) count(job);
    }
  }

  #isOnlyStart({ run, work }: RunningJob): boolean {
    const isStarting = ({ id }: JobRun): boolean => {
      const other = this.#jobs.get(id);
      return other?.isQueued === false && isAwaited(other.work.priority);
    };
    return (
      isAwaited(work.priority) && !run.document.plan.workers.some((id) => Iterator.from(this.on(id)).some(isStarting))
    );
  }

  #mustWait({ store, work }: RunningJob, loads: Iterable<RunningJob>): boolean {
    const { runningMax, runningPerStore } = this.#limits;
    // It is the other teams' turn, so a higher priority does not take a start past theirs.
    const ahead = [...loads].filter(
      (load) => compareWork(load.work, work, ({ team }) => Number(team === work.team)) <= 0,
    );
    const own = ahead.filter((load) => load.store === store && lineOf(load.work) === lineOf(work));
    return ahead.length >= runningMax && own.length >= Math.min(runningPerStore, runningMax);
  }
}

/** A job's turn is the number of loads that are before it in its line. */
function inTurns(queued: readonly RunningJob[], running: Iterable<RunningJob>): RunningJob[] {
  const lengths = new Map<string, number>();
  const append = (job: RunningJob) => {
    const turn = lengths.get(lineOf(job.work)) ?? 0;
    lengths.set(lineOf(job.work), turn + 1);
    return { ...job.work, job, turn };
  };
  for (const job of running) append(job);
  return queued
    .toSorted((a, b) => compareWork(a.work, b.work) || a.run.id - b.run.id)
    .map(append)
    .sort((a, b) => compareWork(a, b, ({ turn }) => turn) || a.turn - b.turn || a.job.run.id - b.job.run.id)
    .map(({ job }) => job);
}
