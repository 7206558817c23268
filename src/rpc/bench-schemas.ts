/** Messages with which `headpond bench` makes a worker measure its disks, a link or an origin (docs/guides/bench.md). */

import { Count, FileVersionIdSchema, MountIdSchema, type Static, Type, WorkerIdSchema } from "../base/schema.ts";

/** Longest measurement of one resource. */
export const probeDurationMaxMs = 60_000;
/** Ranges that one worker reads from an origin. */
export const probeRangesMax = 256;

export const addressed = {
  /** The worker that the request is meant for. */
  worker: WorkerIdSchema,
  /** From the masters' `prepareBench` or `prepareDiagnostics`; required with access control on. */
  ticket: Type.Optional(Type.String({ maxLength: 4096 })),
};
const bounded = { ...addressed, durationMs: Type.Integer({ minimum: 1, maximum: probeDurationMaxMs }) };

/** Cumulative milliseconds. The difference between two readings gives the utilization. */
export const CpuTimes = Type.Object({
  elapsedMs: Type.Number(),
  /** CPU time of the main thread. */
  mainThreadMs: Type.Number(),
  /** CPU time of the process, divided by the number of CPUs that it may use. */
  processMs: Type.Number(),
  /** Busy time of the machine's average CPU. */
  machineMs: Type.Number(),
});
export type CpuTimes = Static<typeof CpuTimes>;

export const InspectRequest = Type.Object({
  ...addressed,
  /** Mounts whose price is wanted. */
  mounts: Type.Array(MountIdSchema, { maxItems: probeRangesMax }),
  /** Start the I/O threads now, so that their start is not measured. */
  startsThreads: Type.Boolean(),
  /** Asks for `pendingBytes` of the files at or below this path. */
  path: Type.Optional(Type.String({ maxLength: 4096 })),
});

export const WorkerFacts = Type.Object({
  cpus: Count,
  threads: Count,
  hasTls: Type.Boolean(),
  /** The size of a model that certainly fits without evicting anything. */
  freeBytes: Count,
  /** A model is stored in one cache directory, not spread over all. */
  keepsModelsTogether: Type.Boolean(),
  /** The highest price of reading the requested mounts. Absent if one is unknown. */
  originDollarsPerGb: Type.Optional(Type.Number()),
  /** The price of traffic between the zones of its region. */
  zoneDollarsPerGb: Type.Number(),
  cpu: CpuTimes,
  /** What running transfers have yet to receive. Absent once all their blocks are stored. */
  pendingBytes: Type.Optional(Count),
});
export type WorkerFacts = Static<typeof WorkerFacts>;

export const Throughput = Type.Object({ bytes: Count, seconds: Type.Number() });
export type Throughput = Static<typeof Throughput>;

/** `bytesMax` applies to each cache directory. */
export const DiskProbeRequest = Type.Object({ ...bounded, bytesMax: Count });
export const DiskProbeReply = Type.Object({
  directories: Type.Array(
    Type.Object({
      path: Type.String(),
      write: Type.Optional(Throughput),
      read: Type.Optional(Throughput),
      /** Why the directory was not measured. */
      problem: Type.Optional(Type.String()),
    }),
  ),
});
export type DiskProbeReply = Static<typeof DiskProbeReply>;

/** The worker receives from `from`, another worker of its region. */
export const LinkProbeRequest = Type.Object({ ...bounded, from: WorkerIdSchema, bytesMax: Count });

export const FileRange = Type.Object({ id: FileVersionIdSchema, position: Count, length: Count });
export type FileRange = Static<typeof FileRange>;

export const OriginProbeRequest = Type.Object({
  ...bounded,
  ranges: Type.Array(FileRange, { maxItems: probeRangesMax }),
});
export const OriginProbeReply = Type.Object({
  /** Timed from the first byte. */
  read: Throughput,
  firstByteMs: Type.Number(),
  /** An origin rate limit of the mount applied. */
  isRateLimited: Type.Boolean(),
  /** The worker's main thread was saturated, so the origin may be faster. */
  isCpuBound: Type.Boolean(),
});
export type OriginProbeReply = Static<typeof OriginProbeReply>;
