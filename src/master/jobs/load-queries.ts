/** Answers other services about the planned loads that have not ended: their space, files and workers. */

import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, JobId, WorkerId } from "../../base/ids.ts";
import type { JobFailure } from "../../base/jobs.ts";
import type { Claim } from "../state/team-space.ts";
import { distinctBytes } from "./planner.ts";
import type { RunningLoads } from "./running-loads.ts";

export class LoadQueries {
  readonly #running: () => RunningLoads;

  /** `running` gives those of the current term. */
  constructor(running: () => RunningLoads) {
    this.#running = running;
  }

  get runningCount(): number {
    return this.#running().size - this.queuedCount;
  }

  get queuedCount(): number {
    return [...this.#running().values()].filter(({ isQueued }) => isQueued).length;
  }

  isQueued(id: JobId): boolean {
    return this.#running().get(id)?.isQueued === true;
  }

  /** Space that running jobs reserve in the worker's cache. */
  promisedBytes(worker: WorkerId): number {
    return distinctBytes(this.promisedFiles(worker));
  }

  protected promisedFiles(worker: WorkerId): FileDescriptor[] {
    const running = this.#running();
    // The new plan of a job takes over the space of its old one.
    const runs = [...running.on(worker)].filter(({ id }) => running.get(id)?.isReplanning !== true);
    return runs.flatMap((run) => run.promisedFiles(worker));
  }

  /** The space that running jobs reserve for teams. */
  *claims(): Generator<Claim> {
    for (const { run, isReplanning } of this.#running().values()) {
      const { team, path } = run.document;
      if (team !== undefined && isReplanning !== true)
        yield { team, kind: "load", path, filesOn: (id) => (run.has(id) ? run.files : []) };
    }
  }

  /** The errors after which a running job tries a file again. */
  retries(id: JobId): readonly JobFailure[] {
    return this.#running().get(id)?.run.retries ?? [];
  }

  /** The workers of the running jobs that load any of these files. */
  workersLoading(files: readonly FileDescriptor[]): ReadonlySet<WorkerId> {
    const runs = [...this.#running().values()].filter(({ run }) => files.some(({ id }) => run.hasFile(id)));
    return new Set(runs.flatMap(({ run }) => run.document.plan.workers));
  }

  /** Whether a running job loads the file onto the worker. If so, it cannot be freed there. */
  isSendingTo(worker: WorkerId, version: FileVersionId): boolean {
    return [...this.#running().on(worker)].some((run) => run.hasFile(version));
  }

  /** The bytes of partly received blocks in the loads for these demands. */
  arrivingBytes(demands: readonly string[]): number {
    let bytes = 0;
    for (const { run } of this.#running().values())
      if (demands.includes(run.document.wish ?? "")) bytes += run.arrivingBytes;
    return bytes;
  }

  *runningVersions(): Generator<FileVersionId> {
    for (const { run } of this.#running().values()) for (const { id } of run.files) yield id;
  }
}
