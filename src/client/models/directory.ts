/** Finds, awaits and leases the directory in which a worker exports a model as ordinary files. */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { type JobStatus } from "../../base/jobs.ts";
import { commitPath, mayHaveAlias } from "../../base/models/aliases.ts";
import { exportProblemOf } from "../../base/models/export-problems.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { formatCount } from "../../base/units.ts";
import type { ModelsApi } from "../api/models.ts";
import type { AcquireLeaseOptions, Lease, Leases } from "../leases.ts";
import type { CallOptions } from "../master-calls.ts";
import { type PollingClient, pollDirectory } from "./directory-polling.ts";
import type { ResolvedModel } from "./resolve-name.ts";
import { checkUpload, type UploadClient, unfinishedUpload } from "./unfinished-upload.ts";
import { WaitDeadline, type WaitParts } from "./wait-deadline.ts";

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
export type DirectoryClient = Pick<ModelsApi, "models" | "revision"> &
  UploadClient &
  PollingClient & { readonly leases: Pick<Leases, "acquireVersion"> };

/** @internal */
export type DirectoryParts = WaitParts & { readonly client: DirectoryClient };

/**
 * A version whose selected files a worker has. `directory` is set if the masters know its export.
 * @internal
 */
export type CachedVersion = Omit<ModelDirectory, "directory"> &
  Pick<ModelStatus, "version" | "subset"> & { readonly directory?: string };

/** @internal */
export type WantedModel = Pick<
  ResolvedModel,
  "path" | "commit" | "version" | "repository" | "revision" | "selection" | "warning"
> & {
  /** The `commit` of the job that has loaded it. */
  readonly loadedCommit?: string | undefined;
};

const retryMs = 100;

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
    const check = { ...this.#call, selection };
    if (snapshotOf(path) === undefined && (await checkUpload(client, path, check)) === "unfinished")
      throw unfinishedUpload(path);
    // A listing from before the check could lack the file that has just completed the version.
    const models = await client.models({ path, ...this.#call, selection });
    const model = theModel(models, path);
    if (model !== undefined) return model;
    if (models[0] !== undefined) throw ambiguous(models, path);
    throw new HeadpondError("not-found", `${path} is not a model: it has no weight files, or is a part of one`);
  }

  /** Undefined unless the worker has the selected files already. Throws for an ambiguous path or unfinished upload. */
  async find(wanted: WantedModel, worker: WorkerId | undefined): Promise<CachedVersion | undefined> {
    try {
      return cachedVersion(wanted, await this.model(wanted.path, wanted.selection), worker);
    } catch (error) {
      // The selected weights may not have been listed yet.
      if (isHeadpondError(error, "not-found") && error.details?.["unfinished"] === undefined) return undefined;
      throw error;
    }
  }

  /** After the `refusal` of a directory that is being overwritten: its last whole commit, if workers cache it. */
  async lastWhole<Wanted extends WantedModel>(wanted: Wanted, refusal: unknown): Promise<Wanted> {
    const { client, onNote } = this.#parts;
    if (!isHeadpondError(refusal) || refusal.details?.["unfinished"] === undefined || isFixed(wanted)) throw refusal;
    const options = { ...this.#call, selection: wanted.selection };
    const found = await client.revision(wanted.path, "main", options).catch(() => undefined);
    if (found?.isLastWhole !== true) throw refusal;
    if (found.warning !== wanted.warning) onNote?.(`warning: ${found.warning}`);
    return { ...wanted, path: commitPath(found.path, found.commit), commit: found.commit, version: found.commit };
  }

  /** The version that a load has brought. Throws `not-found` if its files are not a model, or `unavailable`. */
  async loaded(wanted: WantedModel, worker: WorkerId): Promise<CachedVersion> {
    return versionOf(wanted, await this.#loadedModel(wanted, worker, new WaitDeadline(this.#parts)), worker);
  }

  /** Waits for the directory of loaded files, without a lease. Throws like `loaded`. */
  async wait(wanted: WantedModel, worker: WorkerId): Promise<ModelDirectory> {
    const status = (deadline: WaitDeadline) => this.#loadedModel(wanted, worker, deadline);
    const { model, directory } = await pollDirectory(this.#parts, { worker, commit: wanted.loadedCommit, status });
    return { worker, path: model.path, commit: commitOf(wanted, model), directory };
  }

  /** Throws `not-found` if the model was just evicted. */
  async lease(
    { worker, path, commit, version, subset }: CachedVersion,
    options: Pick<AcquireLeaseOptions, "kind" | "durationMs" | "holder" | "key" | "onLost" | "endsWithBoot" | "start">,
  ): Promise<ModelDirectory & { readonly lease: Lease }> {
    const { client, timeoutMs } = this.#parts;
    const terms = { key: crypto.randomUUID(), ...options, ...this.#call, ...defined({ timeoutMs }) };
    for (const deadline = new WaitDeadline(this.#parts); ; await deadline.pause(retryMs)) {
      try {
        const lease = await client.leases.acquireVersion({ ...terms, worker, path, version, subset });
        return { worker, path, commit, directory: lease.directory, lease };
      } catch (error) {
        const problem = exportProblemOf(error);
        if (problem?.code !== "verifying") throw error;
        deadline.noteProgress(problem.message);
        if (deadline.isOver) throw error;
      }
    }
  }

  /** Outlasts a restart of the masters or of the worker. */
  async #loadedModel(wanted: WantedModel, worker: WorkerId, deadline: WaitDeadline): Promise<ModelStatus> {
    const path = wanted.loadedCommit === undefined ? wanted.path : commitPath(wanted.path, wanted.loadedCommit);
    for (; ; await deadline.pause()) {
      const model = await deadline.throughOutages(() => this.model(path, wanted.selection));
      if (model.places.some((place) => place.worker === worker)) return model;
      const message = `worker ${worker} has loaded ${model.path}, but is no longer attached`;
      deadline.noteProgress(message);
      if (deadline.isOver) throw new HeadpondError("unavailable", `${message}: start it again`);
    }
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
 * Undefined unless the worker can export the model without a load. Only a load makes a new selection known to it.
 * @internal
 */
export function cachedVersion(
  wanted: WantedModel,
  model: ModelStatus,
  worker: WorkerId | undefined,
): CachedVersion | undefined {
  const place = model.places.find((each) => each.worker === worker && each.state === "READY");
  const isWhole = model.subset === undefined && place?.bytes === model.bytes;
  return place && (place.directory !== undefined || isWhole) ? versionOf(wanted, model, place.worker) : undefined;
}

function versionOf(wanted: WantedModel, model: ModelStatus, worker: WorkerId): CachedVersion {
  const { path, version, subset, places } = model;
  const directory = places.find((each) => each.worker === worker && each.state === "READY")?.directory;
  return { worker, path, commit: commitOf(wanted, model), version, ...defined({ subset, directory }) };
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
