/** Methods for load jobs, drains, the state of models, and leases on exported models. */

import type { Static } from "typebox";
import { TeamName } from "../../base/auth/quotas.ts";
import { DrainStatus } from "../../base/cluster.ts";
import { JobStatus, LoadPlan } from "../../base/jobs.ts";
import { EngineReply, EngineReport, StartReport } from "../../base/models/engine-report.ts";
import { LoadEstimate } from "../../base/models/estimate.ts";
import { FreedBytes } from "../../base/models/freed.ts";
import { LeaseIdSchema, LeaseStatus } from "../../base/models/leases.ts";
import { ModelStatus } from "../../base/models/model-status.ts";
import { Appended, Count, JobIdSchema, PathSchema, Type, WorkerIdSchema } from "../../base/schema.ts";
import { ArchiveStatus } from "../../base/status/archives.ts";
import { MountHealth } from "../../base/status/store-requests.ts";
import { ClusterEvent, ModelSummary, ThroughputSample } from "../../base/status/summaries.ts";
import { Wait } from "../../base/status/waits.ts";
import { Revocations } from "../certificate-schemas.ts";
import { notOverHttp, stream, unary } from "../method.ts";
import { Empty, mutation, PathText, selection, ticket, truncated } from "./fields.ts";

/** Messages are positional, so `selection` comes after the other fields of each. */
const firstLoadFields = {
  path: PathText,
  /** `all`, a number of workers, or a location selector. */
  to: Type.String({ minLength: 1, maxLength: 256 }),
  priority: Type.Optional(Type.Integer({ minimum: 0, maximum: 9 })),
  pin: Type.Optional(Type.Boolean()),
};
const baseFields = {
  /** A model that the targets have cached. Between regions, only the differences from it are sent. */
  base: Type.Optional(PathText),
  /** The commit of `base`, if its directory has been overwritten since. */
  baseCommit: Type.Optional(Type.String({ maxLength: 64 })),
};
/** A listing of the store that began at most this long ago is not repeated. */
const maxListingAgeMs = Type.Optional(Count);
/**
 * An engine waits for the load, so it goes before prefetches. Default: true for a load onto one named worker, without
 * `pin`, at priority 5 or more.
 */
const isStart = Type.Optional(Type.Boolean());
/** Only what the workers with this id, host or address cache. */
const cachedOn = Appended(Type.String({ maxLength: 300 }));
export const LoadRequest = Type.Object({ ...firstLoadFields, selection, ...baseFields, maxListingAgeMs, isStart });
export type LoadRequest = Static<typeof LoadRequest>;

