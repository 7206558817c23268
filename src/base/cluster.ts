/** Public schemas of masters, workers, jobs and models, and the messages between masters and workers. */

import type { Static } from "typebox";
import { EgressBudget } from "./egress/budget.ts";
import { UnpricedLink } from "./egress/egress.ts";
import { FileDescriptor } from "./file.ts";
import { MasterList } from "./masters.ts";
import { LeaseIdSchema, LeaseStatus } from "./models/leases.ts";
import { PlannedBase } from "./models/planned-base.ts";
import { FileSelection } from "./models/selection-schema.ts";
import {
  BlockIndexSchema,
  BytesSchema,
  ClusterIdSchema,
  Count,
  FileVersionIdSchema,
  JobIdSchema,
  MasterIdSchema,
  MountIdSchema,
  oneOf,
  PathSchema,
  PlaceSchema,
  TimeMs,
  Type,
  WorkerIdSchema,
} from "./schema.ts";
import { ArchiveStatus } from "./status/archives.ts";

/** A worker's location and addresses. */
export const WorkerAddress = Type.Object({
  id: WorkerIdSchema,
  place: PlaceSchema,
  /** `host:port` of the data port: HTTP ranges and framed RPC. */
  data: Type.String(),
  /** `host:port` of health, metrics and status. */
  http: Type.String(),
  /** `host:port` of each gateway it serves: `hf`, `files`, `s3`. */
  gateways: Type.Record(Type.String(), Type.String()),
  /** It serves reads, but gets no new data and owns no blocks. */
  draining: Type.Optional(Type.Boolean()),
  /** `host:port` of the data port on additional network interfaces. Transfers use all of them. */
  cards: Type.Optional(Type.Array(Type.String())),
  /** Set by the leader: the worker shares blocks within its zone instead of its region (egress/domains.ts). */
  zoned: Type.Optional(Type.Boolean()),
});
export type WorkerAddress = Static<typeof WorkerAddress>;

/** The live workers, versioned by a master. Workers with the same version agree on each block's owner. */
export const WorkerList = Type.Object({ version: Count, workers: Type.Array(WorkerAddress) });
export type WorkerList = Static<typeof WorkerList>;

/** The fields that workers need about each other. */
export const ListedWorker = Type.Object({
  id: WorkerAddress.properties.id,
  place: WorkerAddress.properties.place,
  data: WorkerAddress.properties.data,
  draining: WorkerAddress.properties.draining,
  cards: WorkerAddress.properties.cards,
  zoned: WorkerAddress.properties.zoned,
});
export type ListedWorker = Static<typeof ListedWorker>;

/** The difference between two worker lists (`listed-workers.ts`). Workers that it does not cover are unchanged. */
export const WorkerListChanges = Type.Object({
  /** Replaces the whole list. */
  whole: Type.Optional(Type.Boolean()),
  /** Partitions that are replaced by their workers in `changed`. */
  parts: Type.Array(Count),
  gone: Type.Array(WorkerIdSchema),
  /** Includes new workers. */
  changed: Type.Array(ListedWorker),
});
export type WorkerListChanges = Static<typeof WorkerListChanges>;

/** `registering`: it is reporting its cache. `lost`: it has been unreachable for several seconds. */
export const WorkerState = oneOf("registering", "live", "draining", "lost");
export type WorkerState = Static<typeof WorkerState>;

/** A worker's bottleneck during transfers: network interface, disks, CPU or the under store. */
export const WorkerLimit = oneOf("card", "disk", "cores", "origin");
export type WorkerLimit = Static<typeof WorkerLimit>;

export const WorkerStatus = Type.Object({
  id: WorkerIdSchema,
  place: PlaceSchema,
  state: WorkerState,
  data: Type.String(),
  http: Type.String(),
  gateways: Type.Record(Type.String(), Type.String()),
  capacityBytes: Count,
  usedBytes: Count,
  /** File versions of which it caches at least one block. */
  files: Count,
  /** Bytes it read from under stores since it started. */
  originBytes: Count,
  lastSeenMs: TimeMs,
  /** Current problems, e.g. `/nvme1: no space, fills stopped`. */
  problems: Type.Array(Type.String()),
  /** It exports READY models as ordinary files (`worker.files`). */
  showsModels: Type.Optional(Type.Boolean()),
  /** Its current bottleneck. Absent if it is mostly idle or nothing is saturated. */
  limit: Type.Optional(WorkerLimit),
  /** Its release. Absent if the responding master runs 0.1.0. */
  version: Type.Optional(Type.String()),
  /** From `worker.labels` and its Kubernetes Node. Absent if it has none. */
  labels: Type.Optional(Type.Record(Type.String(), Type.String({ maxLength: 63 }))),
  /** The part of `usedBytes` that cannot be evicted. */
  keptBytes: Type.Optional(Count),
  /** Bytes per second that it receives from under stores, and from other workers. */
  originRate: Type.Optional(Type.Number()),
  peerRate: Type.Optional(Type.Number()),
});
export type WorkerStatus = Static<typeof WorkerStatus>;

