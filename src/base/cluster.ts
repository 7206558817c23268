/** Public schemas of the cluster's status: its masters and workers. */

import type { Static } from "typebox";
import {
  ClusterIdSchema,
  Count,
  JobIdSchema,
  MasterIdSchema,
  oneOf,
  PlaceSchema,
  TimeMs,
  Type,
  WorkerIdSchema,
} from "./schema.ts";
import { ArchiveStatus } from "./status/archives.ts";
import { LoopStatus } from "./status/loops.ts";
import { MasterHealth } from "./status/master-health.ts";
import { SharingStatus } from "./status/sharing.ts";
import { TransferNotices } from "./transfer-notices.ts";
import { formatBytes, formatCount } from "./units.ts";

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
  /** Its release. */
  version: Type.Optional(Type.String()),
  /** From `worker.labels` and its Kubernetes Node. Absent if it has none. */
  labels: Type.Optional(Type.Record(Type.String(), Type.String({ maxLength: 63 }))),
  /** The part of `usedBytes` that cannot be evicted. */
  keptBytes: Type.Optional(Count),
  /** Bytes per second that it receives from under stores, and from other workers. */
  originRate: Type.Optional(Type.Number()),
  peerRate: Type.Optional(Type.Number()),
  /** The capacity of its largest cache directory, if it has several. */
  directoryBytesMax: Type.Optional(Count),
  /** What has made its transfers slower or more costly in the last hour. */
  notices: Type.Optional(TransferNotices),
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
  /** The progress of its writes. Absent if unknown. */
  health: Type.Optional(MasterHealth),
  /** The digest of its copy of `declared.file`, or `invalid`. Absent if it has none. */
  declaredDigest: Type.Optional(Type.String()),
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
  featureLevel: Count,
  /** A higher level that the responding master supports, if any. */
  featureLevelAvailable: Type.Optional(Count),
  /** The nodes that prevent the step to `featureLevelAvailable`, each with its reason. */
  featureLevelBlockers: Type.Optional(Type.Array(Type.String())),
  /** The leader is new and waits for workers to register, so `workers` may be incomplete. */
  awaitsWorkers: Type.Optional(Type.Boolean()),
  /** Pinned repositories that the Hub no longer has, and `hub.*` settings that are not in effect. */
  hubWarnings: Type.Optional(Type.Array(Type.String())),
  /** The backlogs of `workers://` mounts with an archive, if there are any. */
  archives: Type.Optional(Type.Array(ArchiveStatus)),
  /** The background loops, if the leader answers. */
  loops: Type.Optional(Type.Array(LoopStatus)),
  /** Present if teams share cached files, or have shared wrong bytes. */
  sharing: Type.Optional(SharingStatus),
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

/** Progress of draining a worker. */
const DrainedVersions = Type.Object({
  count: Count,
  bytes: Count,
  /** The first 1,000, as paths or `PATH@COMMIT`. Only administrators see them. */
  names: Type.Array(Type.String()),
});
export type DrainedVersions = Static<typeof DrainedVersions>;

export const DrainStatus = Type.Object({
  worker: WorkerIdSchema,
  /** `drained`: safe to remove, unless it has `lastCopies`. `away`: unreachable. `live`: not being drained. */
  state: oneOf("draining", "drained", "away", "live"),
  startedMs: Type.Optional(TimeMs),
  /** Files that are still to be copied. */
  files: Count,
  bytes: Count,
  /** Loads that make the copies. */
  jobs: Type.Array(JobIdSchema),
  /** Reasons why the drain is not progressing. */
  problems: Type.Array(Type.String()),
  /** The kept files of `lastCopies` that were overwritten in their store. */
  overwrittenFiles: Type.Optional(Count),
  /** Replaced versions that no alias or policy keeps, and that only draining workers have. */
  lastCopies: Type.Optional(DrainedVersions),
  /** Other versions and files that were not copied. Their next use fetches them from their store. */
  leftToStore: Type.Optional(DrainedVersions),
});
export type DrainStatus = Static<typeof DrainStatus>;

/** What stopping the worker would lose although the drain has ended, or undefined. */
export function drainWarning({ overwrittenFiles, lastCopies }: DrainStatus): string | undefined {
  if (overwrittenFiles === undefined && lastCopies === undefined) return undefined;
  if (overwrittenFiles === undefined)
    return "stopping it loses the last cached copy of commits that their store has replaced";
  const files = formatCount(overwrittenFiles, "overwritten file");
  return `stopping it loses ${files} of a pinned path or of worker storage`;
}

/** The versions that the drain has not copied, as titled lists. */
export function uncopiedVersions({ lastCopies, leftToStore }: DrainStatus): { title: string; names: string[] }[] {
  return Object.entries({ "Last copies": lastCopies, "Left to their stores": leftToStore }).flatMap(([title, list]) => {
    if (list === undefined) return [];
    const { count, bytes, names } = list;
    const others = count > names.length ? [`${count - names.length} not shown`] : [];
    return { title: `${title} (${formatBytes(bytes)})`, names: [...names, ...others] };
  });
}
