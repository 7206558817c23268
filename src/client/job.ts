/** A handle to a load job: its plan, progress and result. */

import { HeadpondError, isOutage } from "../base/errors.ts";
import type { JobId } from "../base/ids.ts";
import type { JobStatus, LoadPlan } from "../base/jobs.ts";
import { ProgressDeadline } from "../base/progress-deadline.ts";
import type { Clock } from "../io/clock.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

/**
 * A job started by `load`. It keeps running if this program exits.
 *
 * @example
 * for await (const { bytesDone, etaSeconds } of job.progress()) console.log(bytesDone, etaSeconds);
 */
export class LoadJob {
  readonly id: JobId;
  readonly plan: LoadPlan;
  /** The status when the job started. */
  readonly started: JobStatus;
  readonly #masters: MasterCalls;

  /** @internal */
  constructor(masters: MasterCalls, started: JobStatus, plan: LoadPlan) {
    this.#masters = masters;
    this.id = started.id;
    this.plan = plan;
    this.started = started;
  }

  /** Returns the current status. */
  status(options?: CallOptions): Promise<JobStatus> {
    return this.#masters.call(masterService.methods.job, { id: this.id }, { ...options, readOnly: true });
  }

  /** Yields the status about every `intervalMs` until the job ends. The last item is the final status. */
  progress(options: { readonly intervalMs?: number; readonly signal?: AbortSignal } = {}): AsyncGenerator<JobStatus> {
    return watchJob(this.#masters, this.id, options);
  }

  /** Waits for the final status. Does not throw if the job fails: check `state`. */
  async done(options: { readonly signal?: AbortSignal } = {}): Promise<JobStatus> {
    let last = this.started;
    for await (const status of this.progress(options)) last = status;
    return last;
  }

  /** Cancels the job. Data that it has already loaded stays cached. */
  cancel(options?: CallOptions): Promise<JobStatus> {
    return this.#masters.call(masterService.methods.cancelJob, { id: this.id }, { ...options, retryUnknown: true });
  }
}

export function isJobOver(status: JobStatus): boolean {
  return status.state !== "planning" && status.state !== "running";
}

/** Reopens a stream that breaks. Throws if no master responds within the client's timeout after that. */
export async function* watchJob(
  masters: MasterCalls,
  id: JobId,
  options: { readonly intervalMs?: number; readonly signal?: AbortSignal },
): AsyncGenerator<JobStatus> {
  const { intervalMs, signal } = options;
  const request = intervalMs === undefined ? { id } : { id, intervalMs };
  for (let hasStatus = true; hasStatus;) {
    hasStatus = false;
    try {
      for await (const status of masters.openStream(
        masterService.methods.watchJob,
        request,
        signal === undefined ? {} : { signal },
      )) {
        hasStatus = true;
        yield status;
        if (isJobOver(status)) return;
      }
    } catch (error) {
      // Until its first item, a stream is retried for the whole timeout.
      if (!hasStatus || signal?.aborted === true || !(error instanceof HeadpondError)) throw error;
      if (!error.retryable) throw error;
    }
  }
  throw new HeadpondError(
    "unavailable",
    `job ${id}: no progress received from the masters: check it with headpond jobs show`,
  );
}

/**
 * Repeats `watch` while no master answers, by the rule for giving up a transfer: the workers go on loading meanwhile.
 * `watch` calls `onAnswer` with each status.
 * @internal
 */
export async function throughOutages<T>(
  {
    clock,
    signal,
    timeoutMs,
  }: { readonly clock: Clock; readonly signal?: AbortSignal | undefined; readonly timeoutMs?: number | undefined },
  watch: (onAnswer: () => void) => Promise<T>,
): Promise<T> {
  for (const deadline = new ProgressDeadline(clock.monotonicMs(), timeoutMs); ;) {
    try {
      return await watch(() => deadline.progressed(clock.monotonicMs()));
    } catch (error) {
      const pauseMs = isOutage(error) ? deadline.retryAfterMs(error, clock.monotonicMs()) : undefined;
      if (pauseMs === undefined) throw error;
      await clock.sleep(pauseMs, signal);
    }
  }
}
