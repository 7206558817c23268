/**
 * State machine of one running load job: each worker's remaining files, failures, throughput and completion.
 * Synchronous and without I/O: block map changes, reports and worker events go in; orders and a verdict come out.
 *
 * A file is done on a worker when the worker has reported it *and* the block map shows it complete. The job waits a
 * bounded time for a lost worker, and then fails that worker's files. An entry worker gets orders too, but the job
 * neither waits for it nor fails with it: the targets then read the store themselves.
 */

import { present } from "../../base/assert.ts";
import { defined } from "../../base/defined.ts";
import type { EgressCount } from "../../base/egress/egress.ts";
import { errorTable, isErrorCode } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { InodeId, JobId, WorkerId } from "../../base/ids.ts";
import type { JobFailure, JobStatus, JobWorkerProgress, WireTraffic } from "../../base/jobs.ts";
import { stallTimeoutMsDefault } from "../../base/progress-deadline.ts";
import { formatDuration } from "../../base/units.ts";
import { type JobDocument, type JobMark, jobFailuresMax, unpackVersions } from "../state/job-document.ts";
import { type BlockMap, type Coverage, coverageBytes } from "../workers/block-map.ts";
import { SlotSet } from "../workers/slot-set.ts";
import { LoadRetries } from "./load-retries.ts";
import { jobStatus } from "./status.ts";
import { addTraffic } from "./wire-traffic.ts";

export type JobRunLimits = {
  /** A worker's files fail when it has been away, or has met errors without any progress, for this long. */
  readonly stallTimeoutMs: number;
  /** A policy's load waits only this long for a lost worker, because the policy starts another if it returns. */
  readonly workerReturnMs: number;
  /** Window for measuring throughput. */
  readonly rateWindowMs: number;
  /** Files per order. */
  readonly orderFilesMax: number;
  /** Origin byte counts arrive shortly after the last block. A job waits this long for missing ones. */
  readonly originSettleMs: number;
  /** Likewise for the reports of encoded traffic. */
  readonly trafficSettleMs: number;
  /** A file is ordered again if the block map does not confirm the worker's report within this time. */
  readonly confirmMs: number;
};

export const jobRunLimits: JobRunLimits = {
  workerReturnMs: 60_000,
  stallTimeoutMs: stallTimeoutMsDefault,
  rateWindowMs: 5000,
  orderFilesMax: 500,
  originSettleMs: 600,
  trafficSettleMs: 1500,
  confirmMs: 10_000,
};

/** One worker's view of the block map. */
export type WorkerView = {
  readonly incarnation: string;
  readonly coverage: (file: FileDescriptor) => Coverage;
  readonly originBytes: (file: FileDescriptor) => number;
};

export function workerView(
  blockMap: Pick<BlockMap, "coverage" | "originBytes">,
  { id, incarnation }: { readonly id: WorkerId; readonly incarnation: string },
): WorkerView {
  return {
    incarnation,
    coverage: ({ inodeId, contentVersion }) => blockMap.coverage(id, inodeId, contentVersion),
    originBytes: ({ inodeId, contentVersion }) => blockMap.originBytes(id, inodeId, contentVersion),
  };
}

export type FileVerdict = Readonly<{
  ok: boolean;
  code?: string;
  message?: string;
  retryable?: boolean;
  problem?: string;
}>;

type FileError = Omit<JobFailure, "path" | "worker">;

export type LoadOrder = { readonly worker: WorkerId; readonly files: readonly FileDescriptor[] };

/** Splits a resumed job's files into those still loadable and those that changed or were removed meanwhile. */
export function resumedFiles(
  { plan, path, versions }: JobDocument,
  known: { current(inodeId: InodeId, contentVersion: number): FileDescriptor | undefined },
): { readonly files: readonly FileDescriptor[]; readonly failures: readonly JobFailure[] } {
  const files: FileDescriptor[] = [];
  const failures: JobFailure[] = [];
  for (const { inodeId, contentVersion } of unpackVersions(versions)) {
    const file = known.current(inodeId, contentVersion);
    if (file !== undefined) {
      files.push(file);
      continue;
    }
    const message = `file version ${inodeId}-${contentVersion} changed or was removed while it was loaded`;
    for (const worker of plan.workers) failures.push({ path, worker, code: "version-mismatch", message });
  }
  return { files, failures };
}

