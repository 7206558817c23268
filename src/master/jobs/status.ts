/** Builds the public status of a job, and the document stored when it ends. */

import { defined } from "../../base/defined.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { JobFailure, JobStatus, JobWorkerProgress, LoadPlan, WireTraffic } from "../../base/jobs.ts";
import { type JobDocument, writeJobDocument } from "../state/job-document.ts";
import { isStart } from "./job-work.ts";

export function jobStatus(
  id: JobId,
  document: JobDocument,
  numbers: {
    readonly workers: readonly JobWorkerProgress[];
    readonly rate: number;
    readonly elapsedSeconds: number;
    readonly failed: readonly JobFailure[];
    readonly relayedOriginBytes: number;
    readonly traffic: WireTraffic | undefined;
    readonly etaSeconds?: number;
  },
): JobStatus {
  const { plan } = document;
  const { traffic } = numbers;
  const entryWorker = plan.encoding?.entryWorker;
  const sum = (of: (worker: JobWorkerProgress) => number): number =>
    numbers.workers.reduce((total, worker) => total + of(worker), 0);
  const originBytes = numbers.relayedOriginBytes + sum(({ originBytes: bytes }) => bytes);
  return {
    id,
    kind: "load",
    path: document.path,
    to: document.to,
    state: document.state,
    priority: document.priority,
    createdMs: document.createdMs,
    ...defined({ startedMs: document.startedMs, finishedMs: document.finishedMs }),
    bytesDone: sum(({ bytesDone }) => bytesDone),
    bytesTotal: sum(({ bytesTotal }) => bytesTotal),
    uniqueBytes: plan.bytes,
    rate: numbers.rate,
    efficiency: efficiencyOf(
      document,
      sum(({ bytesDone }) => bytesDone),
      sum(({ bytesTotal }) => bytesTotal),
      numbers,
    ),
    boundSeconds: plan.boundSeconds,
    ...defined({ etaSeconds: numbers.etaSeconds }),
    originBytes,
    originAmplification: amplification(originBytes, plan),
    workers: [...numbers.workers],
    failed: [...numbers.failed],
    ...defined({ reason: document.reason }),
    ...(plan.egress === undefined
      ? {}
      : { plannedDollars: plan.egress.dollars, copiesDollars: plan.egress.copiesDollars }),
    ...defined({ selection: document.selection }),
    ...defined({ errorCode: document.planError?.code, problem: document.planError?.problem }),
    ...(traffic === undefined || traffic.wireBytes === traffic.plainBytes ? {} : { encoding: traffic }),
    ...defined({ entryWorker, commit: plan.commit }),
    ...(isStart(document) ? { isStart: true } : {}),
  };
}

/** The workers that get orders: the targets and the entry worker. */
export function loadingWorkers({ workers, encoding }: LoadPlan): readonly WorkerId[] {
  return encoding?.entryWorker === undefined ? workers : [encoding.entryWorker, ...workers];
}

/** Minimum load time divided by actual time. For a running job, the actual time is extrapolated from its progress. */
function efficiencyOf(
  { plan, state }: JobDocument,
  bytesDone: number,
  bytesTotal: number,
  { elapsedSeconds }: { readonly elapsedSeconds: number },
): number {
  const { boundSeconds, cachedBytes } = plan;
  if (boundSeconds === 0) return 0;
  if (state !== "running") return boundSeconds / elapsedSeconds;
  const share = (bytesDone - cachedBytes) / Math.max(1, bytesTotal - cachedBytes);
  return (boundSeconds * Math.max(0, Math.min(1, share))) / elapsedSeconds;
}

/** Actual divided by planned origin bytes. If none were planned, each byte read adds to a base of 1. */
function amplification(originBytes: number, plan: LoadPlan): number {
  if (plan.originBytes > 0) return originBytes / plan.originBytes;
  return plan.bytes === 0 ? 1 : 1 + originBytes / plan.bytes;
}

/** Truncates the failure list until the document fits its size limit, so that the job's end is always recorded. */
export function endedText(document: JobDocument): string {
  for (let kept = document.failed.length; ; kept = Math.floor(kept / 2)) {
    try {
      return writeJobDocument({ ...document, failed: document.failed.slice(0, kept) });
    } catch (error) {
      if (kept === 0) throw error;
    }
  }
}

export function endedStatus(id: JobId, document: JobDocument): JobStatus {
  const elapsedMs = (document.finishedMs ?? document.createdMs) - (document.startedMs ?? document.createdMs);
  return jobStatus(id, document, {
    workers: document.workers ?? [],
    rate: document.rate ?? 0,
    elapsedSeconds: Math.max(0.001, elapsedMs / 1000),
    failed: document.failed,
    relayedOriginBytes: document.relayedOriginBytes ?? 0,
    traffic: document.traffic,
  });
}

/** The worker's jobs that have ended since `sinceMs`. */
export function endedOn(worker: WorkerId, ended: Iterable<JobStatus>, sinceMs: number): JobId[] {
  return [...ended]
    .filter(({ finishedMs = 0 }) => finishedMs >= sinceMs)
    .filter(({ workers, entryWorker }) => entryWorker === worker || workers.some((part) => part.worker === worker))
    .map(({ id }) => id);
}

/** The running jobs that receive nothing, except prefetches that a start has overtaken on one of their workers. */
export function stalledAmong(running: readonly JobStatus[]): JobStatus[] {
  const waiting = ({ workers }: JobStatus) => workers.flatMap(({ worker, ready }) => (ready ? [] : worker));
  const starting = new Set(running.filter((job) => job.isStart === true && job.rate > 0).flatMap(waiting));
  const isOvertaken = (job: JobStatus): boolean => job.isStart !== true && waiting(job).some((id) => starting.has(id));
  return running.filter((job) => job.rate === 0 && !isOvertaken(job));
}
