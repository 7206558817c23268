/** `client.acquireModel`: resolves a name, loads the model onto one worker, and leases it there. */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isErrorCode, isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { JobStatus, LoadPlan } from "../../base/jobs.ts";
import { mayHaveAlias } from "../../base/models/aliases.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Clock } from "../../io/clock.ts";
import type { ClientParts } from "../api/core.ts";
import type { LoadOptions, ModelsApi } from "../api/models.ts";
import { type LoadJob, throughOutages } from "../job.ts";
import type { AcquireLeaseOptions, Lease } from "../leases.ts";
import type { CallOptions } from "../master-calls.ts";
import {
  type CachedVersion,
  type DirectoryClient,
  ModelDirectories,
  type ModelDirectory,
  type WantedModel,
} from "./directory.ts";
import { movingAlias, selectionOfNames } from "./name-paths.ts";
import {
  loadablePath,
  type NameClient,
  newWarning,
  type ResolvedModel,
  type ResolveModelOptions,
  resolveModel,
} from "./resolve-name.ts";
import { type RolloutClient, refuseRolledBack } from "./rolled-back.ts";
import { explainUnfinished, type UploadClient } from "./unfinished-upload.ts";

/** Options of `acquireModel`. `timeoutMs` limits each request and each wait without progress, but not the load. */
export type AcquireModelOptions = Omit<ResolveModelOptions, "offline"> &
  Pick<AcquireLeaseOptions, "holder" | "kind" | "durationMs" | "key" | "onLost" | "endsWithBoot"> & {
    /** @internal */
    readonly start?: AcquireLeaseOptions["start"];
    /** Default: the `preferredWorker` of `connect`, else the worker at its `place`, else the cluster's only worker. */
    readonly worker?: WorkerId;
    /** The files to acquire, e.g. `{ weights: "auto" }`. Default: those that the name chooses, else all. */
    readonly selection?: FileSelection | undefined;
    /**
     * Waits for the load and returns its final status, e.g. to show its progress. `hasFallback`: if the store fails, the
     * commit that the worker has is used instead.
     */
    readonly follow?: (job: LoadJob, hasFallback: boolean) => Promise<JobStatus>;
    /** Gets remarks for the user, such as the progress of a verification. */
    readonly onNote?: (message: string) => void;
    /**
     * When the start began, on the client's monotonic clock. It sees the store's changes until then. Default: now.
     * @internal
     */
    readonly startedMs?: number;
  };

/** A model that stays on its worker until it is released. Disposing of it releases it. */
export type AcquiredModel = ModelDirectory &
  AsyncDisposable & {
    /** The result of resolving the name. */
    readonly resolved: ResolvedModel;
    readonly lease: Lease;
    /** Ends the lease. Needs no master, and does nothing if the lease has ended. */
    release(options?: CallOptions): Promise<void>;
  };

type AcquiringClient = NameClient &
  UploadClient &
  DirectoryClient &
  RolloutClient &
  Pick<ModelsApi, "load" | "planLoad">;

/** A full cache may evict the model between the load and the lease. */
const attemptsMax = 3;

/** @internal */
export async function acquireModel(
  client: AcquiringClient,
  parts: ClientParts,
  model: string | ResolvedModel,
  options: AcquireModelOptions,
): Promise<AcquiredModel> {
  const {
    worker: given,
    selection: selected,
    follow: _,
    onNote,
    startedMs = parts.clock.monotonicMs(),
    ...others
  } = options;
  const { holder, kind, durationMs, key = crypto.randomUUID(), onLost, endsWithBoot, start, ...resolving } = others;
  const { signal, timeoutMs } = options;
  const resolved = typeof model === "string" ? await resolveModel(client, model, resolving) : model;
  loadablePath(resolved);
  const worker = given ?? (await defaultWorker(client, parts, resolving));
  const wanted = { ...resolved, ...selectionOfNames([resolved], selected) };
  const directories = new ModelDirectories({ client, clock: parts.clock, signal, timeoutMs, onNote });
  const terms = { holder, key, ...defined({ kind, durationMs, onLost, endsWithBoot, start }) };
  for (let attempt = 1; ; attempt++) {
    const request = { client, directories, worker, options, clock: parts.clock, startedMs };
    const version = await cacheWhole(request, wanted, attempt > 1).catch(async (error: unknown) => {
      throw resolved.source === "hub"
        ? error
        : await explainUnfinished(client, resolved.path, error, defined({ signal, timeoutMs }));
    });
    try {
      const { lease, ...exported } = await directories.lease(version, terms);
      const release = (call?: CallOptions): Promise<void> => lease.release(call);
      return { ...exported, resolved, lease, release, [Symbol.asyncDispose]: () => release() };
    } catch (error) {
      if (!isHeadpondError(error, "not-found") || attempt === attemptsMax) throw error;
    }
  }
}

