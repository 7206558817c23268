/** The limits of the Raft journal. */

import { GiB, MiB } from "../../base/units.ts";
import { defaultRaftConfig, defaultRaftLimits, type RaftConfig, type RaftLimits } from "../../raft/types.ts";
import { defaultWalLimits, type WalLimits } from "../log/wal.ts";
import { defaultFeedLimits, type FeedLimits } from "../state/feed.ts";
import { defaultGatheringLimits, type GatheringLimits } from "../state/gathering.ts";
import { defaultRaftMembersLimits, type RaftMembersLimits } from "./members.ts";

export type RaftJournalLimits = {
  readonly maxPayloadBytes: number;
  /** Maximum pending proposals. More are refused with `overloaded`. */
  readonly maxQueuedEntries: number;
  readonly maxQueuedBytes: number;
  /** Proposals are passed to the Raft core in portions of this size, so that overload refuses only some. */
  readonly portionBytes: number;
  readonly gathering: GatheringLimits;
  /** Maximum waiting reads. */
  readonly maxQueuedReads: number;
  /**
   * Maximum entries per `apply` call before yielding. Clients' follow-up requests arrive together, so this also sets
   * the typical message and flush size. Measured with three masters and a client in one process, 256 in flight: 18.9 us
   * of CPU time per entry with slices of 64, and 13.1 us with 256.
   */
  readonly applySliceEntries: number;
  /** A checkpoint is made after this many payload bytes or entries, whichever comes first. */
  readonly checkpointEveryBytes: number;
  readonly checkpointEveryEntries: number;
  /** Minimum and maximum log retained before a checkpoint, for lagging followers. */
  readonly logKeepBytes: number;
  readonly logMaxBytes: number;
  /** Memory for the newest entries, and the share of it for entries that are already applied. */
  readonly logMemoryBytes: number;
  readonly logAppliedBytes: number;
  /** Entries between state digest comparisons. */
  readonly digestEveryEntries: number;
  /** How long a digest mismatch waits for lagging masters. */
  readonly digestWaitMs: number;
  /** Idle time after which the states are compared regardless of the index. */
  readonly digestRestMs: number;
  /** Idle time before the log gets a witness record (`Wal.witness`). */
  readonly restMs: number;
  /** Retry delay after a full disk. */
  readonly noSpaceRetryMs: number;
  /** Timing of the consensus. */
  readonly raft: Partial<RaftConfig>;
  /** Limits of the consensus. */
  readonly core: Partial<RaftLimits>;
  readonly members: Partial<RaftMembersLimits>;
  readonly feed: FeedLimits;
  readonly wal: WalLimits;
};

export const defaultRaftJournalLimits = {
  maxPayloadBytes: MiB,
  maxQueuedEntries: 65_536,
  maxQueuedBytes: 64 * MiB,
  portionBytes: MiB,
  gathering: defaultGatheringLimits,
  maxQueuedReads: 65_536,
  applySliceEntries: 256,
  checkpointEveryBytes: GiB,
  checkpointEveryEntries: 10_000_000,
  logKeepBytes: 256 * MiB,
  logMaxBytes: 4 * GiB,
  logMemoryBytes: 32 * MiB,
  logAppliedBytes: MiB,
  digestEveryEntries: 100_000,
  digestWaitMs: 5000,
  digestRestMs: 5000,
  restMs: 20,
  noSpaceRetryMs: 250,
  raft: defaultRaftConfig,
  core: defaultRaftLimits,
  members: defaultRaftMembersLimits,
  feed: defaultFeedLimits,
  wal: defaultWalLimits,
} as const satisfies RaftJournalLimits;
