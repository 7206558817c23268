/** Builds the stored document of a load job when it is requested, when it is retried and when it ends. */

import { defined } from "../../base/defined.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { parsePlaceSelector } from "../../base/place.ts";
import type { LoadRequest } from "../../rpc/master/jobs.ts";
import { type BaseModel, type JobDocument, type JobSeed, type LoadedCommit } from "../state/job-document.ts";
import { isStart, priorityDefault } from "./job-work.ts";
import type { PlannedFields } from "./planner.ts";
import type { JobRun } from "./run.ts";

/** The team whose quota applies to a request. */
export type Charged = { readonly team?: string | undefined };

/** The caller of a retry, which need not have started the job. */
export type Retrier = Charged & { readonly mayRead?: (path: Path) => boolean };

/** Set by the master itself, for an alias or a demand. */
export type AtCommit = { readonly version?: LoadedCommit | undefined };

/** `demand` names a policy's demand. Job documents store it as `wish`. */
export type JobRequest = LoadRequest &
  Charged &
  AtCommit & {
    readonly demand?: string | undefined;
    readonly policyTeam?: string | undefined;
    readonly isForDrain?: true | undefined;
  };

/** Throws `invalid` for a malformed path, target or selection. */
export function seedOf(request: JobRequest): JobSeed {
  const path = parsePath(request.path);
  parsePlaceSelector(request.to);
  const selection = normalizeSelection(request.selection);
  const seed: JobSeed = {
    format: 1,
    kind: "load",
    path,
    to: request.to,
    priority: request.priority ?? priorityDefault,
    pin: request.pin ?? false,
    ...defined({ wish: request.demand, selection, version: request.version }),
    ...baseOf(request),
    ...defined({ team: request.team, policyTeam: request.policyTeam, isForDrain: request.isForDrain }),
    state: "planning",
  };
  // A retry that reaches this release from an earlier one must give the same seed.
  const stated = request.isStart ?? isStart(seed);
  return stated === isStart(seed) ? seed : { ...seed, isStart: stated };
}

export function baseOf({ base, baseCommit }: Pick<LoadRequest, "base" | "baseCommit">): { readonly base?: BaseModel } {
  if (base === undefined) return {};
  return { base: { path: parsePath(base), ...defined({ commit: baseCommit }) } };
}

/** The job as the retrier may run it: charged to its team, and without a base that it may not read. */
export function documentForRetry(document: JobDocument, { team, mayRead }: Retrier): JobDocument {
  const { team: _earlier, base, ...stored } = document;
  // The size of a delta would reveal how much the model has in common with the base.
  const usesBase = base !== undefined && mayRead?.(base.path) !== false;
  return { ...stored, ...defined({ team }), ...(usesBase ? { base } : {}) };
}

/** Replaces the results of the previous run with a new plan. */
export function restartedDocument(old: JobDocument, planned: PlannedFields, timeMs: number): JobDocument {
  const { reason: _reason, planError: _error, finishedMs: _end, workers: _workers, rate: _rate, ...rest } = old;
  const { traffic: _traffic, ...kept } = rest;
  return { ...kept, state: "running", startedMs: timeMs, ...planned, failed: [], failedCount: 0, runs: old.runs + 1 };
}

type JobEnd = {
  readonly state: JobDocument["state"];
  readonly reason: string | undefined;
  /** Monotonic time. */
  readonly nowMs: number;
  /** Cluster time. */
  readonly timeMs: number;
};

export function endedDocument(run: JobRun, { state, reason, nowMs, timeMs }: JobEnd): JobDocument {
  const settledMs = run.settledForMs(nowMs) ?? 0;
  // Excludes the wait for the last origin byte counts.
  const finishedMs = Math.max(run.document.startedMs ?? 0, timeMs - Math.round(settledMs));
  const seconds = Math.max(0.001, (finishedMs - (run.document.startedMs ?? finishedMs)) / 1000);
  const more = run.failedCount - run.failures.length;
  const why = reason ?? (run.failedCount > 0 ? `${run.failedCount} of the files failed on a worker` : undefined);
  const { baseFiles: _baseFiles, ...kept } = run.document;
  return {
    ...kept,
    ...defined({ traffic: run.traffic }),
    state,
    finishedMs,
    failed: [...run.failures],
    failedCount: run.failedCount,
    workers: run.workers(),
    relayedOriginBytes: run.relayedOriginBytes,
    rate: (run.bytesDone - Math.min(run.bytesDone, run.document.plan.cachedBytes)) / seconds,
    ...(why === undefined ? {} : { reason: more > 0 ? `${why}; ${more} failures are not listed` : why }),
  };
}
