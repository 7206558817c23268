/** Wire schemas of the journal: its status, backup streams, and migration steps. */

import type { Static } from "typebox";
import { BytesSchema, ClusterIdSchema, Count, oneOf, TimeMs, Type } from "../base/schema.ts";
import { MasterHealth } from "../base/status/master-health.ts";

const JournalTypeSchema = oneOf("local", "raft", "zookeeper");

/** The journal of one master. Indexes start at 1; `checkpointIndex` is that of the newest checkpoint. */
export const JournalStatusSchema = Type.Object({
  type: JournalTypeSchema,
  role: oneOf("leader", "standby"),
  term: Count,
  firstIndex: Count,
  lastIndex: Count,
  commitIndex: Count,
  appliedIndex: Count,
  checkpointIndex: Count,
  bytes: Count,
  election: Type.Optional(
    Type.Object({ connected: Type.Boolean(), candidates: Count, problem: Type.Optional(Type.String()) }),
  ),
  health: Type.Optional(MasterHealth),
  /** As in the master's status. */
  declaredDigest: Type.Optional(Type.String()),
});
export type JournalStatus = Static<typeof JournalStatusSchema>;

/** A master's progress in a journal migration. */
export const MoveReportSchema = Type.Object({
  id: Type.String(),
  type: JournalTypeSchema,
  /** Generation of the active journal; each migration starts a new one. */
  generation: Count,
  leads: Type.Boolean(),
  phase: oneOf("none", "preparing", "ready", "moving", "moved", "left-behind"),
  move: Type.Optional(Type.String()),
  from: Type.Optional(JournalTypeSchema),
  to: Type.Optional(JournalTypeSchema),
  appliedIndex: Count,
  copiedIndex: Count,
  member: Type.Optional(Type.Object({ address: Type.String(), incarnation: Type.String() })),
  /** The cutover index of the last migration, and the state's digest there. */
  cut: Type.Optional(Type.Object({ index: Count, digest: Type.String() })),
  /** URI of the last migration's target, if that is shared storage. */
  store: Type.Optional(Type.String()),
  problem: Type.Optional(Type.String()),
});
export type MoveReport = Static<typeof MoveReportSchema>;

/** A step of a journal migration (docs/internals/migration.md). `settings` and `members` are JSON objects. */
export const JournalMoveSchema = Type.Object({
  step: oneOf("report", "prepare", "commit", "abort"),
  move: Type.Optional(Type.String({ maxLength: 64 })),
  to: Type.Optional(JournalTypeSchema),
  address: Type.Optional(Type.String({ maxLength: 300 })),
  settings: Type.Optional(Type.String({ maxLength: 65_536 })),
  members: Type.Optional(Type.String({ maxLength: 65_536 })),
});
export type JournalMove = Static<typeof JournalMoveSchema>;

/** A backup stream: first `about`, then chunks of the checkpoint's state, then batches of the entries after it. */
export const BackupItem = Type.Object({
  about: Type.Optional(
    Type.Object({
      clusterId: ClusterIdSchema,
      master: Type.String(),
      createdMs: TimeMs,
      /** Absent if the entries start at the beginning of the log. */
      checkpoint: Type.Optional(
        Type.Object({
          index: Count,
          term: Count,
          digest: Type.String(),
          bytes: Count,
          xxh64: Type.String(),
          /** The members at the checkpoint, as JSON. Absent for a local journal. */
          configuration: Type.Optional(Type.String()),
        }),
      ),
      /** Index of the last entry in the stream. */
      toIndex: Count,
      /** Whether the master has TLS on. */
      usesTls: Type.Optional(Type.Boolean()),
    }),
  ),
  state: Type.Optional(BytesSchema),
  entries: Type.Optional(Type.Array(Type.Object({ index: Count, term: Count, payload: BytesSchema }))),
});
export type BackupItem = Static<typeof BackupItem>;
