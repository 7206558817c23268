/**
 * What a master answers over RPC: to clients (namespace, data locations, jobs, models, status) and to workers
 * (registration, holdings). Mutations carry `origin` (session and sequence) and may carry `requestId`: a retry across any
 * failover is applied once. Paths in requests are plain strings; the master parses them.
 */

import type { Static } from "typebox";
import type { RecordedEntry } from "../base/auth/audit.ts";
import {
  ClusterStatus,
  DrainStatus,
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
} from "../base/cluster.ts";
import { ClusterLink } from "../base/cluster-chain.ts";
import { BudgetAllowance, BudgetDemand, BudgetStatus, EgressBudget } from "../base/egress/budget.ts";
import { EgressGrouping, EgressReport, EgressStatement } from "../base/egress/egress.ts";
import { Attributes, ContentDigest, FileDescriptor, FileKind, FileStatus, MountInfo, TtlAction } from "../base/file.ts";
import { MasterList } from "../base/masters.ts";
import { Alias } from "../base/models/aliases.ts";
import { Policy, PolicyPlan, PolicyStatus, StoredPolicy, VersionStatus } from "../base/models/policies.ts";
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
import { AccessChange, AccessState, CredentialSchema, IdentificationSchema } from "./access-schemas.ts";
import { AccessUpdates } from "./access-updates.ts";
import { HookName, HookStatus, HookTest, NewHook, StoreLook, storeLooksMax } from "./hook-schemas.ts";
import { BackupItem, JournalMoveSchema, JournalStatusSchema, MoveReportSchema } from "./journal-schemas.ts";
import { service, stream, unary } from "./method.ts";
import { PriceChange, PriceState, PriceTableSchema } from "./price-schemas.ts";

const PathText = Type.String({ minLength: 1, maxLength: 4096 });
const Empty = Type.Object({});
const MasterIdText = Type.String({ minLength: 1, maxLength: 63 });
const AddressText = Type.String({ minLength: 1, maxLength: 300 });
/** False: it was so already. */
const MembershipReply = Type.Object({ changed: Type.Boolean() });

/** Who asks for a change, and for the how-manieth time of his own: the state keeps results above `acknowledged`. */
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
  /** Unique in the cluster, kept for at least 10 minutes. */
  requestId: Type.Optional(Type.String({ minLength: 1, maxLength: 128 })),
};

/** How new the state must be that answers a read: see `ReadOptions`. */
export const Consistency = oneOf("linearizable", "stale", "local");
export type Consistency = Static<typeof Consistency>;
const read = {
  consistency: Type.Optional(Consistency),
  /** Of `stale`: how old the state that answers may be; the masters have a default. */
  maxStaleMs: Type.Optional(Count),
};
export type ReadOptions = { readonly consistency?: Consistency; readonly maxStaleMs?: number };

/** What a read of relaxed consistency was worth: the state as of `appliedIndex`. */
const ReadInfo = Type.Object({
  appliedIndex: Count,
  /** The state held all that was acknowledged so long ago; absent: it is not known to have. */
  staleMs: Type.Optional(Count),
});
export type ReadInfo = Static<typeof ReadInfo>;
const readInfo = { read: Type.Optional(ReadInfo) };

/** Names the list of workers in an answer. Whoever asks with the name of the list that he has gets it back with an empty list if that is still the one. */
const workersTag = { workersTag: Type.Optional(Type.String({ maxLength: 256 })) };
/** Where access is on: what workers want to see of whoever reads this content (tickets.ts). */
const ticket = { ticket: Type.Optional(Type.String()) };

/** The inode that a mutation made or changed. */
export const InodeRef = Type.Object({ inodeId: InodeIdSchema, version: Count, contentVersion: Count });
export type InodeRef = Static<typeof InodeRef>;

export const LoadRequest = Type.Object({
  path: PathText,
  /** `all`, a number of workers, or a place selector. */
  to: Type.String({ minLength: 1, maxLength: 256 }),
  priority: Type.Optional(Type.Integer({ minimum: 0, maximum: 9 })),
  pin: Type.Optional(Type.Boolean()),
});
export type LoadRequest = Static<typeof LoadRequest>;

/** What a look at an under store has found so far. `done`: this is the last word. */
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
  /** Of the entry in the log: `watch` goes on from it. */
  index: Count,
  timeMs: TimeMs,
  /** `created`, `completed`, `changed`, `removed`, `renamed`, `mounted`, `unmounted`. */
  kind: Type.String(),
  path: PathSchema,
  /** Of `renamed`: where it went. */
  to: Type.Optional(PathSchema),
  inodeId: Type.Optional(InodeIdSchema),
});
export type ChangeEvent = Static<typeof ChangeEvent>;