/** A master's status. For masters other than the responding one, as of their last report. */
export const MasterStatus = Type.Object({
  id: MasterIdSchema,
  /** `host:port` for clients and workers; its journal address until it has reported. */
  address: Type.String(),
  role: oneOf("leader", "standby"),
  /** 0 until it has reported. */
  appliedIndex: Count,
  /** Digest of its state at `digestIndex`; empty if unknown. */
  digest: Type.String(),
  digestIndex: Type.Optional(Count),
  /** Entries that are committed and that it has not applied yet. */
  lagEntries: Count,
  /** False: a learner. */
  voter: Type.Boolean(),
  /** `host:port` for journal traffic between masters, if any. */
  journalAddress: Type.Optional(Type.String()),
  http: Type.Optional(Type.String()),
  /** In contact within the last few seconds. */
  reachable: Type.Optional(Type.Boolean()),
  /** The reason why it is not ready, e.g. the other masters refuse its disk. Absent if it is ready. */
  notReady: Type.Optional(Type.String()),
  /** Other known problems, e.g. clock skew. */
  problems: Type.Optional(Type.Array(Type.String())),
  /** It was added but has never joined. Removing it frees its id. */
  awaited: Type.Optional(Type.Boolean()),
  /** Its release. Absent if unknown. */
  version: Type.Optional(Type.String()),
});
export type MasterStatus = Static<typeof MasterStatus>;

/** The cluster's status, as seen by the responding master. */
export const ClusterStatus = Type.Object({
  clusterId: ClusterIdSchema,
  name: Type.String(),
  journal: oneOf("local", "raft", "zookeeper"),
  /** `host:port` for clients; absent if there is no leader. */
  leader: Type.Optional(Type.String()),
  /** Increases with every leader change. */
  term: Count,
  masters: Type.Array(MasterStatus),
  workers: Type.Array(WorkerStatus),
  files: Count,
  directories: Count,
  /** Security warnings for operators, if any. */
  warnings: Type.Optional(Type.Array(Type.String())),
  /** Absent if the responding master runs 0.1.0. */
  featureLevel: Type.Optional(Count),
  /** A higher level that the responding master supports, if any. */
  featureLevelAvailable: Type.Optional(Count),
  /** The nodes that prevent the step to `featureLevelAvailable`, each with its reason. */
  featureLevelBlockers: Type.Optional(Type.Array(Type.String())),
  /** The leader is new and waits for workers to register, so `workers` may be incomplete. */
  awaitsWorkers: Type.Optional(Type.Boolean()),
  /** Pinned repositories that the Hub no longer has, and `hub.*` settings that are not in effect. Since 0.3.0. */
  hubWarnings: Type.Optional(Type.Array(Type.String())),
  /** The backlogs of `workers://` mounts with an archive, if there are any. Since 0.6.0. */
  archives: Type.Optional(Type.Array(ArchiveStatus)),
});
export type ClusterStatus = Static<typeof ClusterStatus>;

/** A step of the cluster's feature level. `to` equals `from` if there was nothing to raise. */
export const FeatureLevelChange = Type.Object({
  from: Count,
  to: Count,
  /** The features that the step turns on. */
  enables: Type.Array(Type.String()),
  /** The oldest release that can run the cluster after the step. */
  oldestRelease: Type.Optional(Type.String()),
});
export type FeatureLevelChange = Static<typeof FeatureLevelChange>;

