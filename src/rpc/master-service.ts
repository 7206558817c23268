/**
 * RPC contract of the master, for clients (namespace, data locations, jobs, models, status) and workers (registration,
 * cache reports). Mutations carry `origin` (session and sequence) and may carry `requestId`, so a retry is applied once
 * across any failover. Paths in requests are plain strings that the master parses.
 */

import type { Static } from "typebox";
import type { RecordedEntry } from "../base/auth/audit.ts";
import {
  ClusterStatus,
  DrainStatus,
  FeatureLevelChange,
  Holding,
  JobStatus,
  LoadPlan,
  MasterStatus,
  ModelStatus,
  Revision,
  ShownModel,
  WorkerAddress,
  WorkerLimit,
  WorkerList,
  WorkerOrder,
  WorkerStatus,
} from "../base/cluster.ts";
import { ClusterLink } from "../base/cluster-chain.ts";
import { BudgetAllowance, BudgetDemand, BudgetStatus, EgressBudget } from "../base/egress/budget.ts";
import { EgressGrouping, EgressReport, EgressStatement } from "../base/egress/egress.ts";
import { Attributes, ContentDigest, FileDescriptor, FileKind, FileStatus, MountInfo, TtlAction } from "../base/file.ts";
import { MasterList } from "../base/masters.ts";
import { Alias } from "../base/models/aliases.ts";
import { LoadEstimate } from "../base/models/estimate.ts";
import { HubSettings } from "../base/models/hub-settings.ts";
import { LeaseIdSchema, LeaseStatus, workerLeasesMax } from "../base/models/leases.ts";
import {
  firstPolicyFields,
  laterPolicyFields,
  Policy,
  PolicyPlan,
  PolicyStatus,
  StoredPolicy,
  VersionStatus,
} from "../base/models/policies.ts";
import { FileSelection } from "../base/models/selection-schema.ts";
import { OriginDemand, OriginLease } from "../base/origin-lease.ts";
import {
  BytesSchema,
  ClusterIdSchema,
  Count,
  FileVersionIdSchema,
  InodeIdSchema,
  JobIdSchema,
  MountIdSchema,
  oneOf,
  PathSchema,
  SessionIdSchema,
  TimeMs,
  Type,
  WorkerIdSchema,
  withHeldPosition,
} from "../base/schema.ts";
import { StagedUploads } from "../base/staged-uploads.ts";
import { ClusterEvent, ModelSummary, ThroughputSample } from "../base/status/summaries.ts";
import { Wait } from "../base/status/waits.ts";
import {
  AccessChange,
  AccessChangeOptions,
  AccessState,
  CredentialSchema,
  IdentificationSchema,
} from "./access-schemas.ts";
import { AccessUpdates } from "./access-updates.ts";
import { LogLevelChange, LogLevelStatus, NodeReport, WantedLogLevel } from "./diagnostics-schemas.ts";
import { HookName, HookStatus, HookTest, NewHook, StoreLook, storeLooksMax } from "./hook-schemas.ts";
import { BackupItem, JournalMoveSchema, JournalStatusSchema, MoveReportSchema } from "./journal-schemas.ts";
import { bytes, service, stream, unary } from "./method.ts";
import { PriceChange, PriceState, PriceTableSchema } from "./price-schemas.ts";

const PathText = Type.String({ minLength: 1, maxLength: 4096 });
const Empty = Type.Object({});
const MasterIdText = Type.String({ minLength: 1, maxLength: 63 });
const AddressText = Type.String({ minLength: 1, maxLength: 300 });
/** `changed` is false if the membership was already as requested. */
const MembershipReply = Type.Object({ changed: Type.Boolean() });

/** Identifies a mutation by client session and sequence number. The state retains results above `acknowledged`. */
export const Origin = Type.Object({
  sessionId: SessionIdSchema,
  /** From 1, one per mutation, never reused with other arguments. */
  sequence: Count,
  /** Every result up to here has reached the client and may be forgotten. */
  acknowledged: Count,
});
export type Origin = Static<typeof Origin>;

const mutation = {
  origin: Type.Optional(Origin),
  /** Unique in the cluster; remembered for at least 10 minutes. */
  requestId: Type.Optional(Type.String({ minLength: 1, maxLength: 128 })),
};

/** Required freshness of the state that serves a read. See `ReadOptions`. */
export const Consistency = oneOf("linearizable", "stale", "local");
export type Consistency = Static<typeof Consistency>;
const read = {
  consistency: Type.Optional(Consistency),
  /** For `stale`: the maximum age of the state. The masters have a default. */
  maxStaleMs: Type.Optional(Count),
};
export type ReadOptions = { readonly consistency?: Consistency; readonly maxStaleMs?: number };

/** Freshness of a read with relaxed consistency, which saw the state as of `appliedIndex`. */
const ReadInfo = Type.Object({
  appliedIndex: Count,
  /** The state included every change acknowledged up to this long ago. Absent if unknown. */
  staleMs: Type.Optional(Count),
});
export type ReadInfo = Static<typeof ReadInfo>;
const readInfo = { read: Type.Optional(ReadInfo) };

/** Identifies a worker list. If the request's tag is still current, the reply repeats it and sends an empty list. */
const workersTag = { workersTag: Type.Optional(Type.String({ maxLength: 256 })) };
/** With access control on: the ticket that workers require from readers of this content (tickets.ts). */
const ticket = { ticket: Type.Optional(Type.String()) };

/** The inode that a mutation created or changed. */
export const InodeRef = Type.Object({ inodeId: InodeIdSchema, version: Count, contentVersion: Count });
export type InodeRef = Static<typeof InodeRef>;