type WorkerProgress = {
  readonly id: WorkerId;
  /** Bytes of cached blocks. */
  bytesDone: number;
  /** Bytes of partly received blocks, as last reported. */
  arrivingBytes: number;
  /** Those of them that came from the origin, and are not in `originCounted` yet. */
  arrivingOriginBytes: number;
  /** Files that the worker reported as loaded. */
  readonly ok: SlotSet;
  /** `ok`, and complete in the block map. */
  readonly done: SlotSet;
  readonly failed: SlotSet;
  readonly retries: LoadRetries;
  /** The last error of a file that is being tried again. */
  retry?: { readonly index: number; readonly error: FileError } | undefined;
  /** Due times of files to order or reorder. */
  readonly due: Map<number, number>;
  live: boolean;
  lostSinceMs: number | undefined;
  incarnation: string;
  /** When the worker completed all files; undefined while any is incomplete. */
  readyAtMs: number | undefined;
  /** Last seen total of the worker's origin byte counters. */
  originAbsolute: number;
  /** The part of that total attributed to this job. */
  originCounted: number;
};

type Sample = { readonly atMs: number; readonly bytes: number };

export class JobRun {
  readonly id: JobId;
  readonly document: JobDocument;
  readonly files: readonly FileDescriptor[];
  readonly #limits: JobRunLimits;
  readonly #parts = new Map<WorkerId, WorkerProgress>();
  readonly #indexOf = new Map<string, number>();
  readonly #bytesPerWorker: number;
  readonly #failures: JobFailure[];
  #failedCount: number;
  readonly #samples: Sample[] = [];
  readonly #startedMonotonicMs: number;
  /** Origin bytes that block owners outside the job have read since it began. */
  #relayedOriginBytes: number;
  /** Counts the reports in which a worker has come closer to its next block. */
  #approaches = 0;
  #traffic: WireTraffic | undefined;
  #isEntryDue = false;
  #overSinceMs: number | undefined;
  /** Incremented on every change that is visible to watchers. */
  changes = 0;