/** A worker's cached blocks of one file version, or the change since its last report. */
export const Holding = Type.Object({
  id: FileVersionIdSchema,
  blockCount: Count,
  /** The full set (`BlockBitmap.toBytes`). If absent, `added` and `removed` update the last reported set. */
  bitmap: Type.Optional(BytesSchema),
  added: Type.Optional(Type.Array(BlockIndexSchema)),
  removed: Type.Optional(Type.Array(BlockIndexSchema)),
  /** Every block is present, verified and durable. */
  complete: Type.Boolean(),
  /** No block is cached any more. */
  gone: Type.Optional(Type.Boolean()),
  /** Bytes of it read from the under store since the worker started, including failed and repeated reads. */
  originBytes: Count,
  /** The worker does not evict it. */
  pinned: Type.Optional(Type.Boolean()),
});
export type Holding = Static<typeof Holding>;

/** Base files that one file may be a delta against. */
export const baseFilesMax = 4;

/** An order from a master, delivered in sequence on the worker's `attachWorker` stream. */
export const WorkerOrder = Type.Union([
  /** `term` is the master's current term. Workers ignore orders from a leader of an older term. */
  Type.Object({
    kind: Type.Literal("welcome"),
    clusterId: ClusterIdSchema,
    leader: Type.Boolean(),
    term: Type.Optional(Count),
    /** The master has this incarnation's reports before this sequence, and needs only later changes. */
    nextSequence: Type.Optional(Count),
  }),
  Type.Object({ kind: Type.Literal("workers"), list: WorkerList }),
  /** The whole mount table including secrets, because workers read under stores directly. */
  Type.Object({
    kind: Type.Literal("mounts"),
    mounts: Type.Array(
      Type.Object({
        id: MountIdSchema,
        path: PathSchema,
        uri: Type.String(),
        readOnly: Type.Boolean(),
        options: Type.Record(Type.String(), Type.String()),
        /** The mount is rate-limited: a worker needs a lease first (`leaseOrigins`). */
        budgeted: Type.Optional(Type.Boolean()),
        /** The store's location, e.g. `aws/us-east-1` or `internet`. */
        spot: Type.Optional(Type.String()),
        /** The mount has `verify=before-read`. */
        verifiesBeforeRead: Type.Optional(Type.Boolean()),
      }),
    ),
    /** Hard egress budgets. Reads that count against them need an allowance first (`reportEgress`). */
    budgets: Type.Optional(Type.Array(EgressBudget)),
  }),
  /** Fetch these files completely, and report each with `reportLoad`. Idempotent. */
  Type.Object({
    kind: Type.Literal("load"),
    jobId: JobIdSchema,
    priority: Type.Integer({ minimum: 0, maximum: 9 }),
    files: Type.Array(FileDescriptor),
    /** The regions of all workers in this load, if there are several. They fetch cooperatively. */
    domains: Type.Optional(Type.Array(Type.String())),
    /** The load's span, in the form of the HTTP header. */
    traceparent: Type.Optional(Type.String()),
    /** Earlier files, best first, against which a file may arrive as a delta. */
    bases: Type.Optional(
      Type.Array(
        Type.Object({ file: FileVersionIdSchema, bases: Type.Array(FileVersionIdSchema, { maxItems: baseFilesMax }) }),
      ),
    ),
  }),
  Type.Object({ kind: Type.Literal("cancel-load"), jobId: JobIdSchema }),
  Type.Object({ kind: Type.Literal("free"), versions: Type.Array(FileVersionIdSchema) }),
  Type.Object({
    kind: Type.Literal("pin"),
    versions: Type.Array(FileVersionIdSchema),
    pinned: Type.Boolean(),
  }),
  /** Send a full cache report. */
  Type.Object({ kind: Type.Literal("report-all") }),
  /** The master list. Sent by every master. */
  Type.Object({ kind: Type.Literal("masters"), list: MasterList }),
  /** Replaces `workers` if the worker set `takesChanges`: announces a new list by version and checksum. */
  Type.Object({
    kind: Type.Literal("workers-changed"),
    version: Count,
    sum: Type.String(),
    /** The version to which `changes` (`WorkerListChanges`, encoded and deflated) apply. */
    from: Type.Optional(Count),
    changes: Type.Optional(BytesSchema),
  }),
  /** End this lease. Sent only to a worker that has reported it. */
  Type.Object({ kind: Type.Literal("revoke-lease"), id: LeaseIdSchema }),
]);
export type WorkerOrder = Static<typeof WorkerOrder>;

/** `partial`: some files are not on all of their workers; `JobStatus.failed` says which and why. */
export const JobState = oneOf("planning", "running", "succeeded", "partial", "failed", "cancelled");
export type JobState = Static<typeof JobState>;

