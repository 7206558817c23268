/** Schemas of the messages between masters and workers: worker lists, cache reports and orders. */

import type { Static } from "typebox";
import { WorkerAddress } from "./cluster.ts";
import { EgressBudget } from "./egress/budget.ts";
import { FileDescriptor } from "./file.ts";
import { MasterList } from "./masters.ts";
import { LeaseIdSchema } from "./models/leases.ts";
import {
  BlockIndexSchema,
  BytesSchema,
  ClusterIdSchema,
  Count,
  FileVersionIdSchema,
  JobIdSchema,
  MountIdSchema,
  PathSchema,
  Type,
  WorkerIdSchema,
} from "./schema.ts";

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

/** A file that shared a content which this worker has cached. */
const SeparatedFile = Type.Object({
  file: FileDescriptor,
  /** Cache it now. */
  isWanted: Type.Boolean(),
  /** That content, if its bytes may be copied. */
  from: Type.Optional(FileVersionIdSchema),
});
export type SeparatedFile = Static<typeof SeparatedFile>;

/** Separated files in one heartbeat whose former content had other bytes. */
export const wrongCopiesMax = 256;

/** Files in one `drop-version` order, and the paths that its answer names for each. */
export const droppedFilesMax = 500;
export const holdingPathsMax = 32;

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
    /** An engine waits for the files. */
    isStart: Type.Optional(Type.Boolean()),
    /** The team whose turns the load takes. */
    team: Type.Optional(Type.String()),
    /** No client has asked for the files here, so they are the first to be evicted. */
    isForDrain: Type.Optional(Type.Boolean()),
    /** Another worker of the region is loading the files too, for any job. */
    isShared: Type.Optional(Type.Boolean()),
  }),
  Type.Object({ kind: Type.Literal("cancel-load"), jobId: JobIdSchema }),
  Type.Object({
    kind: Type.Literal("free"),
    versions: Type.Array(FileVersionIdSchema),
    /** A caller has asked for it, so a replaced export gets no grace period. */
    isRequested: Type.Optional(Type.Boolean()),
  }),
  Type.Object({
    kind: Type.Literal("pin"),
    versions: Type.Array(FileVersionIdSchema),
    pinned: Type.Boolean(),
  }),
  /** Send a full cache report. */
  Type.Object({ kind: Type.Literal("report-all") }),
  /** The master list. Sent by every master. */
  Type.Object({ kind: Type.Literal("masters"), list: MasterList }),
  /** Announces a new worker list by version and checksum. */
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
  /** Files have new ids. `tag` names the last separation; no worker reads it, but those of 0.13.0 require it. */
  Type.Object({ kind: Type.Literal("separated"), tag: Type.String(), files: Type.Array(SeparatedFile) }),
  /** The versions at or below `path` no longer hold these files. Answered by `reportDrop`. */
  Type.Object({
    kind: Type.Literal("drop-version"),
    order: Count,
    path: PathSchema,
    versions: Type.Array(FileVersionIdSchema),
  }),
]);
export type WorkerOrder = Static<typeof WorkerOrder>;