type Export = {
  readonly client: AcquiringClient;
  readonly directories: ModelDirectories;
  readonly worker: WorkerId;
  readonly clock: Clock;
  readonly startedMs: number;
  readonly options: AcquireModelOptions;
};

function cacheWhole(request: Export, wanted: ResolvedModel, wasEvicted: boolean): Promise<CachedVersion> {
  return cacheModel(request, wanted, wasEvicted).catch(async (refusal: unknown) => {
    const whole = await request.directories.lastWhole(wanted, refusal);
    return cacheModel(request, whole, wasEvicted).catch(() => Promise.reject(refusal));
  });
}

async function cacheModel(request: Export, wanted: ResolvedModel, wasEvicted: boolean): Promise<CachedVersion> {
  const { directories, worker, options } = request;
  const present = await directories.find(wanted, worker);
  // A Hub commit never changes, and an alias means one version whatever its store has now.
  if (present !== undefined && !wasEvicted && (wanted.source === "hub" || mayHaveAlias(wanted.path))) return present;
  try {
    if (present !== undefined && !wasEvicted) {
      // A dry run checks the store as a load does, but waits for no journal write.
      noteWarning(request, wanted, await request.client.planLoad(wanted.path, loadOptions(request, wanted)));
      const current = await directories.find(wanted, worker);
      if (current !== undefined) return current;
    }
    const loaded = { ...wanted, ...(await load(request, wanted, present !== undefined)) };
    const version = await directories.loaded(loaded, worker);
    const call = defined({ signal: options.signal, timeoutMs: options.timeoutMs });
    await refuseRolledBack(request.client, movingAlias(wanted), version, call);
    return version;
  } catch (error) {
    if (present === undefined) throw error;
    // A lease needs only `read`, and nothing had to be loaded.
    if (present.commit === wanted.commit && isRefusedByMasters(error)) return present;
    if (!isHeadpondError(error, "unavailable", "timeout", "overloaded")) throw error;
    options.onNote?.(`using the cached version of ${wanted.path}: ${error.message}`);
    return present;
  }
}

function noteWarning({ options }: Export, wanted: ResolvedModel, plan: LoadPlan): void {
  const warning = newWarning(wanted, plan);
  if (warning !== undefined) options.onNote?.(`warning: ${warning}`);
}

/** As opposed to a refusal by the Hub, or by a store during the job. */
function isRefusedByMasters(error: unknown): boolean {
  if (!isHeadpondError(error, "denied")) return false;
  return error.details?.["hubStatus"] === undefined && error.details?.["jobId"] === undefined;
}

function loadOptions(
  { worker, options: { signal }, clock, startedMs }: Export,
  { selection }: ResolvedModel,
): LoadOptions {
  const maxListingAgeMs = Math.floor(clock.monotonicMs() - startedMs);
  return { to: `worker=${worker}`, isStart: true, selection, maxListingAgeMs, ...defined({ signal }) };
}

/** Returns what was loaded. It differs from an alias or a tag, which may move meanwhile. */
async function load(
  request: Export,
  wanted: ResolvedModel,
  hasFallback: boolean,
): Promise<Pick<WantedModel, "path" | "loadedCommit">> {
  const { client, options, clock } = request;
  const { path } = wanted;
  const call = defined({ signal: options.signal });
  const job = await client.load(path, loadOptions(request, wanted));
  noteWarning(request, wanted, job.plan);
  const watch = async (onAnswer: () => void): Promise<JobStatus> => {
    let last = job.started;
    for await (last of job.progress(call)) onAnswer();
    return last;
  };
  requireLoaded(path, await (options.follow?.(job, hasFallback) ?? throughOutages({ ...options, clock }, watch)));
  return { path: job.plan.path, loadedCommit: job.plan.commit };
}

/**
 * Throws the cause of a job that has not succeeded.
 * @internal
 */
export function requireLoaded(path: string, { id, state, failed: [first], reason = state }: JobStatus): void {
  if (state === "succeeded") return;
  throw new HeadpondError(
    first !== undefined && isErrorCode(first.code) ? first.code : "unavailable",
    `${path} was not fully loaded by job ${id}: ${first?.message ?? reason}`,
    { details: { jobId: id } },
  );
}

async function defaultWorker(
  client: AcquiringClient,
  { preferredWorker, place }: ClientParts,
  call: CallOptions,
): Promise<WorkerId> {
  if (preferredWorker !== undefined) return preferredWorker.id;
  const workers = (await client.cluster(call)).workers.filter(({ state }) => state !== "lost");
  const found = workers.find((each) => each.place === place) ?? (workers.length === 1 ? workers[0] : undefined);
  if (found !== undefined) return found.id;
  if (workers.length === 0) throw new HeadpondError("unavailable", "the cluster has no workers");
  const remedy = `name the one whose directory is wanted, e.g. worker: "${workers[0]?.id}"`;
  throw new HeadpondError("invalid", `the cluster has ${workers.length} workers: ${remedy}`);
}