const writeTarget = {
  path: PathText,
  /** Creates missing parents. Default true. */
  recursive: Type.Optional(Type.Boolean()),
  /** Fails with `already-exists` if the file exists. */
  exclusive: Type.Optional(Type.Boolean()),
  /** Fails with `version-mismatch` unless the file has this etag or entity tag; `*` matches any file. */
  ifEtag: Type.Optional(Type.String({ maxLength: 1024 })),
  /** An ancestor that the write does not create. Fails with `not-found` if it is missing. */
  within: Type.Optional(PathText),
};
const StagedWriteRef = Type.Object({ path: PathText, id: FileVersionIdSchema });

const selection = Type.Optional(FileSelection);
/** Messages are positional, so `selection` comes after the other fields of each. */
const firstLoadFields = {
  path: PathText,
  /** `all`, a number of workers, or a location selector. */
  to: Type.String({ minLength: 1, maxLength: 256 }),
  priority: Type.Optional(Type.Integer({ minimum: 0, maximum: 9 })),
  pin: Type.Optional(Type.Boolean()),
};
export const LoadRequest = Type.Object({ ...firstLoadFields, selection });
export type LoadRequest = Static<typeof LoadRequest>;

/** Progress of an under store scan. `done` marks the final message. */
export const SyncProgress = Type.Object({
  directories: Count,
  files: Count,
  added: Count,
  changed: Count,
  removed: Count,
  /** Names that the namespace cannot express, e.g. `a//b`. */
  skipped: Count,
  done: Type.Boolean(),
});
export type SyncProgress = Static<typeof SyncProgress>;

/** One applied change, for watchers. */
export const ChangeEvent = Type.Object({
  /** Index of the log entry; `watch` can resume from it. */
  index: Count,
  timeMs: TimeMs,
  /** `created`, `completed`, `changed`, `removed`, `renamed`, `mounted`, `unmounted`. */
  kind: Type.String(),
  path: PathSchema,
  /** For `renamed`: the new path. */
  to: Type.Optional(PathSchema),
  inodeId: Type.Optional(InodeIdSchema),
});
export type ChangeEvent = Static<typeof ChangeEvent>;

/** The file that `create` created or found. */
export const CreatedFile = Type.Object({
  inodeId: InodeIdSchema,
  version: Count,
  contentVersion: Count,
  /** False: it existed (and `exclusive` was not asked for). */
  created: Type.Boolean(),
  /** For writing: where the bytes go. */
  target: Type.Optional(
    Type.Object({
      mountId: MountIdSchema,
      key: Type.String(),
      ticket: Type.Optional(Type.String()),
      /** The mount has no under store: uploaded bytes become visible only through `complete`. */
      hasNoStore: Type.Optional(Type.Boolean()),
    }),
  ),
});
export type CreatedFile = Static<typeof CreatedFile>;

/** The current content of a file, and the live workers that cache blocks of it. */
export const FileLocation = Type.Object({
  file: FileDescriptor,
  holders: Type.Array(Type.Object({ worker: WorkerAddress, blocks: Count, bytes: Count, complete: Type.Boolean() })),
  ...readInfo,
});
export type FileLocation = Static<typeof FileLocation>;

/** Totals of a `free` over all workers, and the files that it skipped because they are pinned or being loaded. */
export const FreedBytes = Type.Object({
  files: Count,
  bytes: Count,
  skippedPinned: Count,
  skippedLoading: Type.Optional(Count),
  /** Files that a program has open or has hard-linked on a worker. They are freed when that use ends. */
  skippedInUse: Type.Optional(Count),
  /** Files of models that are leased on a worker. They are freed when the last lease ends. */
  skippedLeased: Type.Optional(Count),
});
export type FreedBytes = Static<typeof FreedBytes>;

/** A new checkpoint of the state as of `index`. */
export const CheckpointResult = Type.Object({ index: Count, bytes: Count, durationMs: Type.Number() });
export type CheckpointResult = Static<typeof CheckpointResult>;

/** Result of verifying the whole journal. `findings` is empty when `ok`. */
export const JournalVerification = Type.Object({
  ok: Type.Boolean(),
  entries: Count,
  bytes: Count,
  digest: Type.String(),
  findings: Type.Array(Type.String()),
});
export type JournalVerification = Static<typeof JournalVerification>;

/** The members known to the responding master. `removed` lists former ids, which cannot be reused. */
export const MemberList = Type.Object({
  clusterId: ClusterIdSchema,
  members: Type.Array(MasterStatus),
  removed: Type.Optional(Type.Array(Type.String())),
  commitIndex: Count,
});
export type MemberList = Static<typeof MemberList>;

/** Software, clocks and disk of the responding master. `http` is the `host:port` of its status page. */
export const ServerInfo = Type.Object({
  version: Type.String(),
  node: Type.String(),
  startedMs: TimeMs,
  wallMs: TimeMs,
  http: Type.String(),
  directory: Type.String(),
  freeBytes: Count,
  /** Cluster time, with which new entries are stamped. */
  clusterMs: Type.Optional(TimeMs),
  /** This master's settings for model names. Since 0.3.0. */
  hub: Type.Optional(HubSettings),
});
export type ServerInfo = Static<typeof ServerInfo>;

const AuditRequest = Type.Object({
  caller: Type.Optional(Type.String({ maxLength: 1024 })),
  /** A substring of the target. */
  target: Type.Optional(Type.String({ maxLength: 4096 })),
  action: Type.Optional(Type.String({ maxLength: 64 })),
  refused: Type.Optional(Type.Boolean()),
  sinceMs: Type.Optional(TimeMs),
  limit: Type.Integer({ minimum: 1, maximum: 10_000 }),
});

/** As `RecordedEntry` of base/auth/audit.ts. */
const AuditedEntry = Type.Unsafe<RecordedEntry>(
  Type.Object({
    time: Type.String(),
    caller: Type.String(),
    from: Type.String(),
    door: Type.String(),
    action: Type.String(),
    target: Type.String(),
    outcome: Type.String(),
    allowed: Type.Boolean(),
  }),
);

