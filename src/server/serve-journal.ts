/**
 * Opens a master's journal. Chooses the type from the directory and the configuration, and prepares the target of an
 * online migration (docs/internals/migration.md).
 */

import { randomBytes, randomUUID } from "node:crypto";
import { join } from "node:path";
import { formatAddress, parseAddressSetting } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { withSettings } from "../base/config-loader.ts";
import { HeadpondError } from "../base/errors.ts";
import type { ClusterId } from "../base/ids.ts";
import { Random } from "../base/random.ts";
import { backticked } from "../base/shell.ts";
import type { Logger } from "../io/logger.ts";
import type { Metrics } from "../io/metrics.ts";
import { mastersOnly } from "../io/tls/masters-only.ts";
import { defaultProbeEveryMs } from "../journal/health/monitor.ts";
import type { StateMachine } from "../journal/journal.ts";
import { LocalJournal } from "../journal/local-journal.ts";
import { type JournalType, type MovedFile, type PreparedFile, readMoved } from "../journal/migration.ts";
import { type InnerJournal, type JournalPlace, MovingJournal } from "../journal/move/moving-journal.ts";
import { SharedMoveTarget } from "../journal/move/shared-target.ts";
import { DirectoryTarget, type MoveTarget } from "../journal/move/target.ts";
import { TcpPeers } from "../journal/peers/tcp-peers.ts";
import { readIdentity } from "../journal/raft/identity.ts";
import { RaftJournal } from "../journal/raft/raft-journal.ts";
import type { RaftJournalOptions } from "../journal/raft/wiring.ts";
import { readSharedIdentity } from "../journal/shared/place.ts";
import { checkIsLocal } from "../journal/tools/convert.ts";
import { JournalMarks, voidByMove } from "../master/state/journal-marks.ts";
import type { CommandResult } from "../namespace/command.ts";
import { featureLevelMax } from "../namespace/feature-level.ts";
import type { Namespace } from "../namespace/namespace.ts";
import { defaultRaftConfig, leaseShare } from "../raft/types.ts";
import { journalDirectory } from "./master-directory.ts";
import { knownHost, type Runtime, reachedHost } from "./serve.ts";
import { electionPreparation, openConfiguredStore, openSharedJournal } from "./serve-shared-journal.ts";
import { tlsOf } from "./tls-settings.ts";
import { version } from "./version.ts";

/** How long a peer's rejection is reported as the reason for having no leader. A lasting one is repeated. */
const refusalMs = 60_000;
/** A tick is a third of a heartbeat, but no shorter than the timer resolution. */
const tickMsMin = 5;

export type JournalParts = {
  readonly config: Config;
  readonly runtime: Runtime;
  readonly logger: Logger;
  readonly metrics: Metrics;
  readonly clusterId: ClusterId;
  readonly namespace: Namespace;
  readonly declaredDigest: () => string | undefined;
  /** The master's listen addresses, once they are known. */
  readonly addresses: () => { readonly rpc: string; readonly http: string } | undefined;
};

/**
 * Creates the journal of a locked directory without starting it. Throws `invalid` if the directory and the
 * configuration disagree.
 */
export async function makeMovingJournal(parts: JournalParts): Promise<MovingJournal<CommandResult>> {
  const { config, runtime, logger, namespace } = parts;
  const { disk, clock, onFatal } = runtime;
  const directory = journalDirectory(config["master.dir"]);
  const moved = await readMoved(disk, directory);
  const current = placeOf(config, directory, moved);
  if (moved !== undefined && config["journal.type"] !== moved.to) {
    logger.warn(
      "the configuration is older than the last move of the journal: this master goes on with what it moved to",
      {
        configured: config["journal.type"],
        journal: moved.to,
        advice: `set journal.type to ${moved.to} and fill in ${sectionOf(moved.to)}`,
      },
    );
  }
  const journal: MovingJournal<CommandResult> = new MovingJournal<CommandResult>({
    disk,
    clock,
    logger,
    onFatal,
    id: config["master.id"],
    master: config["master.dir"],
    machine: namespace,
    marks: new JournalMarks(namespace),
    voidResult: voidByMove,
    current,
    open: (place, machine) => openJournal(parts, place, machine),
    openTarget: (plan, target) => openTarget(parts, plan, target, () => journal.role === "leader"),
    newIncarnation: randomUUID,
  });
  return journal;
}

