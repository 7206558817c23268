/** Limits of a master in one place: its own, and those of its parts where they are not the parts' defaults. */

import type { StoreLookLimits } from "./hooks/store-refresh.ts";
import type { JobLimits } from "./jobs/jobs.ts";
import type { JobRunLimits } from "./jobs/run.ts";
import type { IntentLimits } from "./leader/intents.ts";
import type { PublishingLimits } from "./policies/publishing.ts";
import type { ReplicationLimits } from "./replication/replication-manager.ts";
import type { DeadVersionLimits } from "./services/dead-versions.ts";
import type { HousekeepingLimits } from "./services/housekeeping.ts";
import type { EventLimits } from "./state/events.ts";
import type { SyncLimits } from "./sync/sync.ts";
import type { WorkerRegistryLimits } from "./workers/worker-registry.ts";

export type MasterLimits = {
  /** A master that began to listen less than this ago waits for workers to register before it makes plans or lists of them. */
  readonly settleMs: number;
  /** It waits longer, but no longer than this, for workers that the cluster had when it was last led. */
  readonly settleMaxMs: number;
  /** Changes of the list of workers are sent together, this long after the first. */
  readonly listDelayMs: number;
  /** A leader that stops waits so long for another one to take over. */
  readonly handOverMs: number;
  readonly workers: Partial<WorkerRegistryLimits>;
  readonly sync: Partial<SyncLimits>;
  readonly intents: Partial<IntentLimits>;
  readonly jobs: Partial<JobLimits>;
  readonly jobRuns: Partial<JobRunLimits>;
  readonly upkeep: Partial<ReplicationLimits>;
  readonly publishing: Partial<PublishingLimits>;
  readonly housekeeping: Partial<HousekeepingLimits>;
  readonly deadVersions: Partial<DeadVersionLimits>;
  readonly events: Partial<EventLimits>;
  readonly storeLooks: Partial<StoreLookLimits>;
};

export const masterLimits: MasterLimits = {
  settleMs: 1000,
  settleMaxMs: 10_000,
  listDelayMs: 50,
  handOverMs: 3000,
  workers: {},
  sync: {},
  intents: {},
  jobs: {},
  jobRuns: {},
  upkeep: {},
  publishing: {},
  housekeeping: {},
  deadVersions: {},
  events: {},
  storeLooks: {},
};