export const SecretKeysRequest = Type.Object({
  step: oneOf("report", "make", "share", "take", "use", "seal", "forget"),
  to: Type.Optional(Type.String({ maxLength: 100 })),
  parcel: Type.Optional(Type.String({ maxLength: 65_536 })),
  id: Type.Optional(Type.String({ maxLength: 100 })),
});
export type SecretKeysRequest = Static<typeof SecretKeysRequest>;

/** A master's secret keys (active key first), and how many mounts are encrypted by it, by older keys, or not at all. */
export const SecretKeysReport = Type.Object({
  ids: Type.Array(Type.String()),
  /** The recipient address for which other masters wrap keys. */
  address: Type.String(),
  sealed: Count,
  sealedByOthers: Count,
  plain: Count,
  /** For `make`: the id of the new key. */
  made: Type.Optional(Type.String()),
  /** For `share`: the wrapped keys. */
  parcel: Type.Optional(Type.String()),
  /** S3 access keys, whose secrets are also encrypted, and how many of them use an older key. */
  accessKeys: Type.Optional(Count),
  accessKeysByOthers: Type.Optional(Count),
  /** Webhooks with encrypted secrets, and how many of them use an older key. */
  hooks: Type.Optional(Count),
  hooksByOthers: Type.Optional(Count),
});
export type SecretKeysReport = Static<typeof SecretKeysReport>;

/**
 * - `history`: start at the oldest checkpoint instead of the newest.
 * - `local`: accept this master's log if no leader can confirm that it is complete.
 * - `stateOnly`: send only a fresh checkpoint.
 */
export const BackupRequest = Type.Object({
  history: Type.Optional(Type.Boolean()),
  local: Type.Optional(Type.Boolean()),
  stateOnly: Type.Optional(Type.Boolean()),
});
export type BackupRequest = Static<typeof BackupRequest>;

/** Maximum number of models that a worker reports as exported files. */
export const shownModelsMax = 10_000;

const LeaseHolder = Type.String({ minLength: 1, maxLength: 200 });