export const jobMethods = {
  planLoad: unary("The plan of a load, without starting it.", LoadRequest, LoadPlan),
  estimate: unary(
    "The seconds and dollars until a model is READY, per worker and region.",
    Type.Object({
      path: PathText,
      to: Type.Optional(firstLoadFields.to),
      selection,
      replicas: Type.Optional(Type.Integer({ minimum: 1, maximum: 1_000_000 })),
      ...baseFields,
    }),
    LoadEstimate,
  ),
  load: unary(
    "Starts a job that loads a model, file or tree into worker caches.",
    Type.Object({ ...firstLoadFields, ...mutation, selection, ...baseFields, maxListingAgeMs, isStart }),
    Type.Object({ job: JobStatus, plan: LoadPlan }),
  ),
  /** The paths of the models whose name contains `search`. Cached models come first. Any master answers. */
  modelPaths: unary(
    "The paths of the models whose name contains a text.",
    Type.Object({ search: Type.Optional(Type.String({ maxLength: 4096 })), worker: cachedOn }),
    Type.Object({ paths: Type.Array(PathText) }),
  ),
  /** The state of some models, counted per region. Any master answers. */
  modelSummaries: unary(
    "The state of some models, counted per region.",
    Type.Object({
      paths: Type.Array(PathText, { maxItems: 100 }),
      withWorkers: Type.Optional(Type.Boolean()),
      worker: cachedOn,
    }),
    Type.Object({ models: Type.Array(ModelSummary) }),
  ),
  /** This master's last hour of throughput, oldest first, and its latest events, newest first. */
  activity: unary(
    "The last hour of throughput, and the latest events.",
    Empty,
    Type.Object({ samples: Type.Array(ThroughputSample), events: Type.Array(ClusterEvent) }),
  ),
  /** Latency, errors and throttling of each mount's under store in the last five minutes. Any master answers. */
  mountHealth: unary(
    "Recent latency, errors and throttling of each mount's under store.",
    Empty,
    Type.Object({ mounts: Type.Array(MountHealth) }),
  ),
  /**
   * The archive backlogs that hold changes at or below a path. A request without `asOf` starts these changes at once.
   * With the `asOf` of its reply, later requests leave out newer changes.
   */
  persist: unary(
    "Starts and reports the copying of changes to archives.",
    Type.Object({ path: PathText, asOf: Type.Optional(Count) }),
    Type.Object({ asOf: Count, archives: Type.Array(ArchiveStatus) }),
  ),
  /** Why readers, loads and rollouts are waiting, most urgent first. `worker` is an id, a host or an address. */
  why: unary(
    "Why readers, loads and rollouts are waiting, most urgent first.",
    Type.Object({
      path: Type.Optional(PathText),
      worker: Type.Optional(Type.String({ maxLength: 300 })),
      job: Type.Optional(JobIdSchema),
      limit: Type.Optional(Count),
      /** Only masters of 0.13.0 read it. Without it, they leave out readers and require a leader. */
      withReaders: Type.Optional(Type.Boolean()),
      /** Only the waits of this client: a pod, an IP address, a caller or the directory of a FUSE mount. */
      client: Type.Optional(Type.String({ maxLength: 500 })),
      /** With `job` and `worker`: this pod waits for that load. The leader remembers it for a while, for `client`. */
      waitingPod: Type.Optional(Type.String({ maxLength: 500 })),
    }),
    Type.Object({ waits: Type.Array(Wait), ...truncated }),
  ),
  free: unary("Evicts a model, file or tree from all workers.", Type.Object({ path: PathText }), FreedBytes),
  jobs: unary(
    "Load jobs, the newest first.",
    Type.Object({ limit: Type.Optional(Count) }),
    Type.Object({ jobs: Type.Array(JobStatus), ...truncated }),
  ),
  job: unary("The status of a load job.", Type.Object({ id: JobIdSchema }), JobStatus),
  watchJob: stream(
    "Follows a load job to its end.",
    Type.Object({ id: JobIdSchema, intervalMs: Type.Optional(Count) }),
    JobStatus,
  ),
  cancelJob: unary("Cancels a load job. What it has loaded stays cached.", Type.Object({ id: JobIdSchema }), JobStatus),
  retryJob: unary("Restarts a load job that failed.", Type.Object({ id: JobIdSchema }), JobStatus),
  /** Drains a worker, or returns it to service (`cancel`). Calling it again reports progress. */
  drain: unary(
    "Drains a worker, or returns it to service.",
    Type.Object({ worker: WorkerIdSchema, cancel: Type.Optional(Type.Boolean()) }),
    DrainStatus,
  ),
  /** Declares a worker gone for good: once it stops responding, it is removed instead of being listed as lost. */
  forgetWorker: unary(
    "Declares a worker gone for good, and revokes its certificate.",
    Type.Object({ worker: WorkerIdSchema, keepCertificate: Appended(Type.Boolean()) }),
    Type.Object({ wasKnown: Type.Boolean(), certificates: Type.Optional(Revocations) }),
  ),
  drains: unary("The workers that are draining or drained.", Empty, Type.Object({ drains: Type.Array(DrainStatus) })),
  models: unary(
    "Models and their state on each worker.",
    Type.Object({
      path: Type.Optional(PathText),
      limit: Type.Optional(Count),
      /** Only models that are READY on this worker, with only this worker's entry. */
      readyOn: Type.Optional(WorkerIdSchema),
      /** Sizes, states and directories refer to the selected files. */
      selection,
      /** The `next` of the previous page. */
      after: Type.Optional(PathText),
      /** Of a model with many versions, only the newest and the cached ones. */
      isRecent: Type.Optional(Type.Boolean()),
      worker: cachedOn,
      /** Adds the last use and the protection of each copy. */
      withUse: Appended(Type.Boolean()),
    }),
    Type.Object({
      models: Type.Array(ModelStatus),
      /** Present if more models follow: the `after` of the next page. */
      next: Type.Optional(PathText),
    }),
  ),

  // Leases on exported models (docs/formats/leases.md).
  leases: unary(
    "The leases on model directories.",
    Type.Object({ path: Type.Optional(PathText), worker: Type.Optional(WorkerIdSchema) }),
    Type.Object({ leases: Type.Array(LeaseStatus) }),
  ),
  /** Returns what the worker's `acquireLease` needs: its data port, the path with aliases resolved, and a ticket. */
  prepareLease: unary(
    "What a client needs to ask a worker for a lease. Without the SDK, use /api/v1/leases/acquire.",
    Type.Object({
      path: PathText,
      worker: WorkerIdSchema,
      isPermanent: Type.Boolean(),
      /** Counts only if the caller has no team, like the CSI driver. */
      team: Type.Optional(TeamName),
    }),
    Type.Object({
      path: PathSchema,
      address: Type.String(),
      isPermanent: Type.Boolean(),
      ...ticket,
      owner: Type.Optional(Type.String()),
      team: Type.Optional(TeamName),
    }),
  ),
  /** Replies when the worker has ended the lease. */
  revokeLease: unary(
    "Ends a lease by its id, although its holder may still read the files.",
    Type.Object({ id: LeaseIdSchema }),
    LeaseStatus,
  ),
  /** For `run --reload`, like the following. */
  reportEngine: unary(notOverHttp, EngineReport, EngineReply),
  /** Replies when the alias no longer has this tag, or after some seconds. */
  awaitAlias: unary(
    notOverHttp,
    Type.Object({
      path: PathText,
      alias: Type.String({ maxLength: 64 }),
      tag: Type.Optional(Type.String({ maxLength: 200 })),
    }),
    Type.Object({ tag: Type.String() }),
  ),
  /** For plain `run`. */
  reportStart: unary(notOverHttp, StartReport, Type.Object({})),
};