/** The file that a `create` made, or found. */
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
      /** Only `complete` makes the bytes visible, whatever became of them. */
      hasNoStore: Type.Optional(Type.Boolean()),
    }),
  ),
});
export type CreatedFile = Static<typeof CreatedFile>;

/** The present content of a file, and the live workers that hold blocks of it. */
export const FileLocation = Type.Object({
  file: FileDescriptor,
  holders: Type.Array(Type.Object({ worker: WorkerAddress, blocks: Count, bytes: Count, complete: Type.Boolean() })),
  ...readInfo,
});
export type FileLocation = Static<typeof FileLocation>;

/** What a `free` dropped, summed over workers, and how many files it left: pinned ones, and those that a load brings. */
export const FreedBytes = Type.Object({
  files: Count,
  bytes: Count,
  skippedPinned: Count,
  skippedLoading: Type.Optional(Count),
  /** On a worker where a program has them open, or has linked them elsewhere: they go when that ends. */
  skippedInUse: Type.Optional(Count),
});
export type FreedBytes = Static<typeof FreedBytes>;

/** A checkpoint that was made: the state as of `index`. */
export const CheckpointResult = Type.Object({ index: Count, bytes: Count, durationMs: Type.Number() });
export type CheckpointResult = Static<typeof CheckpointResult>;

/** What reading the whole journal found; `findings` is empty when `ok`. */
export const JournalVerification = Type.Object({
  ok: Type.Boolean(),
  entries: Count,
  bytes: Count,
  digest: Type.String(),
  findings: Type.Array(Type.String()),
});
export type JournalVerification = Static<typeof JournalVerification>;

/** The masters as the one that answers knows them; `removed`: ids of former ones, which are not used again. */
export const MemberList = Type.Object({
  clusterId: ClusterIdSchema,
  members: Type.Array(MasterStatus),
  removed: Type.Optional(Type.Array(Type.String())),
  commitIndex: Count,
});
export type MemberList = Static<typeof MemberList>;

/** The master that answers: its software, clocks and disk. `http`: `host:port` of its status page. */
export const ServerInfo = Type.Object({
  version: Type.String(),
  node: Type.String(),
  startedMs: TimeMs,
  wallMs: TimeMs,
  http: Type.String(),
  directory: Type.String(),
  freeBytes: Count,
  /** The cluster's time: what new entries are stamped with. */
  clusterMs: Type.Optional(TimeMs),
});
export type ServerInfo = Static<typeof ServerInfo>;

