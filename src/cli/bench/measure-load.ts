/**
 * Times a real load and the workers' CPU use during it. However the load ends, also by Ctrl-C or the time limit, the job
 * is stopped and the model is freed again.
 */

import { defined } from "../../base/defined.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { JobStatus, LoadPlan } from "../../base/jobs.ts";
import type { Path } from "../../base/path.ts";
import { ProgressDeadline } from "../../base/progress-deadline.ts";
import { shell } from "../../base/shell.ts";
import { formatBytes, formatDuration } from "../../base/units.ts";
import type { CallOptions } from "../../client/master-calls.ts";
import type { CpuTimes, WorkerFacts } from "../../rpc/bench-schemas.ts";
import { workerService } from "../../rpc/worker-service.ts";
import type { Context } from "../core/context.ts";
import { ProgressBar } from "../core/progress.ts";
import { type BenchOptions, type BenchWorker, loadProblems } from "./plan.ts";

const progressIntervalMs = 100;
/** How long to wait until the workers have freed the model. */
const freeTimeoutMs = 30_000;
const freePollMs = 250;
const transfersPollMs = 1000;

/** Utilizations from 0 to 1. `process` is relative to the CPUs that the worker may use. */
export type CpuUse = { readonly worker: WorkerId } & Readonly<Record<"mainThread" | "process" | "machine", number>>;

export type LoadResult = {
  readonly job?: JobId;
  /** The job's state, `stopped` at the time limit, or `skipped` if the cluster changed after the plan. */
  readonly state: JobStatus["state"] | "stopped" | "skipped";
  readonly seconds: number;
  /** What the slowest worker received. */
  readonly bytes: number;
  readonly bytesPerSecond: number;
  readonly originBytes: number;
  readonly cpu: readonly CpuUse[];
  readonly error?: string;
  /** Why the model is still cached, if it is. */
  readonly leftCached?: string;
};

export async function measureLoad(
  context: Context,
  { path, bytes: modelBytes }: LoadPlan,
  workers: readonly BenchWorker[],
  options: BenchOptions,
): Promise<LoadResult> {
  const { output, clock, signal } = context;
  const client = context.client();
  const { to } = options;
  const before = await inspect(context, workers, { signal });
  const spaces = workers.map(({ id }, i) => ({ id, freeBytes: before[i]?.freeBytes ?? 0 }));
  const problems = await loadProblems(client, await client.planLoad(path, { to, signal }), spaces, signal);
  if (problems.length > 0) {
    const nothing = { seconds: 0, bytes: 0, bytesPerSecond: 0, originBytes: 0, cpu: [] };
    return { state: "skipped", ...nothing, error: problems.join("; ") };
  }
  output.note(`loading ${formatBytes(modelBytes)} for up to ${formatDuration(options.loadTimeoutMs)}`);
  // Not interruptible: without the job's id it could not be cancelled.
  const { started } = await client.load(path, { to });
  const beganMs = clock.monotonicMs();
  let result: LoadResult;
  let leftCached: string | undefined;
  try {
    const job = await watch(context, started, options.loadTimeoutMs);
    const leaderMs = (job.finishedMs ?? Number.NaN) - (job.startedMs ?? job.createdMs);
    const seconds = Math.max(1, Number.isNaN(leaderMs) ? clock.monotonicMs() - beganMs : leaderMs) / 1000;
    const after = await inspect(context, workers, { signal });
    const bytes = job.workers.length === 0 ? 0 : Math.min(...job.workers.map(({ bytesDone }) => bytesDone));
    const error =
      isRunning(job) || job.state === "succeeded" ? undefined : (job.failed[0]?.message ?? job.reason ?? job.state);
    result = {
      job: job.id,
      state: isRunning(job) ? "stopped" : job.state,
      seconds,
      bytes,
      bytesPerSecond: Math.round(bytes / seconds),
      originBytes: job.originBytes,
      cpu: workers.flatMap(({ id }, i) => cpuUse(id, before[i]?.cpu, after[i]?.cpu)),
      ...defined({ error }),
    };
  } finally {
    leftCached = await cleanUp(context, started, workers, options).catch(
      (error: unknown) => toHeadpondError(error).message,
    );
    if (leftCached !== undefined && !options.keepsModel) {
      output.note(`${path} may still be cached (${leftCached}): ${shell`headpond free ${path}`} removes it`);
    }
  }
  return leftCached === undefined ? result : { ...result, leftCached };
}

