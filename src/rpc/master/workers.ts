/** Methods that only workers call: registration, cache reports, heartbeats, quotas and replica placement. */

import type { TProperties } from "typebox";
import { TeamLease } from "../../base/auth/quotas.ts";
import { WorkerAddress, WorkerLimit, WorkerStatus } from "../../base/cluster.ts";
import { BudgetAllowance, BudgetDemand } from "../../base/egress/budget.ts";
import { EgressReport } from "../../base/egress/egress.ts";
import { ExportProblem } from "../../base/models/export-problems.ts";
import { LeaseStatus, workerLeasesMax } from "../../base/models/leases.ts";
import { ShownModel } from "../../base/models/model-status.ts";
import { ShownChanges } from "../../base/models/shown-changes.ts";
import { OriginDemand, OriginLease } from "../../base/origin-lease.ts";
import type { Path } from "../../base/path.ts";
import {
  Appended,
  BytesSchema,
  Count,
  FileVersionIdSchema,
  JobIdSchema,
  MountIdSchema,
  oneOf,
  TimeMs,
  Type,
  WorkerIdSchema,
} from "../../base/schema.ts";
import { StagedUploads } from "../../base/staged-uploads.ts";
import { MountRequests } from "../../base/status/store-requests.ts";
import { Eviction } from "../../base/status/summaries.ts";
import { FailedRead, WaitingReader } from "../../base/status/waits.ts";
import { TransferNotices } from "../../base/transfer-notices.ts";
import { droppedFilesMax, Holding, holdingPathsMax, WorkerOrder, wrongCopiesMax } from "../../base/worker-messages.ts";
import { AccessUpdates } from "../access-updates.ts";
import { RevokedCertificateSchema } from "../certificate-schemas.ts";
import { bytes, notOverHttp, stream, unary } from "../method.ts";
import { PriceTableSchema } from "../price-schemas.ts";
import { withStatistics } from "../statistics.ts";
import { Empty } from "./fields.ts";

/** Maximum number of models that a worker reports as exported files. */
export const shownModelsMax = 10_000;
export const refusalLengthMax = 2048;

function reportOf<Fields extends TProperties>(fields: Fields) {
  return withStatistics(Type.Object(fields));
}

