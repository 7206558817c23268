/** The options of a Raft journal, and the assembly of its components after recovery. */

import type { HeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Random } from "../../base/random.ts";
import { newestFeatureLevel } from "../../base/releases.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import { Raft } from "../../raft/raft.ts";
import type { AppendWork, NodeId, RaftConfig } from "../../raft/types.ts";
import { HealthMonitor, type JournalProgress } from "../health/monitor.ts";
import type { Entry, StateMachine } from "../journal.ts";
import type { Peers } from "../peers/peers.ts";
import { Applier } from "../state/applier.ts";
import { Checkpointer } from "../state/checkpointer.ts";
import { Digests } from "../state/digests.ts";
import { Divergence } from "../state/divergence.ts";
import { RaftInstaller } from "./installer.ts";
import { defaultRaftJournalLimits, type RaftJournalLimits } from "./limits.ts";
import { RaftLogStorage } from "./log.ts";
import { RaftMembers } from "./members.ts";
import { configurationsOf, type RaftPlace } from "./recovery.ts";
import { RaftWriter, toHardState } from "./writer.ts";

export type RaftJournalOptions<Result> = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: Metrics;
  /** A directory that `formatJournal` has created with `raft`. */
  readonly directory: string;
  /** If given, the journal must be this cluster's. */
  readonly clusterId?: ClusterId;
  /** Must be the one that the directory was formatted for. */
  readonly id: NodeId;
  /** `host:port` where the other masters reach this journal, if that is known: it may have moved since they got it. */
  readonly address?: string;
  readonly machine: StateMachine<Result>;
  readonly peers: Peers;
  readonly random: Random;
  /** This master's addresses for clients and workers; empty until they are known. */
  readonly addresses: () => { readonly rpc: string; readonly http: string };
  readonly limits?: Partial<RaftJournalLimits>;
  /**
   * Set at a migration cutover. The disk has granted no leases in this journal, so it may vote at once, and the old
   * journal's leader campaigns as soon as a majority is connected.
   */
  readonly succession?: "led" | "followed" | undefined;
  /** Sent to the other masters. */
  readonly software?: string;
  readonly featureLevel?: number;
  readonly declaredDigest?: () => string | undefined;
  /** The interval of test writes while the journal is idle. Absent: none are made. */
  readonly probeEveryMs?: number;
  /** The id of this boot of the computer; by default the kernel is asked. */
  readonly bootId?: string;
  /** Called once, when the log or the state can no longer be trusted: the process should end, and not by `close`. */
  readonly onFatal: (error: HeadpondError) => void;
  /** The state differs from the other masters'. This master stops serving and leading until it is repaired. */
  readonly onDiverged?: (details: string) => void;
  /** Another master does not accept this one, e.g. because it knows it with another disk. */
  readonly onRefused?: (id: NodeId, reason: string) => void;
};

/** The core gives a successor one election timeout to catch up; its election may take another one. */
const transferShare = 3;

/** The components that exist between `start` and `close`. */
export type RaftParts<Result> = RaftPlace & {
  readonly config: RaftConfig;
  readonly core: Raft;
  readonly storage: RaftLogStorage;
  readonly writer: RaftWriter;
  readonly applier: Applier<Result>;
  readonly checkpointer: Checkpointer;
  readonly installer: RaftInstaller;
  readonly digests: Digests;
  /** Called on every tick. */
  readonly compareStates: () => void;
  readonly divergence: Divergence;
  readonly members: RaftMembers;
  readonly health: HealthMonitor;
};

export type RaftPartsOptions<Result> = {
  readonly options: RaftJournalOptions<Result>;
  readonly limits: RaftJournalLimits;
  readonly config: RaftConfig;
  readonly logger: Logger;
  readonly place: RaftPlace;
  readonly wake: () => void;
  readonly onWritten: (works: readonly AppendWork[], durationMs: number) => void;
  readonly onNoSpace: () => void;
  readonly onApplied: (entries: readonly Entry[], results: readonly Result[]) => void;
  readonly onInstalled: (index: number) => void;
  readonly onDiverged: (details: string) => void;
  readonly onFatal: (error: HeadpondError) => void;
};

