/**
 * Stored format of a load job: JSON, so that newer masters can read older jobs. Files are stored as packed versions
 * (`packVersions`); their names and locations are looked up when the job resumes.
 */

import type { Static } from "typebox";
import { Compile } from "typebox/schema";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isErrorCode } from "../../base/errors.ts";
import type { InodeId, JobId } from "../../base/ids.ts";
import { JobFailure, JobState, JobWorkerProgress, LoadPlan, WireTraffic } from "../../base/jobs.ts";
import { parseJson } from "../../base/lenient.ts";
import { FileSelection } from "../../base/models/selection-schema.ts";
import { Count, FileVersionIdSchema, PathSchema, TimeMs, Type } from "../../base/schema.ts";

export type StoredJob = { readonly id: JobId; readonly document: string; readonly progress: string | undefined };

/** A journal command is limited to 1 MiB. */
export const jobDocumentBytesMax = 1_000_000;
/** Maximum failures stored per job. `reason` reports how many more there were. */
export const jobFailuresMax = 1000;

/** The model against which a load's files may be deltas. `commit` is set if its directory was overwritten. */
const BaseModel = Type.Object({ path: PathSchema, commit: Type.Optional(Type.String()) });
export type BaseModel = Static<typeof BaseModel>;

const LoadedCommit = Type.Object({ path: PathSchema, commit: Type.String() });
export type LoadedCommit = Static<typeof LoadedCommit>;

/** A base as the fields of a load request. */
export function baseFields(base: BaseModel | undefined): { readonly base?: string; readonly baseCommit?: string } {
  return base === undefined ? {} : { base: base.path, ...defined({ baseCommit: base.commit }) };
}

const requestFields = {
  format: Type.Literal(1),
  kind: Type.Literal("load"),
  path: PathSchema,
  to: Type.String(),
  priority: Type.Integer(),
  pin: Type.Boolean(),
  /** For an automatic load: the placement request that it serves (master/replication/demand.ts). */
  wish: Type.Optional(Type.String()),
  /** Normalized. */
  selection: Type.Optional(FileSelection),
  base: Type.Optional(BaseModel),
  /** The commit to load, of the model at or above `path`. Absent: the current files. */
  version: Type.Optional(LoadedCommit),
  /** The team whose quota applies. A policy's loads have none, because the policy counts. */
  team: Type.Optional(Type.String()),
  /** The team of the policy, whose turns the load takes. */
  policyTeam: Type.Optional(Type.String()),
  /** Absent where the other fields imply it (master/jobs/job-work.ts). */
  isStart: Type.Optional(Type.Boolean()),
  isForDrain: Type.Optional(Type.Boolean()),
};

/**
 * A load request, journaled before its plan under the request's origin. It must be identical for every retry of the
 * request.
 */
export const JobSeed = Type.Object({ ...requestFields, state: Type.Literal("planning") });
export type JobSeed = Static<typeof JobSeed>;

export const JobDocument = Type.Object({
  ...requestFields,
  /** Until the job ends: the ids of each file's base files, best first. */
  baseFiles: Type.Optional(Type.Record(Type.String(), Type.Array(FileVersionIdSchema))),
  /** Once the job has ended: its traffic between regions. */
  traffic: Type.Optional(WireTraffic),
  state: JobState,
  createdMs: TimeMs,
  startedMs: Type.Optional(TimeMs),
  finishedMs: Type.Optional(TimeMs),
  reason: Type.Optional(Type.String()),
  /** The error that prevented planning. */
  planError: Type.Optional(
    Type.Object({
      code: Type.String(),
      message: Type.String(),
      retryable: Type.Boolean(),
      problem: Type.Optional(Type.String()),
    }),
  ),
  plan: LoadPlan,
  /** `packVersions`. */
  versions: Type.String(),
  failed: Type.Array(JobFailure),
  failedCount: Count,
  /** Final progress, once the job has ended. */
  workers: Type.Optional(Type.Array(JobWorkerProgress)),
  /** Once the job has ended: origin bytes that non-target workers read on behalf of its targets. */
  relayedOriginBytes: Type.Optional(Count),
  /** Bytes per second over the whole run, once it has ended. */
  rate: Type.Optional(Type.Number()),
  /** Number of runs: 1, plus one per retry. */
  runs: Count,
});
export type JobDocument = Static<typeof JobDocument>;

