/**
 * From a request for a load to a job with a plan: the path is synced, its files are collected, the workers are chosen. What
 * cannot be done is kept as a job that failed, with the reason, so that every attempt of a request hears the same.
 */

import type { LoadPlan } from "../../base/cluster.ts";
import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, JobId, WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { JobFiles } from "../models/tree-files.ts";
import { type JobDocument, type JobSeed, packVersions, unplanned, writeJobDocument } from "../state/job-document.ts";
import type { Proposer } from "../state/proposer.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { LoadPlanner, type LoadRates, type PlannedWorker } from "./load-planner.ts";
import type { LoadPrices } from "./load-price.ts";

export type JobPlannerDependencies = {
  readonly proposer: Proposer;
  readonly files: JobFiles;
  readonly registry: WorkerRegistry;
  readonly blockMap: BlockMap;
  readonly orders: Pick<WorkerOrders, "settled">;
  readonly slices: TimeSlices;
  readonly rates?: LoadRates;
  /** What all workers together may take from the under store of a path; undefined: as much as they can. */
  readonly originBudgetOf?: (path: Path) => number | undefined;
  /** As they are now; absent: no byte costs anything. */
  readonly prices?: () => LoadPrices;
  /** What running jobs still have to bring to a worker. */
  readonly promisedBytes?: (worker: WorkerId, except: ReadonlySet<FileVersionId>) => number;
};

export type Planned =
  | { readonly ok: true; readonly document: JobDocument }
  | { readonly ok: false; readonly document: JobDocument; readonly error: Error };

type Accepted = { readonly workers: ReadonlySet<WorkerId>; readonly files: readonly FileDescriptor[] };

export class JobPlanner {
  readonly #deps: JobPlannerDependencies;
  readonly #filesMax: number;
  /** Plans that were found to fit, and are not running jobs yet: what they take is not there for others. */
  readonly #accepted = new Set<Accepted>();

  constructor(dependencies: JobPlannerDependencies, filesMax: number) {
    this.#deps = dependencies;
    this.#filesMax = filesMax;
  }

  /** The workers that may be chosen, and what room they have. */
  plannedWorkers(): PlannedWorker[] {
    const { registry, promisedBytes } = this.#deps;
    return registry.live().map(({ id, address, capacityBytes, keptBytes, fileBytesMax }) => {
      return {
        id,
        place: address.place,
        capacityBytes,
        keptBytes,
        ...(fileBytesMax === undefined ? {} : { fileBytesMax }),
        promisedBytes: (except) => (promisedBytes?.(id, except) ?? 0) + this.#acceptedBytes(id, except),
      };
    });
  }

  /** A plan to look at. Throws `not-found` and the like, but not for what the plan lists as problems. */
  async look(path: Path, to: string, signal: AbortSignal | undefined): Promise<LoadPlan> {
    return (await this.#plan(path, to, signal)).plan;
  }

  /**
   * Makes a plan to be carried out, and has `begin` carry it out: no other plan can be promised the same space meanwhile. Throws when it
   * has problems. Pins the path only once it is known to exist and to fit.
   */
  async plan<T>(
    { path, to, pin }: Pick<JobSeed, "path" | "to" | "pin">,
    signal: AbortSignal | undefined,
    begin: (plan: LoadPlan, files: readonly FileDescriptor[]) => Promise<T>,
  ): Promise<T> {
    const { proposer } = this.#deps;
    let accepted: Accepted | undefined;
    const accept = (plan: LoadPlan, files: readonly FileDescriptor[]): void => {
      accepted = { workers: new Set(plan.workers), files };
      this.#accepted.add(accepted);
    };
    try {
      const { plan, files } = await this.#plan(path, to, signal, accept);
      if (!pin) return await begin(plan, files);
      await proposer.propose({ kind: "pin", path, pinned: true, timeMs: proposer.nowMs() });
      return await begin(
        plan,
        files.map((file) => ({ ...file, pinned: true })),
      );
    } finally {
      if (accepted !== undefined) this.#accepted.delete(accepted);
    }
  }

  /**
   * The job of a seed with its plan, running once `begin` was called, or how it ended before; durable when it resolves. Rejects when
   * nothing could be made durable. `stopping`: this master leads no more; `cancelling`: nobody wants the job any more.
   */
  async make(
    id: JobId,
    seed: JobSeed,
    { stopping, cancelling }: { readonly stopping: AbortSignal; readonly cancelling: AbortSignal },
    begin: (document: JobDocument, files: readonly FileDescriptor[]) => void,
  ): Promise<Planned> {
    const { proposer } = this.#deps;
    const signal = AbortSignal.any([stopping, cancelling]);
    try {
      const document = await this.plan(seed, signal, async (plan, files) => {
        const timeMs = proposer.nowMs();
        const versions = packVersions(files);
        const planned: JobDocument = {
          ...unplanned(seed, timeMs),
          state: "running",
          startedMs: timeMs,
          plan,
          versions,
        };
        await proposer.propose({ kind: "put-job", jobId: id, document: writeJobDocument(planned), timeMs });
        signal.throwIfAborted();
        begin(planned, files);
        return planned;
      });
      return { ok: true, document };
    } catch (thrown) {
      // The next leader plans it again.
      if (stopping.aborted || isHeadpondError(thrown, "not-leader")) throw thrown;
      const error = toHeadpondError(cancelling.aborted ? cancelling.reason : thrown);
      const { code, message, retryable } = error;
      const timeMs = proposer.nowMs();
      const document: JobDocument = {
        ...unplanned(seed, timeMs),
        state: cancelling.aborted ? "cancelled" : "failed",
        finishedMs: timeMs,
        reason: message,
        planError: { code, message, retryable },
      };
      await proposer.propose({ kind: "put-job", jobId: id, document: writeJobDocument(document), timeMs });
      return { ok: false, document, error };
    }
  }

  async #plan(
    path: Path,
    to: string,
    signal: AbortSignal | undefined,
    /** Absent: problems are only listed. Called in the turn in which the plan was made. */
    accept?: (plan: LoadPlan, files: readonly FileDescriptor[]) => void,
  ): Promise<{ readonly plan: LoadPlan; readonly files: readonly FileDescriptor[] }> {
    await untilAborted(this.#deps.orders.settled, signal);
    const all = await this.#deps.files.collect(path, this.#filesMax, signal);
    // Files with the same bytes are brought in once.
    const files = [...new Map(all.map((file) => [file.id, file])).values()];
    const live = this.plannedWorkers();
    const { blockMap, slices } = this.#deps;
    const budget = this.#deps.originBudgetOf?.(path);
    const rates = { ...this.#deps.rates, ...(budget === undefined ? {} : { originBudgetBytesPerSecond: budget }) };
    const prices = this.#deps.prices?.();
    const planner = new LoadPlanner({ path, to, live, blockMap, rates, ...(prices === undefined ? {} : { prices }) });
    await slices.forEach(files, (file) => planner.add(file), signal);
    const plan = planner.finish(this.#deps.files.leftOutBelow(path));
    if (accept !== undefined) {
      planner.refuseProblems(plan);
      accept(plan, files);
    }
    return { plan, files };
  }

  #acceptedBytes(worker: WorkerId, except: ReadonlySet<FileVersionId>): number {
    let bytes = 0;
    for (const { workers, files } of this.#accepted) {
      if (!workers.has(worker)) continue;
      for (const { id, sizeBytes } of files) if (!except.has(id)) bytes += sizeBytes;
    }
    return bytes;
  }
}
