/** Limits of the master itself, and overrides of its components' defaults. */

import type { ArchiveLimits } from "./archive/archiver.ts";
import type { FollowLimits } from "./follow/home-follower.ts";
import type { StoreRefreshLimits } from "./hooks/store-refresh.ts";
import type { HubMonitorLimits } from "./hub/monitor.ts";
import type { JobLimits } from "./jobs/jobs.ts";
import type { JobRunLimits } from "./jobs/run.ts";
import type { IntentLimits } from "./leader/intents.ts";
import type { StagedWriteLimits } from "./leader/staged-writes.ts";
import type { DeletionLimits } from "./pins/deleted-copies.ts";
import type { PublishingLimits } from "./policies/publishing.ts";
import type { ReplicationLimits } from "./replication/replication-manager.ts";
import type { HousekeepingLimits } from "./services/housekeeping.ts";
import type { EventLimits } from "./state/events.ts";
import type { SyncLimits } from "./sync/sync.ts";
import type { WorkerRegistryLimits } from "./workers/worker-registry.ts";

export type MasterLimits = {
  /** After it starts listening, a master waits this long for workers to register before it plans or lists them. */
  readonly settleMs: number;
  /** Maximum wait for the workers that were registered under the previous leader. */
  readonly settleMaxMs: number;
  /**
   * The same after a failover, if most of them are attached and the others have not even connected. Running workers
   * retry every second, so those are probably down.
   */
  readonly settleFailoverMs: number;
  /** Worker list changes are batched for this long. */
  readonly listDelayMs: number;
  /** A stopping leader waits this long for a successor. */
  readonly handOverMs: number;
  readonly workers: Partial<WorkerRegistryLimits>;
  readonly sync: Partial<SyncLimits>;
  readonly intents: Partial<IntentLimits>;
  readonly writes: Partial<StagedWriteLimits>;
  readonly archive: Partial<ArchiveLimits>;
  readonly jobs: Partial<JobLimits>;
  readonly jobRuns: Partial<JobRunLimits>;
  readonly replication: Partial<ReplicationLimits>;
  readonly publishing: Partial<PublishingLimits>;
  readonly housekeeping: Partial<HousekeepingLimits>;
  readonly deletions: Partial<DeletionLimits>;
  readonly events: Partial<EventLimits>;
  readonly storeRefresh: Partial<StoreRefreshLimits>;
  readonly hubMonitor: Partial<HubMonitorLimits>;
  readonly follow: Partial<FollowLimits>;
};

export const masterLimits: MasterLimits = {
  settleMs: 1000,
  settleMaxMs: 10_000,
  settleFailoverMs: 2000,
  listDelayMs: 50,
  handOverMs: 3000,
  workers: {},
  sync: {},
  intents: {},
  writes: {},
  archive: {},
  jobs: {},
  jobRuns: {},
  replication: {},
  publishing: {},
  housekeeping: {},
  deletions: {},
  events: {},
  storeRefresh: {},
  hubMonitor: {},
  follow: {},
};