/** A file that failed to load onto a worker. `code` is an `ErrorCode`. */
export const JobFailure = Type.Object({
  path: PathSchema,
  worker: Type.String(),
  code: Type.String(),
  message: Type.String(),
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
  /** The `ErrorCode` of a load that could not be planned. Since 0.3.0. */
  errorCode: Type.Optional(Type.String()),
  /** The traffic between regions so far, a few seconds late. Absent until encoding has saved something. Since 0.8.0. */
  encoding: Type.Optional(WireTraffic),
  /** See `LoadPlan.encoding`. Since 0.8.0. */
  entryWorker: Type.Optional(WorkerIdSchema),
});
export type JobStatus = Static<typeof JobStatus>;

/** Progress of draining a worker. */
export const DrainStatus = Type.Object({
  worker: WorkerIdSchema,
  /** `drained`: safe to remove. `away`: unreachable. `live`: not being drained. */
  state: oneOf("draining", "drained", "away", "live"),
  startedMs: Type.Optional(TimeMs),
  /** Files that are complete on it and on no remaining worker. */
  files: Count,
  bytes: Count,
  /** Loads that make the copies. */
  jobs: Type.Array(JobIdSchema),
  /** Reasons why the drain is not progressing. */
  problems: Type.Array(Type.String()),
});
export type DrainStatus = Static<typeof DrainStatus>;

/** `READY`: every file of the model, or of a selection that it was loaded with, is complete, verified and durable. */
export const ReadyState = oneOf("READY", "FILLING", "ABSENT");
export type ReadyState = Static<typeof ReadyState>;

/** A model commit that a worker exports as ordinary files. */
export const ShownModel = Type.Object({
  path: PathSchema,
  commit: Type.String(),
  /** On the worker's machine. */
  directory: Type.String(),
  /** A local program has its files open or has hard-linked them, so they are not evicted. */
  inUse: Type.Optional(oneOf("open", "linked")),
  /** `SelectionStatus.subset`, if the directory has only the files of a selection. */
  subset: Type.Optional(Type.String()),
});
export type ShownModel = Static<typeof ShownModel>;

/** A selection of a model's files that is complete on one worker. */
export const SelectionStatus = Type.Object({
  selection: FileSelection,
  /** Identifies the selected files within the commit. */
  subset: Type.String(),
  files: Count,
  bytes: Count,
  /** The directory in which the worker exports exactly these files, if it does. */
  directory: Type.Optional(Type.String()),
  inUse: ShownModel.properties.inUse,
});
export type SelectionStatus = Static<typeof SelectionStatus>;

/** A repository with weights, or the topmost directory that contains some (base/models/model-roots.ts). */
export const ModelStatus = Type.Object({
  path: PathSchema,
  /** The commit of its content: 40 hexadecimal digits. */
  version: Type.String(),
  bytes: Count,
  files: Count,
  places: Type.Array(
    Type.Object({
      worker: WorkerIdSchema,
      place: PlaceSchema,
      state: ReadyState,
      bytes: Count,
      /** The directory in which the worker exports this commit (`worker.files`), if it does. */
      directory: Type.Optional(Type.String()),
      inUse: ShownModel.properties.inUse,
      /** The leases on this model there, including those on its earlier commits. Absent if there are none. */
      leases: Type.Optional(Type.Array(LeaseStatus)),
      /** The complete selections. With these alone the state is READY, but `directory` is absent. */
      selections: Type.Optional(Type.Array(SelectionStatus)),
    }),
  ),
  /** Names of the aliases that point here, if any. */
  aliases: Type.Optional(Type.Array(Type.String())),
  /** The policy that governs it, if any. */
  policy: Type.Optional(Type.String()),
});
export type ModelStatus = Static<typeof ModelStatus>;

/** All files of a directory tree at one moment, like a commit on the Hub. */
export const Revision = Type.Object({
  path: PathSchema,
  /** 40 hexadecimal digits, derived from the files' relative paths, sizes and etags. */
  commit: Type.String(),
  /** Whether it is the directory's current content. */
  current: Type.Boolean(),
  /** `path` is relative to the directory. */
  files: Type.Array(Type.Object({ path: Type.String(), file: FileDescriptor })),
});
export type Revision = Static<typeof Revision>;

const weightsName = /\.(safetensors|gguf|ggml|bin|pt|pth|onnx|h5|msgpack|npz|tflite|ot|mlmodel|engine)$/i;

/** Whether the name is that of a weights file, which makes its directory a model. */
export function isWeightsName(name: string): boolean {
  return weightsName.test(name);
}