const AuditRequest = Type.Object({
  caller: Type.Optional(Type.String({ maxLength: 1024 })),
  /** Part of it. */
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

/** Which keys a master has for secrets, the one that seals first; and of how many mounts the secrets are sealed by it, by older ones, or by none. */
export const SecretKeysReport = Type.Object({
  ids: Type.Array(Type.String()),
  /** Where keys for it can be packed for. */
  address: Type.String(),
  sealed: Count,
  sealedByOthers: Count,
  plain: Count,
  /** Of `make`: the new key's id. */
  made: Type.Optional(Type.String()),
  /** Of `share`. */
  parcel: Type.Optional(Type.String()),
  /** Access keys of S3 clients, whose secrets are sealed, too; and how many of them by older keys. */
  accessKeys: Type.Optional(Count),
  accessKeysByOthers: Type.Optional(Count),
  /** Webhooks with sealed secrets, and how many of them by older keys. */
  hooks: Type.Optional(Count),
  hooksByOthers: Type.Optional(Count),
});
export type SecretKeysReport = Static<typeof SecretKeysReport>;

/**
 * `history`: from the oldest checkpoint instead of the newest; `local`: what the master has, if no leader can be asked how much
 * there is; `stateOnly`: a checkpoint of now, alone.
 */
export const BackupRequest = Type.Object({
  history: Type.Optional(Type.Boolean()),
  local: Type.Optional(Type.Boolean()),
  stateOnly: Type.Optional(Type.Boolean()),
});
export type BackupRequest = Static<typeof BackupRequest>;

/** Models that one worker shows as files, as far as masters are told. */
export const shownModelsMax = 10_000;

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

  // Changes of the namespace.
  create: unary(
    "create",
    Type.Object({
      path: PathText,
      /** Fail with `already-exists` if there is one. */
      exclusive: Type.Optional(Type.Boolean()),
      /** Make missing parents. */
      recursive: Type.Optional(Type.Boolean()),
      mode: Type.Optional(Count),
      attributes: Type.Optional(Attributes),
      /** Bytes follow (under a mount): the file stays incomplete until `complete`. Absent: an empty complete file. */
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
   * The bytes of a `create` for writing will not come, and none of them can still reach the under store: as if it had not
   * been asked for. Without effect when that content is complete or given up already; may be repeated.
   */
  abandon: unary("abandon", Type.Object({ inodeId: InodeIdSchema, contentVersion: Count }), Empty),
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
      /** From now; absent: no TTL any more. */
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
    }),
    MountInfo,
  ),
  /** `force`: also when files below it are nowhere else, or are being changed. */
  unmount: unary("unmount", Type.Object({ path: PathText, ...mutation, force: Type.Optional(Type.Boolean()) }), Empty),
  /**
   * Asked by a cluster that shows `path` of this one, or is about to: follows the mounts of further clusters there. `invalid` with
   * `details.clusters`: they lead back to one that was `passed`, or are too many. Answers which cluster this is.
   */
  checkChain: unary(
    "checkChain",
    Type.Object({ path: PathText, passed: Type.Array(ClusterLink, { maxItems: 64 }) }),
    ClusterLink,
  ),

  // Reads of the namespace.
  stat: unary("stat", Type.Object({ path: PathText, ...read }), Type.Object({ status: FileStatus, ...readInfo })),
  /** Children in the order of their names (UTF-8), or the whole tree, depth first. The stream's flow control pages it. */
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
  /** Of any master. Namespace changes from `fromIndex` on (absent: from now). `compacted` when they have been cut. */
  watch: stream(
    "watch",
    Type.Object({ path: PathText, fromIndex: Type.Optional(Count) }),
    Type.Object({ events: Type.Array(ChangeEvent), index: Count }),
  ),
  sync: stream("sync", Type.Object({ path: PathText, recursive: Type.Optional(Type.Boolean()) }), SyncProgress),

  // Data: which content, and where.
  open: unary(
    "open",
    Type.Object({ path: PathText, ...read, ...workersTag }),
    Type.Object({
      file: FileDescriptor,
      holders: Type.Array(WorkerIdSchema),
      workers: WorkerList,
      ...readInfo,
      ...workersTag,
      ...ticket,
    }),
  ),
  describe: unary(
    "describe",
    Type.Object({ id: FileVersionIdSchema, ...read }),
    withHeldPosition(
      Type.Object({
        file: FileDescriptor,
        holders: Type.Array(WorkerIdSchema),
        ...readInfo,
        ...ticket,
        /** Where else the same bytes are. */
        places: Type.Optional(Type.Array(FileDescriptor)),
      }),
      2,
      {},
    ),
  ),
  /** Of many versions at once: who holds any of them. Those that nobody holds are left out. */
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
   * Whether a caller with this token may have names or bytes at a path, as the under store of its mount judges: `unauthenticated`,
   * `denied` or `not-found`. `notes`: what the store says of the place.
   */
  authorize: unary(
    "authorize",
    Type.Object({
      path: PathText,
      token: Type.Optional(Type.String({ maxLength: 4096 })),
      to: oneOf("names", "bytes"),
    }),
    Type.Object({ notes: Type.Record(Type.String(), Type.String()) }),
  ),
  /** Whether the under store of a path really gives the content that it names `etag` there, with the digest that it tells. */
  confirm: unary(
    "confirm",
    Type.Object({ path: PathText, etag: Type.String({ maxLength: 1024 }) }),
    Type.Object({ isThere: Type.Boolean() }),
  ),
  /** The files of a directory tree now (`main`, `HEAD`) or at a commit that is still known; else `not-found`. */
  revision: unary(
    "revision",
    Type.Object({
      path: PathText,
      revision: Type.String({ maxLength: 256 }),
      /** A commit whose files the client has: they are not sent again. */
      known: Type.Optional(Type.String({ maxLength: 256 })),
    }),
    Type.Object({
      ...Revision.properties,
      /** It is the commit that the client knows, and `files` is empty. */
      unchanged: Type.Optional(Type.Boolean()),
    }),
  ),

  // Jobs and models.
  planLoad: unary("planLoad", LoadRequest, LoadPlan),
  load: unary(
    "load",
    Type.Object({ ...LoadRequest.properties, ...mutation }),
    Type.Object({ job: JobStatus, plan: LoadPlan }),
  ),
  free: unary("free", Type.Object({ path: PathText }), FreedBytes),
  jobs: unary("jobs", Type.Object({ limit: Type.Optional(Count) }), Type.Object({ jobs: Type.Array(JobStatus) })),
  job: unary("job", Type.Object({ id: JobIdSchema }), JobStatus),
  watchJob: stream("watchJob", Type.Object({ id: JobIdSchema, intervalMs: Type.Optional(Count) }), JobStatus),
  cancelJob: unary("cancelJob", Type.Object({ id: JobIdSchema }), JobStatus),
  retryJob: unary("retryJob", Type.Object({ id: JobIdSchema }), JobStatus),
  /** Empties a worker, or (`cancel`) lets it be filled again; asking again says how far it is. */
  drain: unary("drain", Type.Object({ worker: WorkerIdSchema, cancel: Type.Optional(Type.Boolean()) }), DrainStatus),
  drains: unary("drains", Empty, Type.Object({ drains: Type.Array(DrainStatus) })),
  models: unary(
    "models",
    Type.Object({
      path: Type.Optional(PathText),
      limit: Type.Optional(Count),
      /** Only what is READY on this worker, and only that place of it. */
      readyOn: Type.Optional(WorkerIdSchema),
    }),
    Type.Object({ models: Type.Array(ModelStatus) }),
  ),

  // Versions of models.
  /** Those at or below `path`, and those of a model there. */
  aliases: unary(
    "aliases",
    Type.Object({
      path: Type.Optional(PathText),
      /** Of each only so many switches, the newest ones; absent: all that are known. */
      historyMax: Type.Optional(Count),
    }),
    Type.Object({ aliases: Type.Array(Alias) }),
  ),
  /** Lets an alias (`/models/acme/chat@prod`) lead to a version, for everybody at once. May be repeated. */
  setAlias: unary(
    "setAlias",
    Type.Object({
      path: PathText,
      /** A directory with a model, or another alias. */
      target: PathText,
      /** Of what was overwritten at `target`: at least 7 digits. Absent: what is there now. */
      commit: Type.Optional(Type.String({ maxLength: 64 })),
      /** Only if nobody else has switched it; 0: if there is none. */
      ifVersion: Type.Optional(Count),
      /** Not before the version is READY where the present one is. */
      whenReady: Type.Optional(Type.Boolean()),
    }),
    Alias,
  ),
  removeAlias: unary("removeAlias", Type.Object({ path: PathText }), Empty),
  /** Of the models at or below `path` that policies or aliases care for. */
  versions: unary(
    "versions",
    Type.Object({ path: Type.Optional(PathText) }),
    Type.Object({ versions: Type.Array(VersionStatus) }),
  ),
  policies: unary("policies", Empty, Type.Object({ policies: Type.Array(PolicyStatus) })),
  /** May be repeated. `invalid`, and `already-exists` for a pattern of another policy. */
  setPolicy: unary(
    "setPolicy",
    Type.Object({ name: StoredPolicy.properties.name, ...Policy.properties, ifVersion: Type.Optional(Count) }),
    StoredPolicy,
  ),
  /** Loads that run for it are cancelled; what is cached stays. */
  removePolicy: unary("removePolicy", Type.Object({ name: StoredPolicy.properties.name }), Empty),
  /** What policies would do now, as they are, or with one more, or without one. Changes nothing. */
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
  /** A step of a move to another journal, of the master that is asked (docs/migration.md). */
  journalMove: unary("journalMove", JournalMoveSchema, MoveReportSchema),
  /** Of any master. */
  journalBackup: stream("journalBackup", BackupRequest, BackupItem),
  /** Of any master: who the masters are and who leads, as it sees them; at once, and again whenever that changes. */
  masters: stream("masters", Empty, MasterList),
  // Membership. All but `members` are for the leader; each may be repeated.
  /** The masters, as the one that is asked knows them; `removed`: ids of former ones, which are not used again. */
  members: unary("members", Empty, MemberList),
  /** Lets a master join as a learner, which receives the log and does not vote; it must have an empty disk, and its id be new. */
  addMember: unary("addMember", Type.Object({ id: MasterIdText, address: AddressText }), MembershipReply),
  /** Lets a learner vote, once it has caught up: waits for that. */
  promoteMember: unary("promoteMember", Type.Object({ id: MasterIdText }), MembershipReply),
  removeMember: unary("removeMember", Type.Object({ id: MasterIdText }), MembershipReply),
  /** Hands leadership to a voter, the most advanced one if none is named; answers when it leads. */
  transferLeadership: unary(
    "transferLeadership",
    Type.Object({ id: Type.Optional(MasterIdText) }),
    Type.Object({ leader: Type.Optional(Type.String()) }),
  ),
  /** Of any master: the newest `limit` of what it has recorded, the oldest first. */
  audit: unary("audit", AuditRequest, Type.Object({ entries: Type.Array(AuditedEntry) })),
  /**
   * A step of a change of the keys that seal secrets, of the master that is asked (docs/security.md). `make`: a new one, which does not seal yet; `share`: all keys,
   * packed for the master that has the address `to`; `take`: such a parcel; `use`: the key `id` seals from now on; `seal`: all mounts by that key, of the leader;
   * `forget`: all keys but `id`.
   */
  secretKeys: unary("secretKeys", SecretKeysRequest, SecretKeysReport),
  /** Effective configuration of the master, secrets left out: what `doctor` compares. */
  serverInfo: unary("serverInfo", Empty, ServerInfo),

  // Webhooks.
  hooks: unary("hooks", Empty, Type.Object({ hooks: Type.Array(HookStatus) })),
  /** Makes one; without `hook`: removes it. */
  setHook: unary("setHook", Type.Object({ name: HookName, hook: Type.Optional(NewHook), ...mutation }), Empty),
  /** Sends a message to a receiver, or looks at the stores that a webhook is for. */
  testHook: unary("testHook", Type.Object({ name: HookName }), HookTest),
  /** From a master that has heard of changes in under stores; answered when they have been looked at. */
  lookAtStores: unary(
    "lookAtStores",
    Type.Object({ hook: HookName, looks: Type.Array(StoreLook, { maxItems: storeLooksMax }) }),
    Empty,
  ),

  // Access.
  /** Of any master. `unauthenticated`: the credential is unknown, expired or taken back. */
  identify: unary("identify", CredentialSchema, IdentificationSchema),
  access: unary("access", Empty, AccessState),
  changeAccess: unary(
    "changeAccess",
    Type.Object({ ...AccessChange.properties, ...mutation }),
    Type.Object({ version: Count }),
  ),

  /** What moved between places, and what it cost. Absent: this month until now, by model. */
  egress: unary(
    "egress",
    Type.Object({
      by: Type.Optional(Type.Array(EgressGrouping, { maxItems: 8 })),
      sinceMs: Type.Optional(TimeMs),
      /** Before this. */
      untilMs: Type.Optional(TimeMs),
      /** Models and mounts at or below it. */
      path: Type.Optional(PathText),
    }),
    EgressStatement,
  ),
  egressBudgets: unary("egressBudgets", Empty, Type.Object({ budgets: Type.Array(BudgetStatus) })),
  /** In the place of the budget of that name, if there is one. */
  setEgressBudget: unary("setEgressBudget", Type.Object({ ...EgressBudget.properties, ...mutation }), BudgetStatus),
  removeEgressBudget: unary(
    "removeEgressBudget",
    Type.Object({ name: Type.String({ minLength: 1, maxLength: 63 }), ...mutation }),
    Empty,
  ),
  // What bytes cost between places.
  prices: unary("prices", Empty, PriceState),
  /** Links that are set take the place of those with the same ends; the others stay. */
  changePrices: unary("changePrices", Type.Object({ ...PriceChange.properties, ...mutation }), PriceState),

  // Workers.
  /** Registers the worker and streams orders to it; the worker is lost some time after the stream has broken. */
  attachWorker: stream(
    "attachWorker",
    Type.Object({
      address: WorkerAddress,
      /** Drawn at random at each start of the process. */
      incarnation: Type.String({ minLength: 8, maxLength: 64 }),
      capacityBytes: Count,
      version: Type.String({ maxLength: 64 }),
      /** It understands `workers-changed`; else it gets the whole list of workers at each change. */
      takesChanges: Type.Optional(Type.Boolean()),
      /** It can be told to keep a file that is nowhere else, and says of each holding whether it is pinned. */
      keeps: Type.Optional(Type.Boolean()),
    }),
    WorkerOrder,
  ),
  /**
   * Batches of what the worker holds: first everything (`last` ends it), then changes. At most 1,000 versions a batch. A worker that has attached
   * again, to a master that has everything (`nextSequence` of `welcome`), goes on with changes, and says so by `last` of the first.
   */
  reportHoldings: unary(
    "reportHoldings",
    Type.Object({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      /** From 0 in each full report; a gap is answered by the order `report-all`. */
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
      /** Of the cache: reserved for what no eviction may take as things are (pinned, read, being loaded). */
      keptBytes: Type.Optional(Count),
      /** The largest file that it could take: a file lies whole in one of its cache directories. */
      fileBytesMax: Type.Optional(Count),
      originBytes: Count,
      /** Measured lately, 0 if not: bytes per second from under stores, and from peers. */
      originRate: Type.Number(),
      peerRate: Type.Number(),
      problems: Type.Array(Type.String(), { maxItems: 100 }),
      /** What its wall clock shows. */
      wallMs: Type.Optional(TimeMs),
      /** Bytes of blocks that have begun to come and are not held yet. */
      arriving: Type.Optional(Type.Array(Type.Object({ id: FileVersionIdSchema, bytes: Count }), { maxItems: 100 })),
      /** All models that it shows as ordinary files; absent: the same as before. */
      shown: Type.Optional(Type.Array(ShownModel, { maxItems: shownModelsMax })),
      limit: Type.Optional(WorkerLimit),
      /** Of the prices that it has heard of. */
      pricesVersion: Type.Optional(Count),
    }),
    Type.Object({
      workersVersion: Count,
      /** The next one is early enough after so long: a master with thousands of workers would do little else. Absent: after a second. */
      nextMs: Type.Optional(Count),
      access: Type.Optional(AccessUpdates),
      /** Of a leader, when the worker knows others. */
      prices: Type.Optional(PriceTableSchema),
      /** Names the state of all aliases: another one when somebody has switched one. */
      aliases: Type.Optional(Type.String()),
    }),
  ),
  /** What the worker wants of under stores, answered by what it may take of each and until when. Only a leader answers. */
  leaseOrigins: unary(
    "leaseOrigins",
    Type.Object({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      demands: Type.Array(OriginDemand, { maxItems: 1000 }),
    }),
    Type.Object({ leases: Type.Array(OriginLease) }),
  ),
  /** What the worker's meter has counted. In the ledger when it is answered, however often it is told. Only a leader answers. */
  reportEgress: unary(
    "reportEgress",
    Type.Object({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      meter: Type.String({ minLength: 1, maxLength: 100 }),
      /** Absent: there is nothing to tell. */
      report: Type.Optional(EgressReport),
      demands: Type.Optional(Type.Array(BudgetDemand, { maxItems: 200 })),
    }),
    Type.Object({
      /** One for each demand whose budget there is. */
      allowances: Type.Optional(Type.Array(BudgetAllowance)),
      /** The cluster's time. */
      clusterMs: TimeMs,
      /** The next one is early enough after so long. */
      nextMs: Type.Optional(Count),
    }),
  ),
  /**
   * Workers that are to hold a file, too, which is written through the asking one now: those that a replica target or a policy wants to have
   * it, as far as bytes cost nothing on the way there. Each can take it from the one before it. Only a leader answers.
   */
  copiers: unary(
    "copiers",
    Type.Object({ workerId: WorkerIdSchema, incarnation: Type.String(), id: FileVersionIdSchema, sizeBytes: Count }),
    Type.Object({ workers: Type.Array(WorkerIdSchema) }),
  ),
  /**
   * The same of a file that is nowhere else: `workers` may keep it, best ones first; `wanted` of them are to, and its writer is answered when `needed` of them
   * do, beside the asking one. Throws `unavailable` when there are not enough. Only a leader answers.
   */
  keepers: unary(
    "keepers",
    Type.Object({ workerId: WorkerIdSchema, incarnation: Type.String(), id: FileVersionIdSchema, sizeBytes: Count }),
    Type.Object({ workers: Type.Array(WorkerIdSchema), needed: Count, wanted: Count }),
  ),
  /** What the under store of a mount says of where the bytes of a content are (`UnderStore.signpost`), asked once for all workers. Only a leader answers. */
  signpost: unary(
    "signpost",
    Type.Object({ mountId: MountIdSchema, key: Type.String(), etag: Type.String({ maxLength: 1024 }) }),
    Type.Object({ text: Type.Optional(Type.String()) }),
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
  /** What a worker lacks of the list of workers that `workers-changed` told of. Only a leader answers. */
  workerChanges: unary(
    "workerChanges",
    Type.Object({
      /** Of the list that the worker has (`ListedWorkers.partSums`); absent: it wants the whole. */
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
