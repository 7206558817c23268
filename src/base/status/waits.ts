/** Why a reader, load or rollout is waiting. `headpond why`, the API, the console and the metrics use these causes. */

import type { WorkerLimit } from "../cluster.ts";
import type { ErrorCode } from "../errors.ts";
import { Count, JobIdSchema, oneOf, PathSchema, type Static, TimeMs, Type, WorkerIdSchema } from "../schema.ts";

/** The causes of loads. Those that need an operator come first. */
export const loadCauses = [
  ...["no-space", "denied", "origin-error", "changed", "corrupt", "error", "worker-lost", "budget"],
  ...["worker-problem", "stalled", "origin-throttled", "origin-slow", "peer-slow", "disk", "cpu", "network"],
  ...["queued", "planning", "transferring", "verifying"],
] as const;
export type LoadCause = (typeof loadCauses)[number];

/** The causes of readers: clients of a gateway, a FUSE mount or the SDK. */
export const readerCauses = [
  ...["no-leader", "no-space", "denied", "origin-error", "changed", "corrupt", "budget", "origin-throttled"],
  ...["origin-slow", "peer-slow", "disk", "cpu", "network", "metadata-slow", "queued", "transferring", "verifying"],
] as const satisfies readonly WaitCause[];

/** All causes, the most urgent first, and the two states of a model for which nothing waits. */
export const waitCauses = [
  "no-leader",
  ...["no-workers", "unreadable", "version-name", "alias-error", "upload-incomplete", "alias-held"],
  ...loadCauses,
  ...["metadata-slow", "not-requested", "ready"],
] as const;
export type WaitCause = (typeof waitCauses)[number];

/** Causes with which data still moves, or for which nothing has to. */
const harmlessCauses: ReadonlySet<WaitCause> = new Set([
  ...(["ready", "not-requested", "alias-held", "upload-incomplete", "planning", "transferring", "verifying"] as const),
  ...(["queued", "network", "disk", "cpu", "origin-slow", "origin-throttled", "peer-slow", "metadata-slow"] as const),
]);

/** Whether nothing advances until an operator acts, or a fault ends. */
export function isStopped({ cause }: { readonly cause: WaitCause }): boolean {
  return !harmlessCauses.has(cause);
}

export const errorCauses: Readonly<Partial<Record<ErrorCode, LoadCause & ReadCause["cause"]>>> = {
  "no-space": "no-space",
  denied: "denied",
  unauthenticated: "denied",
  "under-store": "origin-error",
  "version-mismatch": "changed",
  "not-found": "changed",
  corrupt: "corrupt",
};

export const limitCauses = {
  card: "network",
  cores: "cpu",
  disk: "disk",
  origin: "origin-slow",
} as const satisfies Record<WorkerLimit, LoadCause>;

export const ReadCause = Type.Object({
  /** Any text on the wire, so that a newer worker's cause cannot invalidate its heartbeat. */
  cause: Type.Unsafe<(typeof readerCauses)[number]>(Type.String()),
  /** The error behind the cause. */
  detail: Type.Optional(Type.String()),
  /** The slow peer. */
  peer: Type.Optional(WorkerIdSchema),
  budget: Type.Optional(Type.String()),
  /** The error's `details.problem`. */
  problem: Type.Optional(Type.String()),
});
export type ReadCause = Static<typeof ReadCause>;

export function isKnownCause({ cause }: ReadCause): boolean {
  return readerCauses.includes(cause);
}

/** A file that a worker has just failed to read from its under store. It may still be trying. */
export const FailedRead = Type.Object({ path: PathSchema, error: Type.String() });
export type FailedRead = Static<typeof FailedRead>;