function placeOf(config: Config, directory: string, moved: MovedFile | undefined): JournalPlace {
  const configured = config["journal.type"];
  const common = { directory, succession: undefined };
  if (moved === undefined) return { ...common, type: configured, generation: 0, settings: {} };
  const { to: type, from, generation } = moved;
  if (configured === type) return { ...common, type, generation, settings: {} };
  if (configured === from) return { ...common, type, generation, settings: moved.settings };
  throw new HeadpondError(
    "invalid",
    `journal.type is ${configured}, but the journal of this master was moved from ${from} to ${type}: set journal.type to ${type} and fill in ${sectionOf(type)}`,
  );
}

function sectionOf(type: JournalType): string {
  return type === "local" ? "nothing else" : `journal.${type}`;
}

/** The dependencies of every journal type. */
type OpenedParts = JournalParts &
  Pick<JournalPlace, "directory" | "succession"> & { readonly machine: StateMachine<CommandResult> };

/** Not started. Throws `invalid` when the directory was made for another type of journal or another master. */
async function openJournal(
  parts: JournalParts,
  { type, directory, settings, succession }: JournalPlace,
  machine: StateMachine<CommandResult>,
): Promise<InnerJournal<CommandResult>> {
  const config = withSettings(parts.config, { ...settings, "journal.type": type });
  const opened = { ...parts, config, metrics: parts.metrics.replacing(), directory, machine, succession };
  const shared = await readSharedIdentity(parts.runtime.disk, directory);
  if (shared !== undefined && type !== "zookeeper") {
    throw new HeadpondError(
      "invalid",
      `${directory} belongs to master ${shared.id} of a journal in shared storage: set journal.type to zookeeper and master.id to ${shared.id}`,
    );
  }
  switch (type) {
    case "local":
      return openLocalJournal(opened);
    case "raft":
      return openRaftJournal(opened);
    case "zookeeper": {
      const random = new Random(randomBytes(4).readUInt32LE());
      return openSharedJournal({ ...opened, random, isCaughtUp: succession !== undefined });
    }
    default:
      return type satisfies never;
  }
}

async function openLocalJournal(parts: OpenedParts): Promise<InnerJournal<CommandResult>> {
  const { config, runtime, logger, metrics, clusterId, directory, machine } = parts;
  const { disk, clock, onFatal } = runtime;
  const identity = await readIdentity(disk, directory);
  if (identity !== undefined) {
    throw new HeadpondError(
      "invalid",
      `${directory} belongs to member ${identity.id} of a Raft cluster: set journal.type to raft and master.id to ${identity.id}`,
    );
  }
  const limits = { checkpointEveryBytes: config["journal.checkpointEvery"] };
  const common = { disk, clock, logger, metrics, directory, clusterId, machine, onFatal };
  return {
    journal: new LocalJournal({ ...common, limits, probeEveryMs: defaultProbeEveryMs }),
    alarm: () => undefined,
  };
}