export const masterService = service("headpond.master", 1, {
  // Sessions.
  openSession: unary(
    "openSession",
    Type.Object({ client: Type.String({ maxLength: 256 }) }),
    Type.Object({ sessionId: SessionIdSchema, expiresAfterMs: Count }),
  ),
  keepSession: unary(
    "keepSession",
    Type.Object({ sessionId: SessionIdSchema, acknowledged: Count }),
    Type.Object({ expiresAfterMs: Count }),
  ),
  closeSession: unary("closeSession", Type.Object({ sessionId: SessionIdSchema }), Empty),

  // Namespace changes.
  create: unary(
    "create",
    Type.Object({
      path: PathText,
      /** Fail with `already-exists` if the file exists. */
      exclusive: Type.Optional(Type.Boolean()),
      /** Create missing parents. */
      recursive: Type.Optional(Type.Boolean()),
      mode: Type.Optional(Count),
      attributes: Type.Optional(Attributes),
      /** Under a mount: data follows, and the file stays incomplete until `complete`. Absent: an empty file. */
      forWriting: Type.Optional(Type.Boolean()),
      ...mutation,
    }),
    CreatedFile,
  ),
  complete: unary(
    "complete",
    Type.Object({
      inodeId: InodeIdSchema,
      contentVersion: Count,
      sizeBytes: Count,
      etag: Type.String({ maxLength: 1024 }),
      modifiedMs: TimeMs,
      digest: Type.Optional(ContentDigest),
      ...mutation,
    }),
    InodeRef,
  ),
  /**
   * Undoes a `create` for writing. The caller guarantees that none of its bytes can still reach the under store.
   * Idempotent; has no effect once the content is complete.
   */
  abandon: unary("abandon", Type.Object({ inodeId: InodeIdSchema, contentVersion: Count }), Empty),
  /**
   * Begins a staged write (docs/internals/writes.md). The conditions only let it fail early. Throws `unsupported` if the
   * client must use `create` and `complete` instead. A repeated request begins another write; the unused one expires.
   */
  beginWrite: unary(
    "beginWrite",
    Type.Object({ ...writeTarget, sizeBytes: Type.Optional(Count) }),
    Type.Object({
      id: FileVersionIdSchema,
      mountId: MountIdSchema,
      key: Type.String(),
      /** The write is aborted unless it is renewed within this time. */
      leaseMs: Count,
      /** Names the staged object in the under store; absent for `workers://`. */
      handle: Type.Optional(Type.String()),
      ...ticket,
      /** For `workers://`, if some workers are too full for the file: some that are not. */
      workersWithSpace: Type.Optional(Type.Array(WorkerIdSchema)),
    }),
  ),
  /** `isOpen` is false if the write was aborted or has ended. */
  renewWrite: unary("renewWrite", StagedWriteRef, Type.Object({ isOpen: Type.Boolean() })),
  /** Atomically evaluates the conditions and replaces the content. Repeats the fields of the worker's response. */
  commitWrite: unary(
    "commitWrite",
    Type.Object({
      id: FileVersionIdSchema,
      sizeBytes: Count,
      sha256: Type.String({ pattern: "^[0-9a-f]{64}$" }),
      etag: Type.String({ maxLength: 1024 }),
      modifiedMs: TimeMs,
      ...writeTarget,
      receipt: Type.Optional(Type.String({ maxLength: 768 * 1024 })),
      /** Stored with the content (base/content-metadata.ts). */
      metadata: Type.Optional(Type.Record(Type.String(), Attributes)),
      ...mutation,
    }),
    Type.Object({ ...InodeRef.properties, sizeBytes: Count, etag: Type.String() }),
  ),
  /** No effect if the write is committed or being published. Can be repeated. */
  abortWrite: unary("abortWrite", StagedWriteRef, Empty),
  mkdir: unary(
    "mkdir",
    Type.Object({
      path: PathText,
      recursive: Type.Optional(Type.Boolean()),
      mode: Type.Optional(Count),
      attributes: Type.Optional(Attributes),
      ...mutation,
    }),
    InodeRef,
  ),
  remove: unary(
    "remove",
    Type.Object({
      path: PathText,
      recursive: Type.Optional(Type.Boolean()),
      ...mutation,
      /** Refuse anything else: `is-a-directory`, `not-a-directory`. */
      expect: Type.Optional(FileKind),
      ifVersion: Type.Optional(Count),
      /** Refuse a directory that was created explicitly or has settings: `version-mismatch`. */
      ifImplicit: Type.Optional(Type.Boolean()),
    }),
    Empty,
  ),
  rename: unary(
    "rename",
    Type.Object({
      from: PathText,
      to: PathText,
      /** Default true. */
      replace: Type.Optional(Type.Boolean()),
      ...mutation,
    }),
    InodeRef,
  ),
  setAttributes: unary(
    "setAttributes",
    Type.Object({
      path: PathText,
      set: Type.Optional(Attributes),
      remove: Type.Optional(Type.Array(Type.String(), { maxItems: 1000 })),
      mode: Type.Optional(Count),
      owner: Type.Optional(Type.String({ maxLength: 256 })),
      group: Type.Optional(Type.String({ maxLength: 256 })),
      modifiedMs: Type.Optional(TimeMs),
      ifVersion: Type.Optional(Count),
      ...mutation,
    }),
    InodeRef,
  ),
  pin: unary("pin", Type.Object({ path: PathText, pinned: Type.Boolean(), ...mutation }), InodeRef),
  ttl: unary(
    "ttl",
    Type.Object({
      path: PathText,
      /** Counted from now. Absent: remove the TTL. */
      ttlMs: Type.Optional(Count),
      action: Type.Optional(TtlAction),
      ...mutation,
    }),
    InodeRef,
  ),
  replicas: unary("replicas", Type.Object({ path: PathText, min: Count, max: Count, ...mutation }), InodeRef),
  mount: unary(
    "mount",
    Type.Object({
      path: PathText,
      uri: Type.String({ minLength: 1, maxLength: 4096 }),
      readOnly: Type.Optional(Type.Boolean()),
      options: Type.Optional(Type.Record(Type.String(), Type.String())),
      ...mutation,
      /** Replace the options of the automatic Hub mount, unless the masters' settings define them. Since 0.3.0. */
      replaces: Type.Optional(Type.Boolean()),
    }),
    MountInfo,
  ),
  /** `force`: unmount even if files below it have no other copy or are being changed. */
  unmount: unary("unmount", Type.Object({ path: PathText, ...mutation, force: Type.Optional(Type.Boolean()) }), Empty),
  /**
   * Detects mount cycles. A cluster that mounts `path` of this one calls it, and it follows further cluster mounts
   * there. Returns this cluster's identity. Throws `invalid` with `details.clusters` if the chain leads back to a
   * cluster in `passed` or is too long.
   */
  checkChain: unary(
    "checkChain",
    Type.Object({ path: PathText, passed: Type.Array(ClusterLink, { maxItems: 64 }) }),
    ClusterLink,
  ),

  // Namespace reads.
  stat: unary("stat", Type.Object({ path: PathText, ...read }), Type.Object({ status: FileStatus, ...readInfo })),
  /** Children in UTF-8 name order, or the whole tree depth first. Paged by the stream's flow control. */
  list: stream(
    "list",
    Type.Object({
      path: PathText,
      recursive: Type.Optional(Type.Boolean()),
      afterName: Type.Optional(Type.String()),
      limit: Type.Optional(Count),
      ...read,
    }),
    Type.Object({ entries: Type.Array(FileStatus), ...readInfo }),
  ),
  mounts: unary("mounts", Type.Object(read), Type.Object({ mounts: Type.Array(MountInfo), ...readInfo })),
  /** Any master. Namespace changes from `fromIndex` (default: now). Throws `compacted` if they are gone. */
  watch: stream(
    "watch",
    Type.Object({ path: PathText, fromIndex: Type.Optional(Count) }),
    Type.Object({ events: Type.Array(ChangeEvent), index: Count }),
  ),
  sync: stream("sync", Type.Object({ path: PathText, recursive: Type.Optional(Type.Boolean()) }), SyncProgress),

  // Data locations.
  open: unary(
    "open",
    Type.Object({
      path: PathText,
      ...read,
      ...workersTag,
      /** Asks for a read lease for this holder of `readLeaseRecalls`. */
      leaseHolder: Type.Optional(LeaseHolder),
    }),
    Type.Object({
      file: FileDescriptor,
      holders: Type.Array(WorkerIdSchema),
      workers: WorkerList,
      ...readInfo,
      ...workersTag,
      ...ticket,
      /** Of the file that has this content, as in its status. */
      metadata: Type.Optional(Type.Object({ attributes: Attributes, contentVersion: Count })),
      /** The reply may be cached for this long after the request was sent, or until it is recalled. */
      leaseMs: Type.Optional(Count),
    }),
  ),
  /**
   * Registers a holder of read leases with the leader. The first item assigns its id, and each later one lists opened
   * paths whose cached replies it must drop. `replaces` is its previous id, all of whose replies it has dropped.
   */
  readLeaseRecalls: stream(
    "readLeaseRecalls",
    Type.Object({ replaces: Type.Optional(LeaseHolder) }),
    Type.Object({ holder: LeaseHolder, sequence: Count, paths: Type.Array(PathText) }),
  ),
  /** Confirms the recalls up to `sequence`. */
  releaseReadLeases: unary("releaseReadLeases", Type.Object({ holder: LeaseHolder, sequence: Count }), Empty),
  describe: unary(
    "describe",
    Type.Object({ id: FileVersionIdSchema, ...read }),
    withHeldPosition(
      Type.Object({
        file: FileDescriptor,
        holders: Type.Array(WorkerIdSchema),
        ...readInfo,
        ...ticket,
        /** Other sources of the same bytes. */
        places: Type.Optional(Type.Array(FileDescriptor)),
      }),
      2,
      {},
    ),
  ),
  /** The workers that cache any part of each version. Uncached versions are omitted. */
  holders: unary(
    "holders",
    Type.Object({ ids: Type.Array(FileVersionIdSchema, { maxItems: 1000 }), ...read }),
    Type.Object({
      held: Type.Array(Type.Object({ id: FileVersionIdSchema, workers: Type.Array(WorkerIdSchema) })),
      ...readInfo,
    }),
  ),
  location: unary("location", Type.Object({ path: PathText, ...read }), FileLocation),
  workers: unary("workers", Type.Object(workersTag), Type.Object({ ...WorkerList.properties, ...workersTag })),
  /**
   * Asks the mount's under store whether `token` may list or read a path. Throws `unauthenticated`, `denied` or
   * `not-found`. `notes` holds the store's metadata about the path.
   */
  authorize: unary(
    "authorize",
    Type.Object({
      path: PathText,
      token: Type.Optional(Type.String({ maxLength: 4096 })),
      to: oneOf("names", "bytes"),
      /** The mount's own token suffices too, as it does for loads. Since 0.3.0. */
      orMount: Type.Optional(Type.Boolean()),
      /** Also return the branches and tags of a Hub repository. Since 0.3.0. */
      withRefs: Type.Optional(Type.Boolean()),
    }),
    Type.Object({
      notes: Type.Record(Type.String(), Type.String()),
      refs: Type.Optional(Type.Array(Type.Object({ ref: Type.String(), commit: Type.String() }))),
    }),
  ),
  /** Checks that the under store really serves the content `etag` at a path, with the digest that it advertises. */
  confirm: unary(
    "confirm",
    Type.Object({ path: PathText, etag: Type.String({ maxLength: 1024 }) }),
    Type.Object({ isThere: Type.Boolean() }),
  ),
  /** The files of a tree now (`main`, `HEAD`) or at a retained commit. Throws `not-found` otherwise. */
  revision: unary(
    "revision",
    Type.Object({
      path: PathText,
      revision: Type.String({ maxLength: 256 }),
      /** A commit whose file list the client already has. */
      known: Type.Optional(Type.String({ maxLength: 256 })),
      /** Lists only the selected files. The commit is that of the whole tree. */
      selection,
    }),
    Type.Object({
      ...Revision.properties,
      /** The commit equals `known`, and `files` is empty. */
      unchanged: Type.Optional(Type.Boolean()),
    }),
  ),

  // Jobs and models.
  planLoad: unary("planLoad", LoadRequest, LoadPlan),
  /** The time and cost until a model is READY, per worker and region. */
  estimate: unary(
    "estimate",
    Type.Object({
      path: PathText,
      to: Type.Optional(firstLoadFields.to),
      selection,
      replicas: Type.Optional(Type.Integer({ minimum: 1, maximum: 1_000_000 })),
    }),
    LoadEstimate,
  ),
  load: unary(
    "load",
    Type.Object({ ...firstLoadFields, ...mutation, selection }),
    Type.Object({ job: JobStatus, plan: LoadPlan }),
  ),
  /** The paths of the models whose name contains `search`. Cached models come first. Any master answers. */
  modelPaths: unary(
    "modelPaths",
    Type.Object({ search: Type.Optional(Type.String({ maxLength: 4096 })) }),
    Type.Object({ paths: Type.Array(PathText) }),
  ),
  /** The state of some models, counted per region. Any master answers. */
  modelSummaries: unary(
    "modelSummaries",
    Type.Object({ paths: Type.Array(PathText, { maxItems: 100 }), withWorkers: Type.Optional(Type.Boolean()) }),
    Type.Object({ models: Type.Array(ModelSummary) }),
  ),
  /** This master's last hour of throughput, oldest first, and its latest events, newest first. */
  activity: unary(
    "activity",
    Empty,
    Type.Object({ samples: Type.Array(ThroughputSample), events: Type.Array(ClusterEvent) }),
  ),
  /** Why loads and rollouts are waiting, most urgent first. `worker` is an id, a host or an address. Since 0.3.0. */
  why: unary(
    "why",
    Type.Object({
      path: Type.Optional(PathText),
      worker: Type.Optional(Type.String({ maxLength: 300 })),
      job: Type.Optional(JobIdSchema),
      limit: Type.Optional(Count),
    }),
    Type.Object({ waits: Type.Array(Wait) }),
  ),
  free: unary("free", Type.Object({ path: PathText }), FreedBytes),
  jobs: unary("jobs", Type.Object({ limit: Type.Optional(Count) }), Type.Object({ jobs: Type.Array(JobStatus) })),
  job: unary("job", Type.Object({ id: JobIdSchema }), JobStatus),
  watchJob: stream("watchJob", Type.Object({ id: JobIdSchema, intervalMs: Type.Optional(Count) }), JobStatus),
  cancelJob: unary("cancelJob", Type.Object({ id: JobIdSchema }), JobStatus),
  retryJob: unary("retryJob", Type.Object({ id: JobIdSchema }), JobStatus),
  /** Drains a worker, or returns it to service (`cancel`). Calling it again reports progress. */
  drain: unary("drain", Type.Object({ worker: WorkerIdSchema, cancel: Type.Optional(Type.Boolean()) }), DrainStatus),
  /** Declares a worker gone for good: once it stops responding, it is removed instead of being listed as lost. */
  forgetWorker: unary(
    "forgetWorker",
    Type.Object({ worker: WorkerIdSchema }),
    Type.Object({ wasKnown: Type.Boolean() }),
  ),
  drains: unary("drains", Empty, Type.Object({ drains: Type.Array(DrainStatus) })),
  models: unary(
    "models",
    Type.Object({
      path: Type.Optional(PathText),
      limit: Type.Optional(Count),
      /** Only models that are READY on this worker, with only this worker's entry. */
      readyOn: Type.Optional(WorkerIdSchema),
      /** Sizes, states and directories refer to the selected files. */
      selection,
    }),
    Type.Object({ models: Type.Array(ModelStatus) }),
  ),

  // Leases on exported models (docs/formats/leases.md).
  leases: unary(
    "leases",
    Type.Object({ path: Type.Optional(PathText), worker: Type.Optional(WorkerIdSchema) }),
    Type.Object({ leases: Type.Array(LeaseStatus) }),
  ),
  /** Returns what the worker's `acquireLease` needs: its data port, the path with aliases resolved, and a ticket. */
  prepareLease: unary(
    "prepareLease",
    Type.Object({ path: PathText, worker: WorkerIdSchema, isPermanent: Type.Boolean() }),
    Type.Object({ path: PathSchema, address: Type.String(), isPermanent: Type.Boolean(), ...ticket }),
  ),
  /** Replies when the worker has ended the lease. */
  revokeLease: unary("revokeLease", Type.Object({ id: LeaseIdSchema }), LeaseStatus),

  /** Checks that the caller may measure workers, and returns the ticket for their `bench…` methods. */
  prepareBench: unary("prepareBench", Empty, Type.Object({ ...ticket })),

  // Diagnostics of the responding master, which need not be the leader.
  logLevel: unary("logLevel", Empty, LogLevelStatus),
  setLogLevel: unary("setLogLevel", LogLevelChange, LogLevelStatus),
  nodeReport: unary("nodeReport", Empty, NodeReport),
  /** Returns the ticket with which workers set `level`, or without one, show their level and report. */
  prepareDiagnostics: unary(
    "prepareDiagnostics",
    Type.Object({ level: Type.Optional(WantedLogLevel) }),
    Type.Object({ ...ticket, level: Type.Optional(WantedLogLevel) }),
  ),

  // Model versions.
  /** Aliases at or below `path`, and those of the model at `path`. */
  aliases: unary(
    "aliases",
    Type.Object({
      path: Type.Optional(PathText),
      /** Maximum history entries per alias, keeping the newest. Absent: all. */
      historyMax: Type.Optional(Count),
    }),
    Type.Object({ aliases: Type.Array(Alias) }),
  ),
  /** Atomically points an alias (`/models/acme/chat@prod`) at a version. Idempotent. */
  setAlias: unary(
    "setAlias",
    Type.Object({
      path: PathText,
      /** A directory with a model, or another alias. */
      target: PathText,
      /** An earlier commit of `target` (at least 7 digits). Absent: its current content. */
      commit: Type.Optional(Type.String({ maxLength: 64 })),
      /** Switch only if the alias has this version; 0 requires that it does not exist. */
      ifVersion: Type.Optional(Count),
      /** Wait until the new version is READY wherever the current one is. */
      whenReady: Type.Optional(Type.Boolean()),
    }),
    Alias,
  ),
  removeAlias: unary("removeAlias", Type.Object({ path: PathText }), Empty),
  /** Versions of the models at or below `path` that policies or aliases manage. */
  versions: unary(
    "versions",
    Type.Object({ path: Type.Optional(PathText) }),
    Type.Object({ versions: Type.Array(VersionStatus) }),
  ),
  policies: unary("policies", Empty, Type.Object({ policies: Type.Array(PolicyStatus) })),
  /** Idempotent. Throws `invalid`, or `already-exists` if another policy has the pattern. */
  setPolicy: unary(
    "setPolicy",
    Type.Object({
      name: StoredPolicy.properties.name,
      ...firstPolicyFields,
      ifVersion: Type.Optional(Count),
      ...laterPolicyFields,
    }),
    StoredPolicy,
  ),
  /** Cancels the policy's running loads. Cached data stays. */
  removePolicy: unary("removePolicy", Type.Object({ name: StoredPolicy.properties.name }), Empty),
  /** Dry run of the current policies, optionally with one added or removed. */
  planPolicies: unary(
    "planPolicies",
    Type.Object({
      policy: Type.Optional(Type.Object({ name: StoredPolicy.properties.name, ...Policy.properties })),
      without: Type.Optional(Type.String({ maxLength: 64 })),
    }),
    PolicyPlan,
  ),

  // Status.
  clusterStatus: unary("clusterStatus", Empty, ClusterStatus),
  journalStatus: unary("journalStatus", Empty, JournalStatusSchema),
  journalCheckpoint: unary("journalCheckpoint", Empty, CheckpointResult),
  journalVerify: unary("journalVerify", Empty, JournalVerification),
  /** Runs one step of a journal migration on the responding master (docs/internals/migration.md). */
  journalMove: unary("journalMove", JournalMoveSchema, MoveReportSchema),
  /** Any master. */
  journalBackup: stream("journalBackup", BackupRequest, BackupItem),
  /** Any master. Streams its view of the members and the leader: immediately, then on every change. */
  masters: stream("masters", Empty, MasterList),
  // Membership. All methods are idempotent, and all but `members` need the leader.
  members: unary("members", Empty, MemberList),
  /** Adds a learner, which receives the log but does not vote. It needs an empty disk and a new id. */
  addMember: unary("addMember", Type.Object({ id: MasterIdText, address: AddressText }), MembershipReply),
  /** Waits until a learner has caught up, then makes it a voter. */
  promoteMember: unary("promoteMember", Type.Object({ id: MasterIdText }), MembershipReply),
  removeMember: unary("removeMember", Type.Object({ id: MasterIdText }), MembershipReply),
  /** Transfers leadership to a voter (default: the most up-to-date one). Replies once that voter leads. */
  transferLeadership: unary(
    "transferLeadership",
    Type.Object({ id: Type.Optional(MasterIdText) }),
    Type.Object({ leader: Type.Optional(Type.String()) }),
  ),
  /** Raises the feature level, by default to the newest that the leader supports. */
  raiseFeatureLevel: unary(
    "raiseFeatureLevel",
    Type.Object({
      level: Type.Optional(Count),
      dryRun: Type.Optional(Type.Boolean()),
      ignoreLostWorkers: Type.Optional(Type.Boolean()),
      /** The method that needs the level, for the log. Absent when an operator confirms an upgrade. */
      neededBy: Type.Optional(Type.String({ maxLength: 64 })),
    }),
    FeatureLevelChange,
  ),
  /** Any master. Its newest `limit` audit entries, oldest first. */
  audit: unary("audit", AuditRequest, Type.Object({ entries: Type.Array(AuditedEntry) })),
  /**
   * Runs one step of a secret key rotation on the responding master (docs/operations/security.md).
   * - `make`: generate a key, not yet active.
   * - `share`: wrap all keys for the master with address `to`. `take`: import such wrapped keys.
   * - `use`: make key `id` the active key.
   * - `seal`: re-encrypt all secrets with the active key (leader only).
   * - `forget`: delete all keys but `id`.
   */
  secretKeys: unary("secretKeys", SecretKeysRequest, SecretKeysReport),
  /**
   * Reissues the certificate (PEM) that the calling master or worker presented, on any master that has the CA key. A dry
   * run only checks that this is possible.
   */
  renewCertificate: unary(
    "renewCertificate",
    Type.Object({ isDryRun: Type.Optional(Type.Boolean()) }),
    Type.Object({ certificate: Type.Optional(Type.String()) }),
  ),
  /** Facts about the master that `doctor` compares. Contains no secrets. */
  serverInfo: unary("serverInfo", Empty, ServerInfo),

  // Webhooks.
  hooks: unary("hooks", Empty, Type.Object({ hooks: Type.Array(HookStatus) })),
  /** Creates a webhook, or removes it if `hook` is absent. */
  setHook: unary("setHook", Type.Object({ name: HookName, hook: Type.Optional(NewHook), ...mutation }), Empty),
  /** Sends a test message (outgoing webhook) or rescans the webhook's under stores (incoming webhook). */
  testHook: unary("testHook", Type.Object({ name: HookName }), HookTest),
  /** Sent by a master that was notified of under store changes. Replies when the rescan is done. */
  lookAtStores: unary(
    "lookAtStores",
    Type.Object({ hook: HookName, looks: Type.Array(StoreLook, { maxItems: storeLooksMax }) }),
    Empty,
  ),

  // Access.
  /** Any master. Throws `unauthenticated` if the credential is unknown, expired or revoked. */
  identify: unary("identify", CredentialSchema, IdentificationSchema),
  access: unary("access", Empty, AccessState),
  changeAccess: unary(
    "changeAccess",
    Type.Object({ ...AccessChange.properties, ...mutation, ...AccessChangeOptions.properties }),
    Type.Object({ version: Count }),
  ),

  /** Traffic between locations and its cost. Default: the current month, grouped by model. */
  egress: unary(
    "egress",
    Type.Object({
      by: Type.Optional(Type.Array(EgressGrouping, { maxItems: 8 })),
      sinceMs: Type.Optional(TimeMs),
      /** Exclusive. */
      untilMs: Type.Optional(TimeMs),
      /** Models and mounts at or below it. */
      path: Type.Optional(PathText),
    }),
    EgressStatement,
  ),
  egressBudgets: unary("egressBudgets", Empty, Type.Object({ budgets: Type.Array(BudgetStatus) })),
  /** Creates or replaces the budget of that name. */
  setEgressBudget: unary("setEgressBudget", Type.Object({ ...EgressBudget.properties, ...mutation }), BudgetStatus),
  removeEgressBudget: unary(
    "removeEgressBudget",
    Type.Object({ name: Type.String({ minLength: 1, maxLength: 63 }), ...mutation }),
    Empty,
  ),
  // Transfer prices between locations.
  prices: unary("prices", Empty, PriceState),
  /** Replaces the links with the same endpoints and leaves the others. */
  changePrices: unary("changePrices", Type.Object({ ...PriceChange.properties, ...mutation }), PriceState),

  // Workers.
  /** Registers the worker and streams orders to it. The worker counts as lost some time after the stream breaks. */
  attachWorker: stream(
    "attachWorker",
    Type.Object({
      address: WorkerAddress,
      /** Random; changes with each start of the process. */
      incarnation: Type.String({ minLength: 8, maxLength: 64 }),
      capacityBytes: Count,
      version: Type.String({ maxLength: 64 }),
      /** The worker understands `workers-changed`. Otherwise it gets the full worker list on each change. */
      takesChanges: Type.Optional(Type.Boolean()),
      /** The worker can store `workers://` files, and reports whether each cached file is pinned. */
      keeps: Type.Optional(Type.Boolean()),
      /** The worker understands `zoned` in the worker list. */
      takesZones: Type.Optional(Type.Boolean()),
      labels: WorkerStatus.properties.labels,
    }),
    WorkerOrder,
  ),
  /**
   * Reports cached blocks in batches of at most 1,000 versions: first a full report (ended by `last`), then changes. If
   * a worker reattaches to a master that still has its report (`nextSequence` of `welcome`), it continues with changes
   * and signals this by setting `last` on the first batch.
   */
  reportHoldings: unary(
    "reportHoldings",
    Type.Object({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      /** Starts at 0 in each full report. A gap triggers the order `report-all`. */
      sequence: Count,
      full: Type.Boolean(),
      last: Type.Boolean(),
      holdings: Type.Array(Holding, { maxItems: 1000 }),
    }),
    Empty,
  ),
  heartbeat: unary(
    "heartbeat",
    Type.Object({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      usedBytes: Count,
      capacityBytes: Count,
      /** Cache bytes that cannot be evicted now: pinned, being read or being loaded. */
      keptBytes: Type.Optional(Count),
      /** The largest file that fits. A file is stored in a single cache directory. */
      fileBytesMax: Type.Optional(Count),
      originBytes: Count,
      /** Recent throughput from under stores and from peers, in bytes per second; 0 if not measured. */
      originRate: Type.Number(),
      peerRate: Type.Number(),
      problems: Type.Array(Type.String(), { maxItems: 100 }),
      /** The worker's wall clock. */
      wallMs: Type.Optional(TimeMs),
      /** Bytes received for blocks that are not complete yet. */
      arriving: Type.Optional(Type.Array(Type.Object({ id: FileVersionIdSchema, bytes: Count }), { maxItems: 100 })),
      /** All models that the worker exports as ordinary files. Absent: unchanged. */
      shown: Type.Optional(Type.Array(ShownModel, { maxItems: shownModelsMax })),
      limit: Type.Optional(WorkerLimit),
      /** Version of the worker's price table. */
      pricesVersion: Type.Optional(Count),
      uploads: Type.Optional(StagedUploads),
      /** All leases on the worker. Absent: unchanged. */
      leases: Type.Optional(Type.Array(LeaseStatus, { maxItems: workerLeasesMax })),
    }),
    Type.Object({
      workersVersion: Count,
      /** Delay before the next heartbeat (default 1 s). Limits the load from thousands of workers. */
      nextMs: Type.Optional(Count),
      access: Type.Optional(AccessUpdates),
      /** Sent by the leader when the worker's table is out of date. */
      prices: Type.Optional(PriceTableSchema),
      /** Changes whenever an alias is switched or a Hub ref may have moved. */
      aliases: Type.Optional(Type.String()),
    }),
  ),
  /** Leader only. Takes the worker's demand for each under store and returns time-limited quotas. */
  leaseOrigins: unary(
    "leaseOrigins",
    Type.Object({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      demands: Type.Array(OriginDemand, { maxItems: 1000 }),
    }),
    Type.Object({ leases: Type.Array(OriginLease) }),
  ),
  /** Leader only. Reports metered traffic, which is in the ledger when the call returns. Idempotent. */
  reportEgress: unary(
    "reportEgress",
    Type.Object({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      meter: Type.String({ minLength: 1, maxLength: 100 }),
      /** Absent if there is nothing to report. */
      report: Type.Optional(EgressReport),
      demands: Type.Optional(Type.Array(BudgetDemand, { maxItems: 200 })),
    }),
    Type.Object({
      /** One for each demand whose budget exists. */
      allowances: Type.Optional(Type.Array(BudgetAllowance)),
      /** Cluster time. */
      clusterMs: TimeMs,
      /** Delay before the next report. */
      nextMs: Type.Optional(Count),
    }),
  ),
  /**
   * Leader only. Chooses additional workers for a file that is being written through the caller: those that a replica
   * target or policy requires, if the transfer is free of charge. Each can copy from its predecessor.
   */
  copiers: unary(
    "copiers",
    Type.Object({ workerId: WorkerIdSchema, incarnation: Type.String(), id: FileVersionIdSchema, sizeBytes: Count }),
    Type.Object({ workers: Type.Array(WorkerIdSchema) }),
  ),
  /**
   * Leader only. Like `copiers`, for a `workers://` file. `workers` lists candidates, best first. `wanted` of them
   * should store the file, and the write is acknowledged once `needed` have, in addition to the caller. Throws
   * `unavailable` if there are too few.
   */
  keepers: unary(
    "keepers",
    Type.Object({ workerId: WorkerIdSchema, incarnation: Type.String(), id: FileVersionIdSchema, sizeBytes: Count }),
    Type.Object({ workers: Type.Array(WorkerIdSchema), needed: Count, wanted: Count }),
  ),
  /** Leader only. Resolves the download location of a content (`UnderStore.signpost`) once for all workers. */
  signpost: unary(
    "signpost",
    Type.Object({
      mountId: MountIdSchema,
      key: Type.String(),
      etag: Type.String({ maxLength: 1024 }),
      /** Return these `bytes` instead, if the leader has a caller's token for them. At most one block. Since 0.3.0. */
      range: Type.Optional(Type.Object({ position: Count, length: Count })),
    }),
    Type.Object({ text: Type.Optional(Type.String()), bytes: Type.Optional(bytes()) }),
  ),
  reportLoad: unary(
    "reportLoad",
    Type.Object({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      jobId: JobIdSchema,
      files: Type.Array(
        Type.Object({
          id: FileVersionIdSchema,
          ok: Type.Boolean(),
          code: Type.Optional(Type.String()),
          message: Type.Optional(Type.String()),
        }),
        { maxItems: 1000 },
      ),
    }),
    Empty,
  ),
  /** Leader only. The part of the worker list that the caller lacks after a `workers-changed` order. */
  workerChanges: unary(
    "workerChanges",
    Type.Object({
      /** Checksums of the worker's list (`ListedWorkers.partSums`). Absent: send the full list. */
      partSums: Type.Optional(BytesSchema),
    }),
    Type.Object({
      version: Count,
      sum: Type.String(),
      /** `WorkerListChanges`, encoded and deflated. */
      changes: BytesSchema,
    }),
  ),
});
export type MasterMethods = typeof masterService.methods;
