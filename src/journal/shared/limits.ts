/** The limits of the shared journal. */

import { GiB, MiB } from "../../base/units.ts";
import { defaultFeedLimits, type FeedLimits } from "../state/feed.ts";
import { defaultGatheringLimits, type GatheringLimits } from "../state/gathering.ts";
import { defaultRetryLimits, type RetryLimits } from "./objects.ts";

export type SharedJournalLimits = {
  readonly maxPayloadBytes: number;
  /** Maximum pending proposals. More are refused with `overloaded`. */
  readonly maxQueuedEntries: number;
  readonly maxQueuedBytes: number;
  /** Maximum waiting reads. */
  readonly maxQueuedReads: number;
  /** Maximum size of one slot. */
  readonly slotEntriesMax: number;
  readonly slotBytesMax: number;
  /** Maximum concurrent slot writes, capped by the store's `parallelCalls`. */
  readonly slotsInFlightMax: number;
  readonly gathering: GatheringLimits;
  /** Maximum concurrent epoch reads. */
  readonly epochReadsMax: number;
  /** Interval at which an idle primary checks its epoch. */
  readonly idleCheckMs: number;
  /** A primary yields after the store has been unreachable for this long. */
  readonly storeTimeoutMs: number;
  /** The same, if the store is as slow for all other masters. */
  readonly slowStoreTimeoutMs: number;
  /** Timeout for reads while the store is unreachable. */
  readonly readTimeoutMs: number;
  /** Retry delay after a full store. */
  readonly noSpaceRetryMs: number;
  /** Slots that a lagging reader prefetches, as long as the last ones stayed within the byte limit. */
  readonly readAheadSlots: number;
  readonly readAheadBytes: number;
  /** A standby's initial polling interval, which grows while no slots arrive. */
  readonly pollMinMs: number;
  readonly pollMaxMs: number;
  /** A standby spends at most 1/N of its time waiting for poll responses. */
  readonly pollShare: number;
  /** Cap on the polling interval that results from `pollShare`. */
  readonly pollSlowMs: number;
  /** Maximum entries per `apply` call. */
  readonly applySliceEntries: number;
  /**
   * A checkpoint is made after this many payload bytes, entries or slots, whichever comes first. Even a tiny slot is an
   * object to read, list and remove.
   */
  readonly checkpointEveryBytes: number;
  readonly checkpointEveryEntries: number;
  readonly checkpointEverySlots: number;
  /** Extra delay per rank before a master makes the checkpoint, as a fraction of the interval. */
  readonly checkpointRankDelay: number;
  /** Interval for saving the state's log position. */
  readonly positionEveryMs: number;
  /** Number of slot positions cached for rereading the log. */
  readonly rememberedSlots: number;
  /** Entries between state digest comparisons. */
  readonly digestEveryEntries: number;
  /** How long a digest mismatch waits for lagging masters. */
  readonly digestWaitMs: number;
  /** A deposed master waits between one and two times this before it tries to lead again. */
  readonly reclaimDelayMs: number;
  readonly retry: RetryLimits;
  readonly feed: FeedLimits;
};

export const defaultSharedJournalLimits = {
  maxPayloadBytes: MiB,
  maxQueuedEntries: 65_536,
  maxQueuedBytes: 64 * MiB,
  maxQueuedReads: 65_536,
  slotEntriesMax: 4096,
  slotBytesMax: 4 * MiB,
  slotsInFlightMax: 16,
  gathering: defaultGatheringLimits,
  epochReadsMax: 2,
  idleCheckMs: 500,
  storeTimeoutMs: 5000,
  slowStoreTimeoutMs: 30_000,
  readTimeoutMs: 1000,
  noSpaceRetryMs: 250,
  readAheadSlots: 32,
  readAheadBytes: 8 * MiB,
  pollMinMs: 10,
  pollMaxMs: 50,
  pollShare: 4,
  pollSlowMs: 200,
  applySliceEntries: 256,
  checkpointEveryBytes: GiB,
  checkpointEveryEntries: 10_000_000,
  checkpointEverySlots: 200_000,
  checkpointRankDelay: 0.5,
  positionEveryMs: 5000,
  rememberedSlots: 500_000,
  digestEveryEntries: 100_000,
  digestWaitMs: 5000,
  reclaimDelayMs: 500,
  retry: defaultRetryLimits,
  feed: defaultFeedLimits,
} as const satisfies SharedJournalLimits;