/** The waiting reads of one client for one model, as its worker reports them. */
export const WaitingReader = Type.Object({
  gateway: Type.String(),
  /** The client's IP address, or the directory of a FUSE mount. */
  address: Type.String(),
  /** The authenticated name. */
  caller: Type.Optional(Type.String()),
  /** `namespace/name` */
  pod: Type.Optional(Type.String()),
  /** The Hub repository or the directory that is read; the requested path until a master has resolved it. */
  path: PathSchema,
  why: ReadCause,
  /** Requests that are waiting. 0: the last one has failed with this cause, even if the client is trying again. */
  reads: Count,
  /** From the start of the wait until a read last waited or failed, and the time since then. */
  waitedMs: Count,
  idleMs: Count,
});
export type WaitingReader = Static<typeof WaitingReader>;

/** A client that waits, at a worker. A pod whose volume waits for a load has the gateway `csi`, and no address. */
export const NamedReader = Type.Object({
  worker: WorkerIdSchema,
  gateway: Type.String(),
  address: Type.Optional(Type.String()),
  caller: Type.Optional(Type.String()),
  pod: Type.Optional(Type.String()),
});
export type NamedReader = Static<typeof NamedReader>;

/** For example `pod ml/vllm-0 (fuse)` or `ann at 10.0.3.7 (s3)`. */
export function describeReader({ gateway, address, caller, pod }: NamedReader): string {
  const name = pod === undefined ? [caller, address].filter(Boolean).join(" at ") : `pod ${pod}`;
  return `${name} (${gateway})`;
}

export const Wait = Type.Object({
  /** `model`: no load is running for it, and the cause is `ready`, `verifying` or `not-requested`. `cluster`: `no-leader`. */
  kind: oneOf("load", "rollout", "model", "reader", "cluster"),
  path: PathSchema,
  cause: oneOf(...waitCauses),
  /** Names what waits, and why. */
  message: Type.String(),
  /** The error or reason behind the cause, if there is one. */
  detail: Type.Optional(Type.String()),
  /** Absent if there is nothing to do. */
  remedy: Type.Optional(Type.String()),
  /** When the load failed, the first reader began to wait, or the leader first saw this cause. Absent for a `model`. */
  sinceMs: Type.Optional(TimeMs),
  /** Until the load ends, or until its budget resets. Absent if unknown. */
  etaSeconds: Type.Optional(Type.Number()),
  job: Type.Optional(JobIdSchema),
  /** The number of the load's workers that have this cause, and the first few of them. */
  workerCount: Type.Optional(Count),
  workers: Type.Optional(Type.Array(WorkerIdSchema)),
  /** Summed over those workers. */
  bytesDone: Type.Optional(Count),
  bytesTotal: Type.Optional(Count),
  /** The name of the budget that stops the load. */
  budget: Type.Optional(Type.String()),
  /** The number of clients that wait, and the first few, if the caller may know them. */
  readerCount: Type.Optional(Count),
  readers: Type.Optional(Type.Array(NamedReader)),
  /** The worker that sends too slowly. */
  peer: Type.Optional(WorkerIdSchema),
  /** The site that has reported the wait. */
  site: Type.Optional(Type.String()),
  /** The cause stops a load or reader that has not given up. */
  isBlocked: Type.Optional(Type.Boolean()),
  /** The `problem` of a load's failure, or `unlisted` for a directory that policies cannot poll. */
  problem: Type.Optional(Type.String()),
});
export type Wait = Static<typeof Wait>;

export const waitLimits = {
  /** A load or reader that has been blocked for this long is a problem. An election or a restart takes less. */
  stuckMs: 15_000,
  /** Waits per reply, unless the request has a `limit`. */
  listedDefault: 200,
  /** Workers, and readers, that one wait names. */
  workersNamedMax: 10,
  /** Waiting readers per heartbeat; those that have waited longest. */
  readersReportedMax: 32,
  /** Files with a failed read of their store, per heartbeat; the latest. */
  failedReadsReportedMax: 16,
  /** Directories that cannot be listed, per reply. More would displace the loads. */
  unlistedMax: 100,
  /** Characters of an error or a client's name in such a report. */
  detailCharactersMax: 500,
} as const;
