/** Public schemas of loads: their plans, progress and results. */

import type { Static } from "typebox";
import { UnpricedLink } from "./egress/egress.ts";
import { PlannedBase } from "./models/planned-base.ts";
import { FileSelection } from "./models/selection-schema.ts";
import { Count, JobIdSchema, oneOf, PathSchema, TimeMs, Type, WorkerIdSchema } from "./schema.ts";

/** `partial`: some files are not on all of their workers; `JobStatus.failed` says which and why. */
export const JobState = oneOf("planning", "running", "succeeded", "partial", "failed", "cancelled");
export type JobState = Static<typeof JobState>;

/** A file that failed to load onto a worker. `code` is an `ErrorCode`. */
export const JobFailure = Type.Object({
  path: PathSchema,
  worker: Type.String(),
  code: Type.String(),
  message: Type.String(),
  /** Narrows `code`, e.g. `file-too-large` or `file-replaced`. */
  problem: Type.Optional(Type.String()),
});
export type JobFailure = Static<typeof JobFailure>;

const wireTraffic = {
  /** The size of the data that crosses links between regions or clusters. */
  plainBytes: Count,
  /** The same after compression and deltas. */
  wireBytes: Count,
  savedDollars: Type.Number(),
};
export const WireTraffic = Type.Object(wireTraffic);
export type WireTraffic = Static<typeof WireTraffic>;

/** The plan of a load, computed before it starts. */
export const LoadPlan = Type.Object({
  path: PathSchema,
  files: Count,
  /** Size of one copy of the model. */
  bytes: Count,
  blocks: Count,
  /** Bytes already cached on the target workers, in total. */
  cachedBytes: Count,
  /** Bytes that must come from the under store, because no live worker in the target regions has them. */
  originBytes: Count,
  /** Minimum load time: max(S/origin, S/link, ...) at configured or measured rates. 0 if nothing has to move. */
  boundSeconds: Type.Number(),
  /** The rates used for `boundSeconds`. */
  rates: Type.Object({ originBytesPerSecond: Type.Number(), linkBytesPerSecond: Type.Number(), source: Type.String() }),
  workers: Type.Array(WorkerIdSchema),
  /** Known objects below the path that are skipped because the namespace cannot represent their names. */
  inexpressible: Type.Optional(Count),
  /** Reasons why the load cannot run, e.g. a worker without enough space. */
  problems: Type.Array(Type.String()),
  /** Cloud egress charges. Absent if there are none at the known prices. */
  egress: Type.Optional(
    Type.Object({
      dollars: Type.Number(),
      /** The cost if each worker read everything that it lacks from the under store. */
      copiesDollars: Type.Number(),
      links: Type.Array(
        Type.Object({
          from: Type.String(),
          to: Type.String(),
          /** The source is the under store at `from`. Otherwise, equal ends mean traffic between a region's zones. */
          store: Type.Boolean(),
          bytes: Count,
          dollars: Type.Number(),
        }),
      ),
    }),
  ),
  /** Budgets that the load would exceed, if any. */
  exceeded: Type.Optional(
    Type.Array(Type.Object({ budget: Type.String(), hard: Type.Boolean(), message: Type.String() })),
  ),
  /** Links that the load uses and that have no known price, if any. `egress` leaves out their cost. */
  unpriced: Type.Optional(Type.Array(UnpricedLink)),
  /** The files that the load's selection leaves out. Absent without a selection. */
  skipped: Type.Optional(Type.Object({ files: Count, bytes: Count })),
  /** For a load without a selection: the size of one copy with `weights: "auto"`, if that is smaller. */
  autoBytes: Type.Optional(Count),
  /** Patterns of the selection that match no file, if any. */
  unmatched: Type.Optional(Type.Array(Type.String())),
  /** The expected effect of compression and deltas, if any. The other fields count plain bytes, as an upper bound. */
  encoding: Type.Optional(
    Type.Object({
      ...wireTraffic,
      /** A worker in the store's region that is no target, but caches the files to send them encoded. */
      entryWorker: Type.Optional(WorkerIdSchema),
      /** What an entry worker in `region` would save, and why the plan has none. */
      missed: Type.Optional(
        Type.Object({
          region: Type.String(),
          dollars: Type.Number(),
          reason: oneOf("no-worker", "no-space", "budget"),
        }),
      ),
    }),
  ),
  base: Type.Optional(PlannedBase),
  /** The commit that is loaded, if its store keeps it when `path` moves on. */
  commit: Type.Optional(Type.String()),
  /** For the user: the store does not respond, so the files may be outdated. */
  warning: Type.Optional(Type.String()),
});
export type LoadPlan = Static<typeof LoadPlan>;

/** Progress of a load on one worker. */
export const JobWorkerProgress = Type.Object({
  worker: WorkerIdSchema,
  bytesDone: Count,
  bytesTotal: Count,
  filesDone: Count,
  filesTotal: Count,
  ready: Type.Boolean(),
  /** When it became ready, as the leader saw it. */
  readyMs: Type.Optional(TimeMs),
  originBytes: Count,
});
export type JobWorkerProgress = Static<typeof JobWorkerProgress>;

/** A load's request, progress and result. */
export const JobStatus = Type.Object({
  id: JobIdSchema,
  kind: oneOf("load"),
  path: PathSchema,
  to: Type.String(),
  state: JobState,
  priority: Type.Integer(),
  createdMs: TimeMs,
  startedMs: Type.Optional(TimeMs),
  finishedMs: Type.Optional(TimeMs),
  /** Summed over workers. */
  bytesDone: Count,
  bytesTotal: Count,
  /** Size of one copy of the model. */
  uniqueBytes: Count,
  /** Bytes per second over the last seconds, summed over workers. */
  rate: Type.Number(),
  /** `boundSeconds` / elapsed time; while running, for the completed part. 0 if `boundSeconds` is. */
  efficiency: Type.Number(),
  boundSeconds: Type.Number(),
  etaSeconds: Type.Optional(Type.Number()),
  originBytes: Count,
  /** originBytes / bytes that had to leave the under store; 1 when none had to and none did. */
  originAmplification: Type.Number(),
  workers: Type.Array(JobWorkerProgress),
  failed: Type.Array(JobFailure),
  /** Explains the state, if it is not obvious. */
  reason: Type.Optional(Type.String()),
  /** Absent if the job loads all files. */
  selection: Type.Optional(FileSelection),
  /** The price of its plan, and of direct reads by every worker. Absent if both are 0. */
  plannedDollars: Type.Optional(Type.Number()),
  copiesDollars: Type.Optional(Type.Number()),
  /** The `ErrorCode` of a load that could not be planned. */
  errorCode: Type.Optional(Type.String()),
  /** The traffic between regions so far, a few seconds late. Absent until encoding has saved something. */
  encoding: Type.Optional(WireTraffic),
  /** See `LoadPlan.encoding`. */
  entryWorker: Type.Optional(WorkerIdSchema),
  /** See `LoadPlan.commit`. */
  commit: Type.Optional(Type.String()),
  /** Narrows `errorCode`, e.g. `over-quota` or `model-too-large`. */
  problem: Type.Optional(Type.String()),
  /** An engine waits for the load. Absent for a prefetch. */
  isStart: Type.Optional(Type.Boolean()),
});
export type JobStatus = Static<typeof JobStatus>;