/** Periodically journaled progress of a running job, so that origin byte counts survive a leader change. */
export const JobMark = Type.Object({
  origin: Type.Record(Type.String(), Type.Object({ incarnation: Type.String(), absolute: Count, counted: Count })),
  /** Bytes read from the under store by other workers, as owners of blocks. */
  relayed: Type.Optional(Count),
  traffic: Type.Optional(WireTraffic),
});
export type JobMark = Static<typeof JobMark>;

const documentCheck = Compile(JobDocument);
const markCheck = Compile(JobMark);
const seedCheck = Compile(JobSeed);

/** Whether a job document is a load, readable or not. */
export function isLoad(value: unknown): boolean {
  if (typeof value !== "object" || value === null || !("kind" in value)) return true;
  return value.kind !== "drain" && value.kind !== "workers";
}

/** Undefined if the job already has a plan. */
export function readJobSeed(value: unknown): JobSeed | undefined {
  return seedCheck.Check(value) && !Object.hasOwn(value, "plan") ? value : undefined;
}

/** The document of a job that has no plan yet. */
export function unplanned(seed: JobSeed, createdMs: number): JobDocument {
  const rates = { originBytesPerSecond: 0, linkBytesPerSecond: 0, source: "none" };
  const sizes = { files: 0, bytes: 0, blocks: 0, cachedBytes: 0, originBytes: 0, boundSeconds: 0 };
  const plan: LoadPlan = { path: seed.path, ...sizes, rates, workers: [], problems: [] };
  return { ...seed, createdMs, plan, versions: "", failed: [], failedCount: 0, runs: 1 };
}

/** Throws `invalid` if the job is too large to store. */
export function writeJobDocument(document: JobDocument): string {
  const text = JSON.stringify(document);
  if (Buffer.byteLength(text) > jobDocumentBytesMax) {
    throw new HeadpondError(
      "invalid",
      `the load of ${document.path} has ${document.plan.files} files on ${document.plan.workers.length} workers, too many ` +
        "for one job: load its directories one by one",
    );
  }
  return text;
}

/** Throws `corrupt` if this release cannot read it. */
export function readJobDocument(id: JobId, value: unknown): JobDocument {
  if (!documentCheck.Check(value)) throw new HeadpondError("corrupt", `job ${id} cannot be read by this version`);
  return value;
}

/** Throws the planning error, if there was one. */
export function planOf({ plan, planError }: JobDocument): LoadPlan {
  if (planError === undefined) return plan;
  const { code, message, retryable, problem } = planError;
  throw new HeadpondError(isErrorCode(code) ? code : "internal", message, {
    retryable,
    details: problem === undefined ? undefined : { problem },
  });
}

/** An unreadable mark is ignored, because it only affects statistics. */
export function readJobMark(text: string): JobMark {
  const value = parseJson(text);
  return markCheck.Check(value) ? value : { origin: {} };
}

export type VersionKey = { readonly inodeId: InodeId; readonly contentVersion: number };

/**
 * Packs file versions into about 3 characters each: sorted by inode and separated by spaces, each is the difference
 * from the previous inode id, plus `.contentVersion` unless that is 1, in base 36. A dot alone repeats the previous
 * content version. Only the long ones of a restored cluster are written so.
 */
export function packVersions(versions: readonly VersionKey[]): string {
  const sorted = [...versions].sort((a, b) => a.inodeId - b.inodeId);
  let before = 0;
  return sorted
    .map(({ inodeId, contentVersion }, i) => {
      const difference = (inodeId - before).toString(36);
      before = inodeId;
      if (contentVersion > 2 ** 40 && contentVersion === sorted[i - 1]?.contentVersion) return `${difference}.`;
      return contentVersion === 1 ? difference : `${difference}.${contentVersion.toString(36)}`;
    })
    .join(" ");
}

export function unpackVersions(text: string): VersionKey[] {
  let inodeId = 0;
  let contentVersion = 1;
  if (text === "") return [];
  return text.split(" ").map((item) => {
    const [difference, version = "1"] = item.split(".");
    inodeId += Number.parseInt(difference ?? "", 36);
    if (version !== "") contentVersion = Number.parseInt(version, 36);
    return { inodeId: inodeId as InodeId, contentVersion };
  });
}
