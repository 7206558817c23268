/** Plans a running job again when a separation has given its files other ids, which it would not cache. */

import { messageOf } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { fileVersionId, type WorkerId } from "../../base/ids.ts";
import type { Logger } from "../../io/logger.ts";
import type { SeparatedCopies } from "../sharing/separated-copies.ts";
import { type JobDocument, unpackVersions, writeJobDocument } from "../state/job-document.ts";
import { isServing } from "../workers/worker-registry.ts";
import type { JobPlanner, JobPlannerDependencies } from "./planner.ts";
import type { RunningJob } from "./running-loads.ts";

export type ReplannerDependencies = Pick<JobPlannerDependencies, "registry" | "clock" | "proposer"> & {
  readonly separated: Pick<SeparatedCopies, "isIdle" | "addedCount" | "hasLeft">;
  readonly logger: Logger;
  readonly planner: Pick<JobPlanner, "plan">;
  /** The background work that the end of the term waits for. */
  readonly writes: () => Set<Promise<void>>;
  /** Replaces the job's run, and returns the new one. */
  readonly restart: (
    job: RunningJob,
    document: JobDocument,
    files: readonly FileDescriptor[],
  ) => RunningJob | undefined;
  readonly fail: (job: RunningJob, reason: string) => Promise<void>;
};

export class Replanner {
  readonly #deps: ReplannerDependencies;

  constructor(dependencies: ReplannerDependencies) {
    this.#deps = dependencies;
  }

  /** Call at each tick. Returns whether the job is being planned again. */
  follow(job: RunningJob, signal: AbortSignal): boolean {
    const { separated, registry, clock, logger } = this.#deps;
    if (job.isReplanning === true) return true;
    const { id: jobId, document } = job.run;
    if (!separated.isIdle && job.separatedCount !== separated.addedCount) {
      job.separatedCount = separated.addedCount;
      const ids = unpackVersions(document.versions).map((key) => fileVersionId(key.inodeId, key.contentVersion));
      job.isSeparated ||= separated.hasLeft(document.path, new Set(ids));
    }
    if (job.isSeparated !== true) return false;
    // A plan leaves out the workers that are restarting.
    const isAway = (id: WorkerId): boolean => !isServing(registry.get(id)?.state);
    if (document.plan.workers.some(isAway) && job.run.settledForMs(clock.monotonicMs()) === undefined) return false;
    job.isReplanning = true;
    const writes = this.#deps.writes();
    const planning = this.#replan(job, AbortSignal.any([signal, job.ended.signal]))
      .catch(async (error: unknown) => {
        if (!signal.aborted) await this.#deps.fail(job, messageOf(error));
      })
      .catch((error: unknown) => logger.warn("could not end a load", { jobId, error }))
      .finally(() => {
        job.isReplanning = false;
        writes.delete(planning);
      });
    writes.add(planning);
    return true;
  }

  #replan(job: RunningJob, signal: AbortSignal): Promise<void> {
    const { proposer } = this.#deps;
    const { id, document: old } = job.run;
    const { path, commit } = old.plan;
    // Its tag may have moved since, and a start waits for the first plan's commit.
    const version = old.version ?? (commit === undefined ? undefined : { path, commit });
    return this.#deps.planner.plan({ ...old, version }, signal, async (planned, files) => {
      if (job.ending) return;
      const document = { ...old, ...planned };
      await proposer.propose({
        kind: "put-job",
        jobId: id,
        document: writeJobDocument(document),
        timeMs: proposer.nowMs(),
      });
      if (job.ending || signal.aborted) return;
      const next = this.#deps.restart(job, document, files);
      if (next !== undefined && job.separatedCount !== undefined) next.separatedCount = job.separatedCount;
    });
  }
}
