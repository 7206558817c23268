/** The options of a shared journal, and the assembly of its components. */

import { HeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { Election } from "../election/election.ts";
import type { Entry, StateMachine } from "../journal.ts";
import { Applier } from "../state/applier.ts";
import { Divergence } from "../state/divergence.ts";
import type { SharedStore } from "../stores/shared-store.ts";
import { SharedCheckpointer } from "./checkpointer.ts";
import { SharedDigests } from "./digests.ts";
import { SharedFollower } from "./follower.ts";
import { readSharedCluster } from "./format.ts";
import { SharedHistory } from "./history.ts";
import type { SharedJournalLimits } from "./limits.ts";
import type { AskMember, SharedMembers } from "./members.ts";
import { SharedObjects } from "./objects.ts";
import { SharedPlace } from "./place.ts";
import { SharedPositions } from "./positions.ts";
import { SharedReader } from "./reader.ts";
import { SharedRecords } from "./records.ts";
import { SharedState } from "./state.ts";

export type SharedJournalOptions<Result> = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: Metrics;
  /** A directory that `formatSharedJournal` has created. */
  readonly directory: string;
  /** If given, the journal must be this cluster's. */
  readonly clusterId?: ClusterId;
  /** Must be the one that the directory was formatted for. */
  readonly id: string;
  readonly machine: StateMachine<Result>;
  /** The caller closes it after the journal. */
  readonly store: SharedStore;
  /** The journal starts and closes it. */
  readonly election: Election;
  /** The state is at or near the end of the log, so this master joins the election while the rest is being opened. */
  readonly isCaughtUp?: boolean;
  readonly random: Random;
  /** Asks another master by its RPC address for its progress. */
  readonly askMember?: AskMember;
  readonly limits?: Partial<SharedJournalLimits>;
  /** The interval of test writes. Absent: none are made, and a primary never hands over by itself. */
  readonly probeEveryMs?: number;
  /** The id of this boot of the computer; by default the kernel is asked. */
  readonly bootId?: string;
  /** Called once, when the log or the state can no longer be trusted: the process should end, and not by `close`. */
  readonly onFatal: (error: HeadpondError) => void;
  /** The state differs from the other masters'. This master stops serving and leading until it is repaired. */
  readonly onDiverged?: (details: string) => void;
};

export type SharedParts<Result> = {
  readonly place: SharedPlace;
  readonly objects: SharedObjects;
  readonly records: SharedRecords;
  readonly history: SharedHistory;
  readonly follower: SharedFollower;
  readonly applier: Applier<Result>;
  readonly checkpointer: SharedCheckpointer;
  readonly digests: SharedDigests;
  readonly divergence: Divergence;
  readonly positions: SharedPositions;
  readonly marks: Marks;
};

export type SharedPartsOptions<Result> = {
  readonly options: SharedJournalOptions<Result>;
  readonly limits: SharedJournalLimits;
  readonly logger: Logger;
  readonly signal: AbortSignal;
  readonly members: SharedMembers;
  readonly onApplied: (entries: readonly Entry[], results: readonly Result[]) => void;
  /** It neither leads nor is about to. */
  readonly isStandby: () => boolean;
  readonly onJump: () => void;
  readonly onDiverged: (details: string) => void;
  readonly onStoreError: (error: HeadpondError | undefined) => void;
  readonly onFatal: (error: HeadpondError) => void;
};

/** Generates unique marks for the objects that this master writes, distinct from every other master's. */
export class Marks {
  readonly #id: string;
  readonly #random: Random;
  #count = 0;

  constructor(id: string, random: Random) {
    this.#id = id;
    this.#random = random;
  }

  next(): string {
    return `${this.#id}.${++this.#count}.${Buffer.from(this.#random.bytes(8)).toString("hex")}`;
  }
}

/**
 * Opens the local directory, and checks that the store belongs to this cluster. Closes what it has opened if it throws.
 */
export async function openSharedParts<Result>(given: SharedPartsOptions<Result>): Promise<SharedParts<Result>> {
  const { options, limits, logger, signal, members } = given;
  const { disk, clock, directory, id, machine, store, random } = options;
  const place = await SharedPlace.open({
    disk,
    directory,
    clusterId: options.clusterId,
    id,
    bootId: options.bootId,
    logger,
  });
  try {
    const objects = new SharedObjects({
      store,
      clusterId: place.clusterId,
      clock,
      random,
      limits: limits.retry,
      onStoreError: given.onStoreError,
    });
    await checkCluster(objects, place.clusterId, signal);
    const records = new SharedRecords(objects);
    const history = new SharedHistory({ objects, records, rememberedSlots: limits.rememberedSlots, signal });
    const reader = new SharedReader({
      objects,
      records,
      aheadMax: limits.readAheadSlots,
      aheadBytesMax: limits.readAheadBytes,
    });
    const state = new SharedState({ disk, place, objects, records, machine, logger });
    const marks = new Marks(id, random);
    const applier = new Applier<Result>({
      machine,
      clock,
      sliceEntries: limits.applySliceEntries,
      digests: {
        everyEntries: limits.digestEveryEntries,
        onDigest: (index, digest) => digests.own(index, digest),
      },
      standby: { isStandby: given.isStandby, retryMs: limits.noSpaceRetryMs },
      onApplied: given.onApplied,
      onFatal: given.onFatal,
    });
    // Closing does not wait for the state's disk to catch up.
    signal.addEventListener("abort", () => void applier.close());
    const positions = new SharedPositions({ place, history, machine, clock, logger, everyMs: limits.positionEveryMs });
    const follower = new SharedFollower({
      objects,
      records,
      reader,
      state,
      history,
      applier: applier as Applier<unknown>,
      machine,
      onJump: () => {
        positions.reset();
        given.onJump();
      },
    });
    const divergence = new Divergence({ trust: place.trust, logger, onRaised: given.onDiverged });
    const digests = new SharedDigests({
      id,
      objects,
      clock,
      logger,
      waitMs: limits.digestWaitMs,
      signal,
      ids: () => members.candidates.map((candidate) => candidate.id),
      leaderId: () => members.leaderId,
      nextMark: () => marks.next(),
      onDiverged: (details) => divergence.raise(details),
    });
    const checkpointer = new SharedCheckpointer({
      id,
      machine,
      objects,
      records,
      history,
      checkpoints: place.checkpoints,
      clock,
      logger,
      everyBytes: limits.checkpointEveryBytes,
      everyEntries: limits.checkpointEveryEntries,
      everySlots: limits.checkpointEverySlots,
      rankDelay: limits.checkpointRankDelay,
      rank: () => members.checkpointRank,
      mayMake: () => divergence.details === undefined,
      confirm: () => digests.confirm(),
      nextMark: () => marks.next(),
      signal,
    });
    return {
      place,
      objects,
      records,
      history,
      follower,
      applier,
      checkpointer,
      digests,
      divergence,
      positions,
      marks,
    };
  } catch (error) {
    await place.release();
    throw error;
  }
}

async function checkCluster(objects: SharedObjects, clusterId: ClusterId, signal: AbortSignal): Promise<void> {
  const { store } = objects;
  const found = await objects.repeat(() => readSharedCluster(store, signal), signal);
  if (found === clusterId) return;
  const message =
    found === undefined
      ? `${store.uri}: there is no journal of cluster ${clusterId} here (its object "cluster" is missing): check the store, or run "headpond format"`
      : `${store.uri}: this journal belongs to cluster ${found}, not ${clusterId}: check the store of the journal`;
  throw new HeadpondError(found === undefined ? "not-found" : "invalid", message);
}
