/** Finds, awaits and leases the directory in which a worker exports a model as ordinary files. */

import type { WorkerStatus } from "../../base/cluster.ts";
import { HeadpondError, isHeadpondError, isOutage } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { type JobStatus } from "../../base/jobs.ts";
import { commitPath, mayHaveAlias } from "../../base/models/aliases.ts";
import { exportProblemOf, listedExportProblem } from "../../base/models/export-problems.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { ProgressDeadline } from "../../base/progress-deadline.ts";
import { formatCount } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { ModelsApi } from "../api/models.ts";
import type { AcquireLeaseOptions, Lease, Leases } from "../leases.ts";
import type { CallOptions } from "../master-calls.ts";
import type { ResolvedModel } from "./resolve-name.ts";
import { checkUpload, type UploadClient, unfinishedUpload } from "./unfinished-upload.ts";

/** A model as ordinary files on a worker's machine. */
export type ModelDirectory = {
  readonly worker: WorkerId;
  /** The model's namespace path. For an alias, that of its target. */
  readonly path: Path;
  readonly commit: string;
  /** On the worker's machine. */
  readonly directory: string;
};

/**
 * The part of `HeadpondClient` that is needed here.
 * @internal
 */
export type DirectoryClient = Pick<ModelsApi, "models"> &
  UploadClient & {
    readonly leases: Pick<Leases, "acquire" | "awaitExport">;
    cluster(options: CallOptions): Promise<{ readonly workers: readonly WorkerStatus[] }>;
  };

/** @internal */
export type DirectoryParts = {
  readonly client: DirectoryClient;
  readonly clock: Clock;
  readonly signal?: AbortSignal | undefined;
  /** How long a wait may make no progress. Default: `waitMsMax`, or that of a transfer once its cause is known. */
  readonly timeoutMs?: number | undefined;
  /** Gets the progress of a verification. */
  readonly onNote?: ((message: string) => void) | undefined;
};

/** @internal */
export type WantedModel = Pick<
  ResolvedModel,
  "path" | "commit" | "version" | "repository" | "revision" | "selection"
> & {
  /** The `commit` of the job that has loaded it. */
  readonly loadedCommit?: string | undefined;
};

/** A fully cached model normally appears in under a second, but a busy machine needs longer. */
const waitMsMax = 30_000;
const pollMs = 100;
const outagePollMs = 500;
/** Intervals at which the progress of a verification is requested and reported. */
const progressPollMs = 2000;
const progressNoteMs = 10_000;

/** @internal */
export class ModelDirectories {
  readonly #parts: DirectoryParts;
  readonly #call: CallOptions;

  constructor(parts: DirectoryParts) {
    this.#parts = parts;
    this.#call = parts.signal === undefined ? {} : { signal: parts.signal };
  }