/** Follows the job until it ends or the time is up. */
async function watch(context: Context, started: JobStatus, timeoutMs: number): Promise<JobStatus> {
  const { clock, output, signal: interrupted } = context;
  const bar = new ProgressBar(output, () => clock.monotonicMs());
  const late = new AbortController();
  const timer = clock.timer(timeoutMs, () => late.abort());
  const signal = AbortSignal.any([interrupted, late.signal]);
  let last = started;
  try {
    for await (last of context.client().watchJob(started.id, { intervalMs: progressIntervalMs, signal })) {
      const { bytesDone, bytesTotal, rate, etaSeconds } = last;
      bar.update({ label: "loading", bytesDone, bytesTotal, rate, etaSeconds });
    }
  } catch (error) {
    if (!late.signal.aborted) throw error;
  } finally {
    timer.clear();
    bar.clear();
  }
  interrupted.throwIfAborted();
  return last;
}

/** Stops the job and frees the model, ignoring Ctrl-C. Returns the reason if it stays cached. */
async function cleanUp(
  context: Context,
  { id, path, to }: JobStatus,
  workers: readonly BenchWorker[],
  options: BenchOptions,
): Promise<string | undefined> {
  const { clock } = context;
  const client = context.client();
  if (isRunning(await client.job(id))) await client.cancelJob(id);
  if (options.keepsModel) return "--keep";
  const isShared = async (): Promise<boolean> => (await client.jobs()).some((job) => job.id > id && job.path === path);
  if (!(await isShared()) && !(await awaitTransfers(context, workers, path))) return "its transfers have not ended";
  if (await isShared()) return "another job has loaded it meanwhile";
  // The masters may learn of the last blocks after the first `free`.
  const untilMs = clock.monotonicMs() + freeTimeoutMs;
  for (let clean = 0; clean < 2;) {
    const {
      skippedPinned,
      skippedInUse = 0,
      skippedLeased = 0,
      skippedLoading = 0,
      skippedShared = 0,
    } = await client.free(path);
    if (skippedShared > 0) return "another cached version shares its files";
    if (skippedPinned + skippedInUse + skippedLeased + skippedLoading > 0) return "it is pinned or in use";
    await clock.sleep(freePollMs);
    clean = (await client.planLoad(path, { to })).cachedBytes === 0 ? clean + 1 : 0;
    if (clock.monotonicMs() > untilMs) return "the workers have not freed it yet";
  }
  return undefined;
}

/** Workers finish the transfers that a cancelled job has begun, and cache their blocks. False if they stall. */
async function awaitTransfers(context: Context, workers: readonly BenchWorker[], path: Path): Promise<boolean> {
  const { clock, output } = context;
  const deadline = new ProgressDeadline(clock.monotonicMs(), freeTimeoutMs);
  let leastBytes: number | undefined;
  while (deadline.remainingMs(clock.monotonicMs()) > 0) {
    const pending = (await inspect(context, workers, {}, path)).flatMap((facts) => facts?.pendingBytes ?? []);
    if (pending.length === 0) return true;
    const bytes = pending.reduce((sum, each) => sum + each, 0);
    if (leastBytes === undefined) output.note(`waiting for ${formatBytes(bytes)} in transit before freeing the model`);
    else if (bytes < leastBytes) deadline.progressed(clock.monotonicMs());
    leastBytes = Math.min(bytes, leastBytes ?? bytes);
    await clock.sleep(transfersPollMs);
  }
  return false;
}

function isRunning({ state }: JobStatus): boolean {
  return state === "planning" || state === "running";
}

/** Undefined for a worker that does not respond. */
async function inspect(
  context: Context,
  workers: readonly BenchWorker[],
  call: CallOptions,
  path?: Path,
): Promise<(WorkerFacts | undefined)[]> {
  const probe = await context.client().openProbe(call);
  const request = { mounts: [], startsThreads: false, ...defined({ path }) };
  const read = (worker: BenchWorker) => probe(worker, workerService.methods.benchInspect, request, call);
  const facts = await Promise.all(workers.map((worker) => read(worker).catch(() => undefined)));
  call.signal?.throwIfAborted();
  return facts;
}

function cpuUse(worker: WorkerId, before: CpuTimes | undefined, after: CpuTimes | undefined): CpuUse[] {
  // A worker that restarted has begun to count again.
  if (before === undefined || after === undefined || after.elapsedMs <= before.elapsedMs) return [];
  const share = (key: keyof CpuTimes): number =>
    Math.min(1, Math.max(0, (after[key] - before[key]) / (after.elapsedMs - before.elapsedMs)));
  return [{ worker, mainThread: share("mainThreadMs"), process: share("processMs"), machine: share("machineMs") }];
}