  constructor(options: {
    readonly id: JobId;
    readonly document: JobDocument;
    readonly files: readonly FileDescriptor[];
    readonly mark: JobMark;
    /** Failures known in advance, e.g. files that changed during a failover. */
    readonly failures?: readonly JobFailure[];
    readonly nowMs: number;
    /** Wall-clock time since the job started. */
    readonly elapsedMs: number;
    readonly limits?: Partial<JobRunLimits>;
  }) {
    this.id = options.id;
    this.document = options.document;
    this.files = options.files;
    this.#limits = { ...jobRunLimits, ...options.limits };
    this.#startedMonotonicMs = options.nowMs - options.elapsedMs;
    this.#failures = (options.failures ?? []).slice(0, jobFailuresMax);
    this.#failedCount = options.failures?.length ?? 0;
    this.#relayedOriginBytes = options.mark.relayed ?? 0;
    this.#traffic = options.mark.traffic;
    let bytes = 0;
    options.files.forEach((file, index) => {
      this.#indexOf.set(file.id, index);
      bytes += file.sizeBytes;
    });
    this.#bytesPerWorker = bytes;
    for (const id of options.document.plan.workers) {
      const mark = options.mark.origin[id];
      this.#parts.set(id, {
        id,
        bytesDone: 0,
        arrivingBytes: 0,
        arrivingOriginBytes: 0,
        ok: new SlotSet(),
        done: new SlotSet(),
        failed: new SlotSet(),
        retries: new LoadRetries(this.#limits.stallTimeoutMs),
        due: new Map(),
        live: false,
        lostSinceMs: options.nowMs,
        incarnation: mark?.incarnation ?? "",
        readyAtMs: undefined,
        originAbsolute: mark?.absolute ?? 0,
        originCounted: mark?.counted ?? 0,
      });
    }
  }

  /** Whether the worker is a target or the entry worker. */
  has(worker: WorkerId): boolean {
    return this.#parts.has(worker) || worker === this.#entryWorker();
  }

  #entryWorker(): WorkerId | undefined {
    return this.document.plan.encoding?.entryWorker;
  }

  /** A worker's report of this job's traffic between regions. */
  moved(count: EgressCount): void {
    this.#traffic = addTraffic(this.#traffic, count);
    this.changes++;
  }

  get traffic(): WireTraffic | undefined {
    return this.#traffic;
  }

  /** Counts partly received blocks: with many in flight on a slow link, none completes for a long time. */
  arriving(worker: WorkerId, files: readonly { id: string; bytes: number; originBytes?: number }[]): void {
    const part = this.#parts.get(worker);
    if (part?.live !== true) return;
    const own = files.filter(({ id }) => this.#indexOf.has(id));
    part.arrivingBytes = own.reduce((sum, { bytes }) => sum + bytes, 0);
    part.arrivingOriginBytes = own.reduce((sum, { originBytes = 0 }) => sum + originBytes, 0);
    // Peers time out while this worker waits for its place in a layer that is read in order.
    if (part.retries.isApproaching(part.arrivingBytes)) this.#approaches++;
  }

  hasFile(versionId: string): boolean {
    return this.#indexOf.has(versionId);
  }

  /** Bytes that have yet to arrive on the worker. */
  missingBytes(worker: WorkerId): number {
    const part = this.#parts.get(worker);
    return part === undefined ? 0 : this.#bytesPerWorker - this.#movedBytes(part);
  }

  /** The files whose full size this job reserves on the worker until it ends: all that have not failed there. */
  promisedFiles(worker: WorkerId): readonly FileDescriptor[] {
    const failed = this.#parts.get(worker)?.failed;
    return this.has(worker) ? this.files.filter((_, index) => failed?.has(index) !== true) : [];
  }

  /**
   * The worker has (re)registered and reported its cache. Orders every file that it has not reported as done.
   * `isFirst`: the job is starting, so earlier origin reads do not count. `trustComplete` (for a retry): files that are
   * complete on the worker need no order.
   */
  workerLive(
    worker: WorkerId,
    view: WorkerView,
    nowMs: number,
    { isFirst = false, trustComplete = false }: { readonly isFirst?: boolean; readonly trustComplete?: boolean } = {},
  ): void {
    const part = this.#parts.get(worker);
    if (worker === this.#entryWorker()) this.#isEntryDue = true;
    if (part === undefined) return;
    part.live = true;
    part.lostSinceMs = undefined;
    part.bytesDone = 0;
    part.arrivingBytes = 0;
    let absolute = 0;
    this.files.forEach((file, index) => {
      const coverage = view.coverage(file);
      absolute += view.originBytes(file);
      part.bytesDone += coverageBytes(coverage, file.sizeBytes, file.blockSizeBytes);
      if (trustComplete && coverage.complete) part.ok.add(index);
      this.#settle(part, index, coverage.complete, nowMs);
      if (!part.done.has(index) && !part.failed.has(index)) part.due.set(index, nowMs);
    });
    if (part.incarnation !== view.incarnation) part.retries.restarted(part.bytesDone);
    // A new incarnation counts from 0; the same incarnation continues from the last value seen.
    if (isFirst) part.originAbsolute = absolute;
    else if (part.incarnation !== view.incarnation) part.originCounted += absolute;
    else part.originCounted += Math.max(0, absolute - part.originAbsolute);
    part.originAbsolute = absolute;
    part.incarnation = view.incarnation;
    this.changes++;
  }

  workerLost(worker: WorkerId, nowMs: number): void {
    const part = this.#parts.get(worker);
    if (part === undefined || !part.live) return;
    part.live = false;
    part.lostSinceMs = nowMs;
    part.bytesDone = 0;
    part.arrivingBytes = 0;
    part.due.clear();
    this.changes++;
  }

  /** The block map has changed for a file of this job. */
  covered(
    worker: WorkerId,
    versionId: string,
    before: Coverage,
    after: Coverage,
    originBytes: number,
    nowMs: number,
  ): void {
    const part = this.#parts.get(worker);
    const index = this.#indexOf.get(versionId);
    if (index === undefined) return;
    if (part === undefined) {
      this.#relayedOriginBytes += originBytes;
      if (originBytes > 0) this.changes++;
      return;
    }
    if (!part.live) return;
    const file = present(this.files[index], "an indexed file exists");
    const { sizeBytes, blockSizeBytes } = file;
    const heldBytes =
      coverageBytes(after, sizeBytes, blockSizeBytes) - coverageBytes(before, sizeBytes, blockSizeBytes);
    part.bytesDone += heldBytes;
    part.retries.reached(part.bytesDone);
    if (heldBytes > 0 && part.retry?.index === index) part.retry = undefined;
    // These bytes are no longer in flight.
    part.arrivingBytes = Math.max(0, part.arrivingBytes - heldBytes);
    part.arrivingOriginBytes = Math.max(0, part.arrivingOriginBytes - originBytes);
    part.originCounted += originBytes;
    part.originAbsolute += originBytes;
    if (part.ok.has(index) && before.complete && !after.complete) {
      // The file lost blocks after it was reported complete, so order it again.
      part.ok.delete(index);
      part.due.set(index, nowMs);
    }
    this.#settle(part, index, after.complete, nowMs);
    this.changes++;
  }

  /** A worker's result for one file. */
  reported(worker: WorkerId, versionId: string, verdict: FileVerdict, complete: boolean, nowMs: number): void {
    const part = this.#parts.get(worker);
    const index = this.#indexOf.get(versionId);
    if (part === undefined || index === undefined || part.failed.has(index)) return;
    this.changes++;
    if (verdict.ok) {
      part.ok.add(index);
      this.#settle(part, index, complete, nowMs);
      if (!complete) part.due.set(index, nowMs + this.#limits.confirmMs);
      return;
    }
    const code = isErrorCode(verdict.code) ? verdict.code : "internal";
    const { message = "the worker gave no reason", retryable = errorTable[code].retryable } = verdict;
    const error = { code, message, ...defined({ problem: verdict.problem }) };
    // The worker has already waited for free space.
    if (!retryable || code === "no-space") return this.#fail(part, index, error);
    const retryAtMs = part.retries.failed(nowMs, this.#approaches);
    if (retryAtMs === undefined) {
      const stall = `no progress for ${formatDuration(this.#limits.stallTimeoutMs)}; what has arrived stays cached`;
      return this.#fail(part, index, { ...error, message: `${message} (${stall})` });
    }
    part.retry = { index, error };
    part.due.set(index, retryAtMs);
  }

  /** The file changed after the job began, so it fails on every worker. */
  fileGone(index: number, code: string, message: string): void {
    for (const part of this.#parts.values()) {
      part.done.delete(index);
      if (!part.failed.has(index)) this.#fail(part, index, { code, message });
    }
    this.changes++;
  }

  /** Reorders all unfinished files from live workers. */
  orderAgain(nowMs: number): void {
    this.#isEntryDue = true;
    for (const part of this.#parts.values()) {
      if (!part.live) continue;
      for (let index = 0; index < this.files.length; index++) {
        if (!part.done.has(index) && !part.failed.has(index) && !part.due.has(index)) part.due.set(index, nowMs);
      }
    }
  }

  /** Orders that are due now. */
  takeOrders(nowMs: number): LoadOrder[] {
    const orders = this.#takeEntryOrders();
    for (const part of this.#parts.values()) {
      if (!part.live || part.due.size === 0) continue;
      let files: FileDescriptor[] = [];
      for (const [index, dueMs] of part.due) {
        if (dueMs > nowMs) continue;
        part.due.delete(index);
        if (part.done.has(index) || part.failed.has(index)) continue;
        files.push(present(this.files[index], "a due file exists"));
        if (files.length >= this.#limits.orderFilesMax) {
          orders.push({ worker: part.id, files });
          files = [];
        }
      }
      if (files.length > 0) orders.push({ worker: part.id, files });
    }
    return orders;
  }

  /** The entry worker's copies are evictable, even if those of the targets are pinned. */
  #takeEntryOrders(): LoadOrder[] {
    const worker = this.#entryWorker();
    if (worker === undefined || !this.#isEntryDue) return [];
    this.#isEntryDue = false;
    const { orderFilesMax } = this.#limits;
    const files = this.files.map((file) => ({ ...file, pinned: false }));
    return Array.from({ length: Math.ceil(files.length / orderFilesMax) }, (_, i) => ({
      worker,
      files: files.slice(i * orderFilesMax, (i + 1) * orderFilesMax),
    }));
  }

  /** Samples throughput, and fails the files of workers that have been lost for too long. */
  tick(nowMs: number): void {
    const samples = this.#samples;
    samples.push({ atMs: nowMs, bytes: this.bytesDone });
    while (samples.length > 2 && nowMs - (samples[0] as Sample).atMs > this.#limits.rateWindowMs) samples.shift();
    for (const part of this.#parts.values()) {
      if (part.lostSinceMs === undefined) continue;
      const awayMs = nowMs - part.lostSinceMs;
      if (awayMs <= this.#limits[this.document.wish === undefined ? "stallTimeoutMs" : "workerReturnMs"]) continue;
      const message = `worker ${part.id} has been away for ${Math.round(awayMs / 1000)} s: bring it back, then retry the job`;
      for (let index = 0; index < this.files.length; index++) {
        if (part.failed.has(index)) continue;
        part.done.delete(index);
        this.#fail(part, index, { code: "unavailable", message });
      }
      part.lostSinceMs = undefined;
    }
  }

  /** Whether every file is done or failed on every worker. */
  get isOver(): boolean {
    for (const part of this.#parts.values()) {
      if (part.done.count + part.failed.count < this.files.length) return false;
    }
    return true;
  }

  /** Time since the job was over; undefined while it runs or waits for byte counts. */
  settledForMs(nowMs: number): number | undefined {
    if (!this.isOver) {
      this.#overSinceMs = undefined;
      return undefined;
    }
    this.#overSinceMs ??= nowMs;
    const overMs = nowMs - this.#overSinceMs;
    let originBytes = this.#relayedOriginBytes;
    for (const part of this.#parts.values()) originBytes += part.originCounted;
    if (this.#failedCount > 0) return overMs;
    const { plan } = this.document;
    const { originSettleMs, trafficSettleMs } = this.#limits;
    const lacksOrigin = originBytes < plan.originBytes && overMs < originSettleMs;
    const lacksTraffic =
      (this.#traffic?.plainBytes ?? 0) < (plan.encoding?.plainBytes ?? 0) && overMs < trafficSettleMs;
    return lacksOrigin || lacksTraffic ? undefined : overMs;
  }

  /** The final state if the job ended now. */
  get verdict(): "succeeded" | "partial" | "failed" {
    if (this.#failedCount === 0) return "succeeded";
    for (const part of this.#parts.values()) if (part.done.count > 0) return "partial";
    return "failed";
  }

  get failedCount(): number {
    return this.#failedCount;
  }

  get failures(): readonly JobFailure[] {
    return this.#failures;
  }

  /** Per worker, the last error of a file that is still being tried. */
  get retries(): JobFailure[] {
    return [...this.#parts.values()].flatMap(({ id, retry, ok, failed }) => {
      if (retry === undefined || ok.has(retry.index) || failed.has(retry.index)) return [];
      const { path } = present(this.files[retry.index], "a retried file exists");
      return { path, worker: id, ...retry.error };
    });
  }

  get arrivingBytes(): number {
    let bytes = 0;
    for (const part of this.#parts.values()) bytes += part.arrivingBytes;
    return bytes;
  }

  get bytesDone(): number {
    let bytes = 0;
    for (const part of this.#parts.values()) bytes += this.#movedBytes(part);
    return bytes;
  }

  get mark(): JobMark {
    const origin: JobMark["origin"] = {};
    for (const { id, incarnation, originAbsolute, originCounted } of this.#parts.values()) {
      if (incarnation !== "") origin[id] = { incarnation, absolute: originAbsolute, counted: originCounted };
    }
    return { origin, relayed: this.#relayedOriginBytes, ...defined({ traffic: this.#traffic }) };
  }

  get relayedOriginBytes(): number {
    return this.#relayedOriginBytes;
  }

  workers(): JobWorkerProgress[] {
    return [...this.#parts.values()].map((part) => {
      const ready = part.done.count === this.files.length && this.files.length > 0;
      return {
        worker: part.id,
        bytesDone: this.#movedBytes(part),
        bytesTotal: this.#bytesPerWorker,
        filesDone: part.done.count,
        filesTotal: this.files.length,
        ready,
        ...(ready && part.readyAtMs !== undefined ? { readyMs: this.#wallMs(part.readyAtMs) } : {}),
        originBytes: part.originCounted + (ready ? 0 : Math.min(part.arrivingBytes, part.arrivingOriginBytes)),
      };
    });
  }

  #movedBytes({ bytesDone, arrivingBytes }: WorkerProgress): number {
    return Math.max(0, Math.min(bytesDone + arrivingBytes, this.#bytesPerWorker));
  }

  /** Converts to the leader's wall clock, relative to the job's start. */
  #wallMs(monotonicMs: number): number {
    const { startedMs, createdMs } = this.document;
    return Math.round((startedMs ?? createdMs) + Math.max(0, monotonicMs - this.#startedMonotonicMs));
  }

  /** Bytes per second over the last seconds. */
  rate(nowMs: number): number {
    const first = this.#samples[0];
    if (first === undefined || nowMs <= first.atMs) return 0;
    return Math.max(0, (this.bytesDone - first.bytes) / ((nowMs - first.atMs) / 1000));
  }

  status(nowMs: number): JobStatus {
    const rate = this.rate(nowMs);
    const elapsedSeconds = Math.max(0.001, (nowMs - this.#startedMonotonicMs) / 1000);
    const workers = this.workers();
    const bytesDone = workers.reduce((sum, worker) => sum + worker.bytesDone, 0);
    const bytesTotal = this.#bytesPerWorker * workers.length;
    return jobStatus(this.id, this.document, {
      workers,
      rate,
      elapsedSeconds,
      failed: this.#failures,
      relayedOriginBytes: this.#relayedOriginBytes,
      traffic: this.#traffic,
      ...(rate > 0 ? { etaSeconds: (bytesTotal - bytesDone) / rate } : {}),
    });
  }

  /** Updates `done` from the worker's report and the block map. */
  #settle(part: WorkerProgress, index: number, complete: boolean, nowMs: number): void {
    if (complete && part.ok.has(index) && !part.failed.has(index)) part.done.add(index);
    else part.done.delete(index);
    if (part.done.count < this.files.length) part.readyAtMs = undefined;
    else part.readyAtMs ??= nowMs;
  }

  #fail(part: WorkerProgress, index: number, error: FileError): void {
    part.failed.add(index);
    part.due.delete(index);
    this.#failedCount++;
    if (this.#failures.length >= jobFailuresMax) return;
    const file = present(this.files[index], "a failed file exists");
    this.#failures.push({ path: file.path, worker: part.id, ...error });
  }
}
