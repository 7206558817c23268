/** Methods that administer the masters: status, journal, membership, feature level, audit log and keys. */

import type { Static } from "typebox";
import type { RecordedEntry } from "../../base/auth/audit.ts";
import { ClusterStatus, FeatureLevelChange, MasterStatus } from "../../base/cluster.ts";
import { MasterList } from "../../base/masters.ts";
import { HubSettings } from "../../base/models/hub-settings.ts";
import { ClusterIdSchema, Count, oneOf, TimeMs, Type } from "../../base/schema.ts";
import { Revocations, RevocationTarget } from "../certificate-schemas.ts";
import { BackupItem, JournalMoveSchema, JournalStatusSchema, MoveReportSchema } from "../journal-schemas.ts";
import { notOverHttp, stream, unary } from "../method.ts";
import { Empty, truncated } from "./fields.ts";

const MasterIdText = Type.String({ minLength: 1, maxLength: 63 });
const AddressText = Type.String({ minLength: 1, maxLength: 300 });
/** `changed` is false if the membership was already as requested. */
const MembershipReply = Type.Object({ changed: Type.Boolean() });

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
  /** This master's settings for model names. */
  hub: Type.Optional(HubSettings),
  /** When this master last sent a complete backup, if it has since it started. */
  lastBackupMs: Type.Optional(TimeMs),
  usesTls: Type.Optional(Type.Boolean()),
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

export const administrationMethods = {
  // Status.
  clusterStatus: unary("Masters, workers and counters.", Empty, ClusterStatus),
  journalStatus: unary("The state of this master's journal.", Empty, JournalStatusSchema),
  journalCheckpoint: unary("Writes a checkpoint now.", Empty, CheckpointResult),
  journalVerify: unary("Reads the whole journal and checks every entry.", Empty, JournalVerification),
  /** Runs one step of a journal migration on the responding master (docs/internals/migration.md). */
  journalMove: unary("Runs one step of a migration to another kind of journal.", JournalMoveSchema, MoveReportSchema),
  /** Any master. */
  journalBackup: stream("Streams a backup of the journal.", BackupRequest, BackupItem),
  /** Any master. Streams its view of the members and the leader: immediately, then on every change. */
  masters: stream("Follows the list of masters and their leader.", Empty, MasterList),
  // Membership. All methods are idempotent, and all but `members` need the leader.
  members: unary("The masters, with their roles and progress.", Empty, MemberList),
  /** Adds a learner, which receives the log but does not vote. It needs an empty disk and a new id. */
  addMember: unary(
    "Adds a master as a learner.",
    Type.Object({ id: MasterIdText, address: AddressText }),
    MembershipReply,
  ),
  promoteMember: unary(
    "Makes a learner a voter once it has caught up.",
    Type.Object({ id: MasterIdText }),
    MembershipReply,
  ),
  removeMember: unary("Removes a master.", Type.Object({ id: MasterIdText }), MembershipReply),
  /** Transfers leadership to a voter (default: the most up-to-date one). Replies once that voter leads. */
  transferLeadership: unary(
    "Makes another master the leader.",
    Type.Object({ id: Type.Optional(MasterIdText) }),
    Type.Object({ leader: Type.Optional(Type.String()) }),
  ),
  /** Raises the feature level, by default to the newest that the leader supports. */
  raiseFeatureLevel: unary(
    "Raises the cluster's feature level.",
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
  audit: unary(
    "This master's newest audit entries.",
    AuditRequest,
    Type.Object({ entries: Type.Array(AuditedEntry), ...truncated }),
  ),
  /**
   * Runs one step of a secret key rotation on the responding master (docs/operations/security.md).
   * - `make`: generate a key, not yet active.
   * - `share`: wrap all keys for the master with address `to`. `take`: import such wrapped keys.
   * - `use`: make key `id` the active key.
   * - `seal`: re-encrypt all secrets with the active key (leader only).
   * - `forget`: delete all keys but `id`.
   */
  secretKeys: unary(notOverHttp, SecretKeysRequest, SecretKeysReport),
  /**
   * Reissues the certificate (PEM) that the calling master or worker presented, on any master that has the CA key. A dry
   * run only checks that this is possible.
   */
  renewCertificate: unary(
    notOverHttp,
    Type.Object({ isDryRun: Type.Optional(Type.Boolean()) }),
    Type.Object({ certificate: Type.Optional(Type.String()) }),
  ),
  revokeCertificate: unary("Makes all masters and workers refuse a certificate.", RevocationTarget, Revocations),
  revokedCertificates: unary("The revoked certificates.", Empty, Revocations),
  /** Facts about the master that `doctor` compares. Contains no secrets. */
  serverInfo: unary("This master's version, clock, disk and Hub settings.", Empty, ServerInfo),
};