async function openRaftJournal(parts: OpenedParts): Promise<InnerJournal<CommandResult>> {
  const { config, runtime, logger, metrics, clusterId, directory, machine, addresses, succession } = parts;
  const { disk, clock, network, onFatal } = runtime;
  const id = await checkedMember(parts);
  const random = new Random(randomBytes(4).readUInt32LE());
  const { host: listenHost, port } = config["journal.raft.listen"];
  const host = knownHost(listenHost, config);
  const peers = new TcpPeers({
    network: mastersOnly(network, { clock, logger, isOpen: config["cluster.open"] }),
    clock,
    logger,
    random,
    listen: config["journal.raft.listen"],
    snapshots: { disk, directory: join(directory, "incoming") },
    fallbackAddresses: new Map(Object.entries(config["journal.raft.members"])),
    limits: { snapshotBytesPerSecond: config["journal.raft.snapshotRate"] },
  });
  let refusal: { readonly reason: string; readonly atMs: number } | undefined;
  const journal: RaftJournal<CommandResult> = new RaftJournal<CommandResult>({
    disk,
    clock,
    logger,
    metrics,
    directory,
    clusterId,
    machine,
    onFatal,
    id,
    ...(host === undefined ? {} : { address: formatAddress({ host, port }) }),
    peers,
    random,
    addresses: () => addresses() ?? { rpc: "", http: "" },
    software: version,
    featureLevel: featureLevelMax,
    declaredDigest: parts.declaredDigest,
    succession,
    onRefused: (_id, reason) => (refusal = { reason, atMs: clock.monotonicMs() }),
    limits: raftLimits(config),
    probeEveryMs: defaultProbeEveryMs,
  });
  const alarm = (): string | undefined => {
    if (journal.diverged !== undefined) return journal.diverged;
    // If there is a leader, the rejection came from a peer that is behind or not a member.
    if (refusal === undefined || journal.role === "leader" || journal.leaderAddress !== undefined) return undefined;
    if (clock.monotonicMs() - refusal.atMs > refusalMs) return undefined;
    return refusal.reason;
  };
  return { journal, alarm };
}

/** The id of this master. Throws `invalid` unless the directory is that member's. */
async function checkedMember({ config, runtime, clusterId, directory }: OpenedParts): Promise<string> {
  const id = config["master.id"];
  const identity = await readIdentity(runtime.disk, directory);
  if (identity === undefined) {
    await checkIsLocal({ disk: runtime.disk, directory }, clusterId);
    throw new HeadpondError(
      "invalid",
      `${directory} holds a local journal: ${backticked`headpond journal migrate --dir ${config["master.dir"]} --to raft --id ${id} --listen HOST:PORT`} makes it the first of several`,
    );
  }
  if (identity.id === id) return id;
  throw new HeadpondError(
    "invalid",
    `${directory} belongs to member ${identity.id}, but master.id is ${id}: the id of a directory cannot change`,
  );
}

function raftLimits(config: Config): NonNullable<RaftJournalOptions<CommandResult>["limits"]> {
  const electionTimeoutMs = config["journal.raft.electionTimeout"];
  const heartbeatMs = config["journal.raft.heartbeat"];
  return {
    checkpointEveryBytes: config["journal.checkpointEvery"],
    logKeepBytes: config["journal.raft.logKeep"],
    logMaxBytes: config["journal.raft.logMax"],
    raft: {
      electionTimeoutMs,
      heartbeatMs,
      leaseMs: Math.min(defaultRaftConfig.leaseMs, Math.floor(electionTimeoutMs * leaseShare)),
      tickMs: Math.max(tickMsMin, Math.floor(heartbeatMs / 3)),
    },
  };
}

/** Opens the target log of a migration. */
async function openTarget(
  parts: JournalParts,
  plan: PreparedFile,
  directory: string,
  leads: () => boolean,
): Promise<MoveTarget> {
  const { config, runtime, logger, clusterId } = parts;
  const { disk, clock } = runtime;
  // Validate the settings before anything is committed.
  const wanted = withSettings(config, { ...plan.settings, "journal.type": plan.to });
  const id = config["master.id"];
  if (plan.to !== "local") reachedHost(wanted["master.rpc"].host, wanted, "master.rpc");
  if (plan.to === "raft") parseAddressSetting(plan.address);
  const common = { disk, clock, logger, directory, clusterId, id, plan };
  if (plan.to !== "zookeeper") return new DirectoryTarget(common);
  const random = new Random(randomBytes(4).readUInt32LE());
  const store = await openConfiguredStore(wanted, runtime, parts.metrics.replacing());
  const prepareElection = electionPreparation(wanted, runtime, logger, clusterId);
  const usesTls = tlsOf(config) !== undefined;
  return new SharedMoveTarget({ ...common, store, random, usesTls, leads, prepareElection });
}
