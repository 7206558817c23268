/**
 * One machine of a simulated cluster of masters: a disk and a state that outlive processes, and the master that runs
 * there. It runs the product's code: `Master` with its RPC, `RaftJournal` with its log and peers, and `Namespace`. Only
 * the process's environment is simulated.
 */

import { basename } from "node:path";
import { defined } from "../../base/defined.ts";
import { errorFromDocument, HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { ClusterId, MasterId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { newestFeatureLevel } from "../../base/releases.ts";
import type { LogFields, Logger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import type { Network } from "../../io/network.ts";
import type { Journal, JournalCluster } from "../../journal/journal.ts";
import { parseSegmentName } from "../../journal/log/segment.ts";
import type { TcpPeers } from "../../journal/peers/tcp-peers.ts";
import { formatJournal } from "../../journal/raft/format.ts";
import type { RaftJournalLimits } from "../../journal/raft/limits.ts";
import type { RaftJournal } from "../../journal/raft/raft-journal.ts";
import type { RaftJournalOptions } from "../../journal/raft/wiring.ts";
import { formatSharedJournal } from "../../journal/shared/format.ts";
import type { SharedJournalLimits } from "../../journal/shared/limits.ts";
import type { AskMember } from "../../journal/shared/members.ts";
import type { SharedJournal } from "../../journal/shared/shared-journal.ts";
import type { MasterLimits } from "../../master/limits.ts";
import type { Master } from "../../master/master.ts";
import type { CommandResult } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import { MemoryDisk } from "../memory/memory-disk.ts";
import type { MemorySharedStore } from "../memory/memory-shared-store.ts";
import { DiskTroubles, SimDisk } from "./sim-disk.ts";
import { SimElection, type SimElections } from "./sim-election.ts";
import type { SimNetwork } from "./sim-network.ts";
import { SimSharedStore, StoreTroubles } from "./sim-shared-store.ts";
import { StateAtRest } from "./sim-store.ts";
import { type SimClockOptions, SimProcess, type SimWorld } from "./sim-world.ts";

export const clusterId = "simulated" as ClusterId;
export const rpcPort = 7070;
export const peerPort = 7072;
const directory = "/master/journal";
const stopTimeoutMs = 10_000;
const sectorBytes = 512;

/** The classes under test: those of the product, or copies with a bug in them. */
export type MasterParts = {
  readonly RaftJournal: typeof RaftJournal;
  readonly SharedJournal: typeof SharedJournal;
  readonly TcpPeers: typeof TcpPeers;
  readonly Master: typeof Master;
  readonly Namespace: typeof Namespace;
};

/** The resources that the masters share when their log is in shared storage. */
export type SharedStorage = {
  readonly store: MemorySharedStore;
  readonly troubles: StoreTroubles;
  readonly elections: SimElections;
  readonly limits: Partial<SharedJournalLimits>;
  readonly parallelCalls: number;
};

export type MachineOptions = {
  readonly world: SimWorld;
  readonly network: SimNetwork;
  readonly parts: MasterParts;
  readonly host: string;
  readonly limits: Partial<RaftJournalLimits>;
  /** Absent: the journal is Raft's. */
  readonly shared: SharedStorage | undefined;
  readonly masterLimits: Partial<MasterLimits>;
  /** Absent: the journal makes no test writes. */
  readonly probeEveryMs?: number;
  /** Absent: masters of a shared journal know nothing of each other's progress. */
  readonly askMember?: AskMember;
  /** Absent: no under stores are simulated. */
  readonly openUnderStore?: (uri: string, process: SimProcess) => Promise<UnderStore>;
  /** Interval at which the state is flushed to its store. */
  readonly flushStateMs: number;
  readonly segmentBytes: number;
  readonly clock: () => SimClockOptions;
  /** The master's process ended by itself. */
  readonly onEnd: (machine: Machine, reason: HeadpondError) => void;
  readonly onDiverged: (machine: Machine, reason: string) => void;
  /** Called when a master is created, before it starts. */
  readonly onLife: (life: MasterProcess) => void;
  readonly onOpen: (machine: Machine, life: MasterProcess) => void;
  readonly onApplied: (machine: Machine, life: MasterProcess) => void;
  readonly onLog: (machine: Machine, level: string, message: string, fields: LogFields | undefined) => void;
};

export type SimulatedJournal = Journal<CommandResult> & { readonly cluster: JournalCluster };

/** A master, for the lifetime of its process. */
export type MasterProcess = {
  readonly process: SimProcess;
  readonly namespace: Namespace;
  readonly journal: SimulatedJournal;
  readonly master: Master;
  /** It serves. */
  isOpen: boolean;
};

export class Machine {
  readonly host: string;
  readonly disk = new MemoryDisk();
  readonly troubles = new DiskTroubles();
  /** Faults on its path to shared storage. */
  readonly storeTroubles = new StoreTroubles();
  /** When it was paused or its disk hung last: an excuse for being slow. */
  lastTroubleMs = 0;
  /** Its disk was damaged or lost: it may refuse to start, and must not return as the same member. */
  isSpoilt = false;
  readonly #options: MachineOptions;
  readonly #state = new StateAtRest();
  #id: MasterId;
  #boot = 1;
  #lives = 0;
  #life: MasterProcess | undefined;
  #isBusy = false;

  constructor(options: MachineOptions, id: string) {
    this.#options = options;
    this.host = options.host;
    this.#id = id as MasterId;
  }

  get id(): MasterId {
    return this.#id;
  }

  get life(): MasterProcess | undefined {
    return this.#life;
  }

  get isUp(): boolean {
    return this.#life !== undefined;
  }

  /** The journal of a master that serves. */
  get journal(): SimulatedJournal | undefined {
    return this.#life?.isOpen === true ? this.#life.journal : undefined;
  }

  get peerAddress(): string {
    return `${this.host}:${peerPort}`;
  }

  /** Formats an empty disk for a member. `founders` has all initial members by id, or is `undefined` to join. */
  async format(founders: Readonly<Record<string, string>> | undefined): Promise<void> {
    const { shared } = this.#options;
    if (shared !== undefined) {
      const { clock } = new SimProcess(this.#options.world, "format", this.#options.clock());
      const store = shared.store.view();
      await formatSharedJournal({ disk: this.disk, clock, store, directory, id: this.#id, clusterId });
      return;
    }
    const incarnation = `${this.#options.world.random.uint32().toString(16)}-${this.host}`;
    await formatJournal({
      disk: this.disk,
      clock: new SimProcess(this.#options.world, "format", this.#options.clock()).clock,
      directory,
      clusterId,
      segmentBytes: this.#options.segmentBytes,
      raft: { id: this.#id, incarnation, founders: founders?.[this.#id] === undefined ? undefined : founders },
    });
  }

  /** Replaces the disk with an empty one. `id` is the master's new id. */
  async wipe(id: string): Promise<void> {
    for (const name of await this.disk.list("/")) await this.disk.removeTree(`/${name}`);
    await this.disk.syncDirectory("/");
    await this.#state.wipe();
    this.#id = id as MasterId;
  }

  /**
   * Damages a checkpoint, or an older part of the log, with a flipped bit or a misdirected sector write. Returns a
   * description, or `undefined` if there is nothing to damage.
   */
  async rot(random: Random): Promise<string | undefined> {
    const list = async (of: string): Promise<string[]> =>
      (await this.disk.list(`${directory}/${of}`)).map((name) => `${directory}/${of}/${name}`).sort();
    const segments = (await list("wal")).filter((path) => parseSegmentName(basename(path)) !== undefined);
    const checkpoints = (await list("checkpoints")).filter((path) => /checkpoint-[0-9]+$/.test(path));
    const paths = [...segments.slice(0, -1), ...checkpoints];
    if (paths.length === 0) return undefined;
    const path = random.pick(paths);
    const file = await this.disk.open(path, "write");
    const { sizeBytes } = await file.stat();
    const at = random.between(0, Math.max(0, sizeBytes - 1));
    const isMisdirected = random.chance(0.4);
    const start = isMisdirected ? at - (at % sectorBytes) : at;
    const bytes = new Uint8Array(isMisdirected ? Math.min(sectorBytes, sizeBytes - start) : 1);
    if (isMisdirected) {
      const other = await this.disk.open(random.pick(paths), "read");
      const sectors = Math.floor((await other.stat()).sizeBytes / sectorBytes);
      await other.read(bytes, sectorBytes * random.between(0, Math.max(0, sectors - 1)));
      await other.close();
    } else {
      await file.read(bytes, at);
      bytes[0] = (bytes[0] ?? 0) ^ (1 << random.between(0, 7));
    }
    await file.write(bytes, start);
    await file.datasync();
    await file.close();
    return `${isMisdirected ? "a sector that was meant for another place is written to" : "a bit rots in"} ${path} at ${start}`;
  }

  start(): void {
    if (this.#life !== undefined || this.#isBusy) return;
    const { world, network, parts, host, masterLimits, clock: drawClock } = this.#options;
    const process = new SimProcess(world, `${this.#id}.${++this.#lives}`, drawClock());
    const { clock } = process;
    const logger = this.#logger();
    const disk = new SimDisk({ disk: this.disk, process, troubles: this.troubles });
    const door = network.at(host, process);
    const random = new Random(world.random.uint32());
    const end = (reason: unknown): void => this.#ended(process, asOurs(reason));
    let life: MasterProcess;
    try {
      const namespace = new parts.Namespace({
        store: this.#state.open(disk, () => this.troubles.isStateFull),
        backgroundFlush: false,
      });
      const metrics = new Metrics();
      const common = {
        disk,
        clock,
        logger,
        metrics,
        directory,
        clusterId,
        machine: namespace,
        bootId: `boot-${this.#boot}`,
        id: this.#id,
        random,
        ...defined({ probeEveryMs: this.#options.probeEveryMs }),
        onDiverged: (details: unknown) => this.#options.onDiverged(this, String(details)),
        onFatal: end,
      };
      const journal = this.#journal(common, process, door);
      const master = new parts.Master({
        id: this.#id,
        clusterId,
        clusterName: "simulated",
        version: "0",
        nodeVersion: "",
        directory: "/master",
        disk,
        network: door,
        clock,
        logger,
        metrics,
        rpcAddress: { host, port: rpcPort },
        httpAddress: { host, port: 80 },
        http: noHttp,
        journal,
        namespace,
        verifyJournal: () => Promise.resolve({ ok: true, entries: 0, bytes: 0, findings: [] }),
        openUnderStore: (uri) =>
          this.#options.openUnderStore?.(uri, process) ??
          Promise.reject(new HeadpondError("unsupported", "no under stores are simulated")),
        limits: masterLimits,
      });
      life = { process, namespace, journal, master, isOpen: false };
      watchApplies(namespace, () => this.#options.onApplied(this, life));
    } catch (error) {
      process.kill();
      this.#options.onEnd(this, asOurs(error));
      return;
    }
    this.#life = life;
    this.#options.onLife(life);
    life.master.start().then(() => {
      if (!process.isAlive) return;
      life.isOpen = true;
      world.note(`${process.name} serves at ${life.namespace.applied.index}`);
      this.#options.onOpen(this, life);
    }, end);
    this.#flushState(life);
  }

  #journal(common: JournalParts, process: SimProcess, network: Network): SimulatedJournal {
    const { host, limits, parts, shared } = this.#options;
    const { clock, logger, random, disk } = common;
    if (shared !== undefined) {
      const { store, troubles, elections, parallelCalls } = shared;
      const all = [troubles, this.storeTroubles];
      const candidate = { id: this.#id, rpc: `${host}:${rpcPort}`, http: "", featureLevel: newestFeatureLevel };
      return new parts.SharedJournal<CommandResult>({
        ...common,
        store: new SimSharedStore({ store, process, disk, troubles: all, parallelCalls }),
        election: new SimElection(elections, process, candidate),
        limits: shared.limits,
        ...defined({ askMember: this.#options.askMember }),
      });
    }
    const peers = new parts.TcpPeers({
      network,
      clock,
      logger,
      random,
      snapshots: { disk, directory: `${directory}/incoming` },
      listen: { host, port: peerPort },
    });
    const addresses = (): { rpc: string; http: string } => ({ rpc: `${host}:${rpcPort}`, http: "" });
    return new parts.RaftJournal<CommandResult>({
      ...common,
      peers,
      addresses,
      limits,
    });
  }

  /** Kills the process. The machine keeps running. */
  kill(): void {
    this.#life?.process.kill();
    this.#life = undefined;
  }

  /** Graceful stop: the master hands over, finishes pending work and exits. It is killed after a timeout. */
  stop(onStopped: () => void): void {
    const life = this.#life;
    if (life === undefined || !life.isOpen) return;
    const { process, master, journal, namespace } = life;
    life.isOpen = false;
    let isOver = false;
    const end = (text: string): void => {
      if (isOver || !process.isAlive) return;
      isOver = true;
      this.#options.world.note(`${process.name} stopped: ${text}`);
      this.kill();
      onStopped();
    };
    const stopping = async (): Promise<void> => {
      await master.handOver();
      await master.close();
      await journal.close();
      await namespace.close();
    };
    stopping().then(
      () => end("orderly"),
      (error: unknown) => end(asOurs(error).message),
    );
    this.#options.world.events.after(stopTimeoutMs, () => end("killed"));
  }

  /** The process and its unsynced bytes are lost, and its peers are not notified. */
  async losePower(): Promise<void> {
    const { network, world } = this.#options;
    network.losePower(this.host);
    this.kill();
    this.disk.crash({ random: world.random });
    this.#boot++;
    this.#isBusy = true;
    await this.#state.powerLoss(world.random);
    this.#isBusy = false;
  }

  regainPower(): void {
    this.#options.network.regainPower(this.host);
  }

  #ended(process: SimProcess, reason: HeadpondError): void {
    if (this.#life?.process !== process) return;
    this.kill();
    this.#options.onEnd(this, reason);
  }

  #flushState(life: MasterProcess): void {
    life.process.clock.timer(this.#options.flushStateMs, () => {
      life.namespace.writeBack().then(
        () => this.#flushState(life),
        () => this.#flushState(life),
      );
    });
  }

  #logger(): Logger {
    const { onLog } = this.#options;
    const say =
      (level: string) =>
      (message: string, fields?: LogFields): void =>
        onLog(this, level, message, fields);
    const logger: Logger = {
      debug: () => {},
      info: say("info"),
      warn: say("warn"),
      error: (message, fields) => {
        say("error")(message, fields);
        // A background loop survives a programming error, but the simulation must not.
        const { loop, error } = fields ?? {};
        if (loop !== undefined && error instanceof Error && /^(Type|Assertion)Error$/.test(error.name)) throw error;
      },
      child: () => logger,
    };
    return logger;
  }
}

type JournalParts = Omit<RaftJournalOptions<CommandResult>, "peers" | "addresses" | "limits"> & {
  readonly clusterId: ClusterId;
};

/** An error of ours, also one of a copy of the sources. */
export function asOurs(error: unknown): HeadpondError {
  const isOfCopy = error instanceof Error && error.name === "HeadpondError" && !(error instanceof HeadpondError);
  return isOfCopy ? errorFromDocument((error as HeadpondError).toJSON()) : toHeadpondError(error);
}

/** Tells after each apply, for oracles that compare states. */
function watchApplies(namespace: Namespace, onApplied: () => void): void {
  const apply = namespace.apply.bind(namespace);
  namespace.apply = (entries) => {
    const results = apply(entries);
    onApplied();
    return results;
  };
}

const noHttp = {
  listen: (address: { host: string; port: number }) => Promise.resolve(address),
  close: () => Promise.resolve(),
};