export const workerMethods = {
  /** Registers the worker and streams orders to it. The worker counts as lost some time after the stream breaks. */
  attachWorker: stream(
    notOverHttp,
    reportOf({
      address: WorkerAddress,
      /** Random; changes with each start of the process. */
      incarnation: Type.String({ minLength: 8, maxLength: 64 }),
      capacityBytes: Count,
      version: Type.String({ maxLength: 64 }),
      /** These three are always true. Only masters of 0.13.0 read them. */
      takesChanges: Type.Optional(Type.Boolean()),
      keeps: Type.Optional(Type.Boolean()),
      takesZones: Type.Optional(Type.Boolean()),
      labels: WorkerStatus.properties.labels,
      /** The highest feature level that it supports. */
      featureLevel: Type.Optional(Count),
      /** The worker sends and receives encoded blocks. */
      encodes: Type.Optional(Type.Boolean()),
      /** Why the worker rejected this master's last welcome. */
      refusal: Type.Optional(Type.String({ maxLength: refusalLengthMax })),
    }),
    WorkerOrder,
  ),
  /**
   * Reports cached blocks in batches of at most 1,000 versions: first a full report (ended by `last`), then changes. If
   * a worker reattaches to a master that still has its report (`nextSequence` of `welcome`), it continues with changes
   * and signals this by setting `last` on the first batch.
   */
  reportHoldings: unary(
    notOverHttp,
    reportOf({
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
    notOverHttp,
    reportOf({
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
      /** Bytes received for blocks that are not complete yet. `originBytes` is as in a holding. */
      arriving: Type.Optional(
        Type.Array(Type.Object({ id: FileVersionIdSchema, bytes: Count, originBytes: Type.Optional(Count) }), {
          maxItems: 100,
        }),
      ),
      /** All models that the worker exports as ordinary files. Absent: unchanged. */
      shown: Type.Optional(Type.Array(ShownModel, { maxItems: shownModelsMax })),
      limit: Type.Optional(WorkerLimit),
      /** Version of the worker's price table. */
      pricesVersion: Type.Optional(Count),
      uploads: Type.Optional(StagedUploads),
      /** All leases on the worker. Absent: unchanged. */
      leases: Type.Optional(Type.Array(LeaseStatus, { maxItems: workerLeasesMax })),
      /** Clients that wait at this worker, the longest wait first. */
      readers: Type.Optional(Type.Array(WaitingReader, { maxItems: 1000 })),
      /** The peer that holds back this worker's loads. */
      slowPeer: Type.Optional(WorkerIdSchema),
      /** Its reads of under stores in the last minutes, and its latest evictions. */
      originRequests: Type.Optional(Type.Array(MountRequests, { maxItems: 1000 })),
      evictions: Type.Optional(Type.Array(Eviction, { maxItems: 1000 })),
      /** Sent with `leases`: the files that each team leases. */
      teamLeases: Type.Optional(Type.Array(TeamLease, { maxItems: workerLeasesMax })),
      /** Bytes per second served to readers, and the part of them that were cache hits. Absent: none. */
      readRate: Type.Optional(Type.Number()),
      hitRate: Type.Optional(Type.Number()),
      /** The verifications among `problems`, with their codes. */
      exportProblems: Type.Optional(Type.Array(ExportProblem, { maxItems: 100 })),
      notices: Type.Optional(TransferNotices),
      /** Separated files whose former content did not have their SHA-256. */
      wrongCopies: Type.Optional(Type.Array(FileVersionIdSchema, { maxItems: wrongCopiesMax })),
      /** That of this master's last reply. */
      aliases: Type.Optional(Type.String({ maxLength: 256 })),
      /** Instead of `shown`, once a reply has had `takesShownChanges`. */
      shownChanges: Type.Optional(ShownChanges),
      /** The last `revoked.cursor` from this master, or empty. */
      revokedCursor: Appended(Type.String({ maxLength: 64 })),
      failedReads: Appended(Type.Array(FailedRead, { maxItems: 1000 })),
      /** The cached models whose last use has changed since the last heartbeat. Without `idleMs`, one has left. */
      uses: Appended(
        Type.Array(Type.Object({ path: Type.String(), idleMs: Type.Optional(Count) }), { maxItems: shownModelsMax }),
      ),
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
      /** Only the aliases of these models have changed since the request's `aliases`. `/`: rejections too. */
      changedModels: Type.Optional(Type.Array(Type.Unsafe<Path>(Type.String()))),
      takesShownChanges: Type.Optional(Type.Boolean()),
      /** The certificates that were revoked since the request's `revokedCursor`, if any. */
      revoked: Type.Optional(Type.Object({ cursor: Type.String(), added: Type.Array(RevokedCertificateSchema) })),
    }),
  ),
  /** Leader only. Takes the worker's demand for each under store and returns time-limited quotas. */
  leaseOrigins: unary(
    notOverHttp,
    reportOf({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      demands: Type.Array(OriginDemand, { maxItems: 1000 }),
    }),
    Type.Object({ leases: Type.Array(OriginLease) }),
  ),
  /** Leader only. Reports metered traffic, which is in the ledger when the call returns. Idempotent. */
  reportEgress: unary(
    notOverHttp,
    reportOf({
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
    notOverHttp,
    Type.Object({ workerId: WorkerIdSchema, incarnation: Type.String(), id: FileVersionIdSchema, sizeBytes: Count }),
    Type.Object({ workers: Type.Array(WorkerIdSchema) }),
  ),
  /**
   * Leader only. Like `copiers`, for a `workers://` file. `workers` lists candidates, best first. `wanted` of them
   * should store the file, and the write is acknowledged once `needed` have, in addition to the caller. Throws
   * `unavailable` if there are too few.
   */
  keepers: unary(
    notOverHttp,
    Type.Object({ workerId: WorkerIdSchema, incarnation: Type.String(), id: FileVersionIdSchema, sizeBytes: Count }),
    Type.Object({ workers: Type.Array(WorkerIdSchema), needed: Count, wanted: Count }),
  ),
  /** Leader only. Whether a `file://` store may follow a symbolic link (`FollowedLink`). */
  mayFollowLink: unary(
    notOverHttp,
    Type.Object({ mountId: MountIdSchema, key: Type.String(), target: Type.String(), use: oneOf("read", "write") }),
    Type.Object({ isAllowed: Type.Boolean() }),
  ),
  /** Leader only. Resolves the download location of a content (`UnderStore.signpost`) once for all workers. */
  signpost: unary(
    notOverHttp,
    Type.Object({
      mountId: MountIdSchema,
      key: Type.String(),
      etag: Type.String({ maxLength: 1024 }),
      /** Return these `bytes` instead, if the leader has a caller's token for them. At most one block. */
      range: Type.Optional(Type.Object({ position: Count, length: Count })),
    }),
    Type.Object({ text: Type.Optional(Type.String()), bytes: Type.Optional(bytes()) }),
  ),
  reportLoad: unary(
    notOverHttp,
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
          /** Whether the error may pass. */
          retryable: Type.Optional(Type.Boolean()),
          /** The error's `details.problem`. */
          problem: Type.Optional(Type.String()),
        }),
        { maxItems: 1000 },
      ),
    }),
    Empty,
  ),
  /** Answers a `drop-version` order with the latest paths at which other versions hold its files. */
  reportDrop: unary(
    notOverHttp,
    Type.Object({
      workerId: WorkerIdSchema,
      incarnation: Type.String(),
      order: Count,
      held: Type.Array(
        Type.Object({
          id: FileVersionIdSchema,
          paths: Type.Array(Type.String(), { maxItems: holdingPathsMax }),
          /** `paths` may lack some: there are too many, or the worker has found the file without a record. */
          isUncertain: Type.Boolean(),
        }),
        { maxItems: droppedFilesMax },
      ),
    }),
    Empty,
  ),
  /** Leader only. The part of the worker list that the caller lacks after a `workers-changed` order. */
  workerChanges: unary(
    notOverHttp,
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
};