export function assembleRaft<Result>(all: RaftPartsOptions<Result>): RaftParts<Result> {
  const { options, limits, config, logger, place, wake, onFatal } = all;
  const { clock, disk, id, machine, random, peers, addresses } = options;
  const { wal, identity } = place;
  const checkpointer = new Checkpointer({
    ...place,
    machine,
    clock,
    logger,
    everyBytes: limits.checkpointEveryBytes,
    everyEntries: limits.checkpointEveryEntries,
    logKeepBytes: limits.logKeepBytes,
    logMaxBytes: limits.logMaxBytes,
    configurationAt: (index) => core.configurationAt(index),
  });
  const snapshot = (): Checkpointer["point"] => checkpointer.point;
  const storage = new RaftLogStorage({
    wal,
    memoryBytes: limits.logMemoryBytes,
    appliedBytes: limits.logAppliedBytes,
    appliedIndex: () => machine.applied.index,
    snapshot,
    onLoaded: wake,
    onFatal,
  });
  const appliedIndex = machine.applied.index;
  const configurations = configurationsOf(place, appliedIndex);
  const core: Raft = new Raft({
    id,
    config,
    limits: { ...defaultRaftJournalLimits.core, ...limits.core },
    random,
    storage,
    hardState: toHardState(wal.hardState),
    configurations,
    appliedIndex,
    restartedAtMs: clock.monotonicMs() - (options.succession === undefined ? 0 : config.electionTimeoutMs),
    admitted: identity.mayVote(configurations.at(-1)?.configuration),
    healthOf: (peer) => members.healthOf(peer),
  });
  const divergence = new Divergence({
    trust: place.trust,
    logger,
    onRaised: (details) => {
      // It still votes, because its log is correct.
      core.mayStand = false;
      all.onDiverged(details);
    },
  });
  const digests = new Digests({
    id,
    clock,
    waitMs: limits.digestWaitMs,
    voters: () => core.configuration.configuration.voters,
    leader: () => core.leader,
    onDiverged: (details) => divergence.raise(details),
  });
  const retryMs = limits.noSpaceRetryMs;
  const health: HealthMonitor = new HealthMonitor({
    clock,
    machine,
    progress: () => progressOf(core, members),
    error: () => divergence.details ?? describeNoSpace(writer.noSpace),
  });
  const { onWritten, onNoSpace } = all;
  const writer = new RaftWriter({ wal, clock, meter: health.log, retryMs, onFatal, onWritten, onNoSpace });
  const applier = new Applier<Result>({
    machine,
    clock,
    sliceEntries: limits.applySliceEntries,
    digests: {
      everyEntries: limits.digestEveryEntries,
      onDigest: (index, digest) => {
        digests.own(index, digest);
        digests.judge();
      },
    },
    standby: { isStandby: () => core.role !== "leader", retryMs },
    onApplied: all.onApplied,
    onDone: (lastIndex) => {
      core.applied(lastIndex);
      wake();
    },
    onFatal,
  });
  const { onInstalled } = all;
  const installing = { core, storage, writer, applier, checkpointer };
  const installer = new RaftInstaller({
    ...installing,
    disk,
    clock,
    onInstalled: (index) => {
      digests.reset();
      divergence.heal();
      core.mayStand = true;
      onInstalled(index);
    },
    wake,
    onFatal,
  });
  const members: RaftMembers = new RaftMembers({
    core,
    peers,
    identity,
    clock,
    logger,
    transferTimeoutMs: transferShare * config.electionTimeoutMs,
    succeeds: options.succession === "led",
    software: options.software ?? "",
    featureLevel: options.featureLevel ?? newestFeatureLevel,
    limits: { ...defaultRaftJournalLimits.members, ...limits.members },
    addresses,
    state: () => ({
      appliedIndex: machine.applied.index,
      ...digests.newest,
      sees: core.lastIndex === 0 && core.term === 0 ? identity.sees : undefined,
      full: writer.noSpace !== undefined,
      health: health.report(),
      declaredDigest: options.declaredDigest?.(),
    }),
    wake,
  });
  const compareStates = (): void => {
    // While it is being replaced there is no state.
    if (!installer.isIdle) return;
    digests.tick({ index: machine.applied.index, digest: () => machine.digest() }, limits.digestRestMs);
  };
  return { ...place, ...installing, config, installer, digests, compareStates, divergence, members, health };
}

/** A follower does not wait for uncommitted entries: whether they commit is up to the leader and the others. */
function progressOf(core: Raft, members: RaftMembers): JournalProgress {
  const { lastIndex, commitIndex, stableIndex, stalledAgoMs } = core;
  const awaitedIndex = core.role === "leader" ? lastIndex : Math.max(commitIndex, members.leaderAppliedIndex);
  return { receivedIndex: lastIndex, durableIndex: stableIndex, awaitedIndex, stalledAgoMs };
}

function describeNoSpace(error: HeadpondError | undefined): string | undefined {
  return error && `the log cannot be written, there is no space: ${error.message}`;
}