  /**
   * Throws `not-found` if the path is not a model, lacks the selected weights or is an unfinished upload, and `invalid`
   * if it has several models.
   */
  async model(path: Path, selection?: FileSelection): Promise<ModelStatus> {
    const { client } = this.#parts;
    const list = () => client.models({ path, ...this.#call, selection });
    const [upload, listed] = await Promise.all([
      snapshotOf(path) === undefined && checkUpload(client, path, this.#call),
      list(),
    ]);
    if (upload === "unfinished") throw unfinishedUpload(path);
    const models = upload === "finished" ? await list() : listed;
    const model = theModel(models, path);
    if (model !== undefined) return model;
    if (models[0] !== undefined) throw ambiguous(models, path);
    throw new HeadpondError("not-found", `${path} is not a model: it has no weight files, or is a part of one`);
  }

  /** Undefined unless the worker exports the selected files already. Throws for an ambiguous path or unfinished upload. */
  async find(wanted: WantedModel, worker: WorkerId | undefined): Promise<ModelDirectory | undefined> {
    try {
      return directoryOf(wanted, await this.model(wanted.path, wanted.selection), worker);
    } catch (error) {
      // The selected weights may not have been listed yet.
      if (isHeadpondError(error, "not-found") && error.details?.["unfinished"] === undefined) return undefined;
      throw error;
    }
  }

  /** Waits for the directory of loaded files. Throws `not-found` if they are not a model, or `unavailable`. */
  async wait(wanted: WantedModel, worker: WorkerId): Promise<ModelDirectory> {
    const { client, clock, signal } = this.#parts;
    const deadline = new Deadline(this.#parts);
    /** Undefined while the worker cannot be asked, e.g. because it is older. The masters are then polled. */
    let tag: string | undefined = "";
    let problem: ReturnType<typeof exportProblemOf>;
    const { loadedCommit: commit } = wanted;
    const loaded = commit === undefined ? wanted.path : commitPath(wanted.path, commit);
    let askedMs = clock.monotonicMs();
    for (;;) {
      const model = await this.#throughOutages(deadline, () => this.model(loaded, wanted.selection));
      const found = directoryOf(wanted, model, worker);
      if (found !== undefined) return found;
      if (!model.places.some((place) => place.worker === worker)) {
        const message = `worker ${worker} has loaded ${model.path}, but is no longer attached`;
        deadline.noteProgress(message);
        if (deadline.isOver) throw new HeadpondError("unavailable", `${message}: start it again`);
        await clock.sleep(outagePollMs, signal);
        tag = "";
        continue;
      }
      // The cluster's status covers all workers and models, so only a long wait asks for it.
      if (tag === undefined && (deadline.isOver || clock.monotonicMs() - askedMs >= progressPollMs)) {
        askedMs = clock.monotonicMs();
        const { workers } = await this.#throughOutages(deadline, () => client.cluster(this.#call));
        const status = workers.find(({ id }) => id === worker);
        requireExports(status);
        problem = listedExportProblem(status?.problems ?? [], model.path);
        // A worker that is not asked offers the directory only after its sync.
        tag = "";
      }
      if (problem?.code === "verifying") deadline.noteProgress(problem.message);
      if (deadline.isOver) throw new HeadpondError("unavailable", problem?.message ?? notExported(model, worker));
      if (tag === undefined) {
        await clock.sleep(pollMs, signal);
        continue;
      }
      const { path, version, subset } = model;
      let directory: string | undefined;
      try {
        ({ tag, directory } = await client.leases.awaitExport(
          { worker, path, tag, version, subset, commit },
          this.#call,
        ));
        problem = undefined;
      } catch (error) {
        problem = exportProblemOf(error);
        if (problem === undefined) tag = undefined;
      }
      if (directory !== undefined) return { worker, path, commit: commitOf(wanted, model), directory };
    }
  }

  /** A load of hours must not fail at its end because the masters restart. */
  async #throughOutages<T>(deadline: Deadline, ask: () => Promise<T>): Promise<T> {
    const sinceMs = this.#parts.clock.monotonicMs();
    for (;;) {
      try {
        return await ask();
      } catch (error) {
        if (!isOutage(error)) throw error;
        deadline.noteProgress("waiting for the masters", sinceMs);
        if (deadline.isOver) throw error;
      }
      await this.#parts.clock.sleep(outagePollMs, this.#parts.signal);
    }
  }

  /** Throws `not-found` if the model was just evicted. Returns undefined if the worker or the masters predate leases. */
  async lease(
    { worker, path, directory }: ModelDirectory,
    options: Pick<AcquireLeaseOptions, "kind" | "durationMs" | "holder" | "key" | "onLost" | "endsWithBoot">,
  ): Promise<Lease | undefined> {
    const { client, clock, signal, timeoutMs, onNote } = this.#parts;
    const call = timeoutMs === undefined ? this.#call : { ...this.#call, timeoutMs };
    const request = { key: crypto.randomUUID(), ...options, worker, path, directory, ...call };
    for (const deadline = new Deadline(this.#parts); ; ) {
      try {
        return await client.leases.acquire(request);
      } catch (error) {
        if (isHeadpondError(error, "unsupported")) break;
        const problem = exportProblemOf(error);
        if (problem?.code !== "verifying") throw error;
        deadline.noteProgress(problem.message);
        if (deadline.isOver) throw error;
      }
      await clock.sleep(pollMs, signal);
    }
    onNote?.(`${path} is not protected from eviction: leases need release 0.3.0 on the masters and on ${worker}`);
    return undefined;
  }
}

/**
 * Keeps a wait on the commit that a job has loaded, where the store keeps it after its tag or alias has moved.
 * @internal
 */
export function loadedBy(wanted: WantedModel, { path, commit }: Pick<JobStatus, "path" | "commit">): WantedModel {
  return commit === undefined ? wanted : { ...wanted, path, loadedCommit: commit };
}

/**
 * Picks the model that `path` names from those at or below it. Throws `invalid` if the path is ambiguous.
 * @internal
 */
export function theModel(models: readonly ModelStatus[], path: Path): ModelStatus | undefined {
  const [first, ...others] = models;
  // An alias resolves to exactly one model, at another path.
  const named = models.find((candidate) => candidate.path === path) ?? (mayHaveAlias(path) ? first : undefined);
  if (named !== undefined || others.length === 0) return named;
  throw ambiguous(models, path);
}

function ambiguous(models: readonly ModelStatus[], path: Path): HeadpondError {
  const remedy = `name one of them, e.g. ${models[0]?.path}, or an alias (headpond alias set)`;
  return new HeadpondError("invalid", `${path} holds ${formatCount(models.length, "model")}: ${remedy}`);
}

/**
 * Throws `unsupported` if the worker exports no models.
 * @internal
 */
export function requireExports(worker: WorkerStatus | undefined): void {
  if (worker === undefined || worker.showsModels === true) return;
  throw new HeadpondError(
    "unsupported",
    `worker ${worker.id} does not show models as files: set worker.files: ready there, and start it again`,
  );
}

function directoryOf(
  wanted: WantedModel,
  model: ModelStatus,
  worker: WorkerId | undefined,
): ModelDirectory | undefined {
  const place = model.places.find((each) => each.worker === worker && each.state === "READY");
  if (place?.directory === undefined) return undefined;
  return { worker: place.worker, path: model.path, commit: commitOf(wanted, model), directory: place.directory };
}

/**
 * Whether a name fixes one commit of a directory that can be overwritten, without an alias that would keep it.
 * @internal
 */
export function isFixed({ path, version, repository, revision = "main" }: WantedModel): boolean {
  return version !== undefined && path === repository && revision !== "main";
}

/** Throws `not-found` if the name fixes a commit, and its directory has been overwritten since it was resolved. */
function commitOf(wanted: WantedModel, model: ModelStatus): string {
  const { path, commit, version, revision } = wanted;
  if (commit !== undefined && model.version === version) return commit;
  if (isFixed(wanted)) {
    throw new HeadpondError("not-found", `${path} no longer has revision ${revision}: its commit is ${model.version}`);
  }
  return snapshotOf(model.path)?.commit ?? model.version;
}

function notExported({ path, places }: ModelStatus, worker: WorkerId): string {
  const isReady = places.some((place) => place.worker === worker && place.state === "READY");
  const why = isReady
    ? "a model outside gateways.hubRoot needs release 0.9.0 on the worker, and a connection to its data port"
    : "it was evicted or has changed";
  return `worker ${worker} does not show ${path} as files: ${why}`;
}

/** The end of a wait for a worker. */
class Deadline {
  readonly #parts: DirectoryParts;
  #deadline: ProgressDeadline;
  #progress: string | undefined;
  #notedMs = Number.NEGATIVE_INFINITY;

  constructor(parts: DirectoryParts) {
    this.#parts = parts;
    this.#deadline = new ProgressDeadline(parts.clock.monotonicMs(), parts.timeoutMs ?? waitMsMax);
  }

  get isOver(): boolean {
    return this.#deadline.remainingMs(this.#parts.clock.monotonicMs()) === 0;
  }

  noteProgress(progress: string, sinceMs?: number): void {
    const { clock, timeoutMs, onNote } = this.#parts;
    if (progress === this.#progress) return;
    const nowMs = clock.monotonicMs();
    this.#progress = progress;
    this.#deadline = new ProgressDeadline(sinceMs ?? nowMs, timeoutMs);
    if (nowMs - this.#notedMs < progressNoteMs) return;
    this.#notedMs = nowMs;
    onNote?.(progress);
  }
}
