/**
 * A cluster that writes objects, in one thread: one seed, one history. Three masters (the product, with Raft) and three
 * workers with a gateway each write, read and delete a few keys on `workers://`, `file://` and an object store. Masters
 * and workers are killed, paused and cut off, callers disconnect, and the store loses responses. Then all faults end.
 * The history must be linearizable, every key must be readable, and no space may stay in use for a write that ended.
 */

import type { MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { HeadpondClient } from "../../client/client.ts";
import { silentLogger } from "../../io/logger.ts";
import { TcpPeers } from "../../journal/peers/tcp-peers.ts";
import { RaftJournal } from "../../journal/raft/raft-journal.ts";
import { SharedJournal } from "../../journal/shared/shared-journal.ts";
import { Master } from "../../master/master.ts";
import { Namespace } from "../../namespace/namespace.ts";
import { ClusterClient } from "../../rpc/cluster-client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { LocalUnderStore } from "../../under-store/local/local.ts";
import { History } from "../linearizability/history.ts";
import { checkLinearizable } from "../linearizability/linearizability.ts";
import { type ObjectInput, type ObjectOutput, objectModel } from "../linearizability/object-model.ts";
import type { MasterSimulationResult } from "./master-simulator.ts";
import { MasterFaults } from "./master-simulator-faults.ts";
import { Machine, rpcPort } from "./master-simulator-machine.ts";
import { MasterOracle, Violation } from "./master-simulator-oracle.ts";
import { drawProfile, journalLimits } from "./master-simulator-profile.ts";
import { SimNetwork } from "./sim-network.ts";
import { type SimClockOptions, SimProcess, SimWorld } from "./sim-world.ts";
import { SimulatedGateway, type WriteCounts } from "./write-simulator-gateway.ts";
import { SimulatedStores, storeUris } from "./write-simulator-stores.ts";
import { SimulatedDataPort, SimulatedWorker } from "./write-simulator-worker.ts";

const product = { Master, Namespace, HeadpondClient, LocalUnderStore };
/** The classes under test: those of the product, or copies with a planted bug. */
export type WriteParts = typeof product;
export type WriteProfile = ReturnType<typeof drawWriteProfile>;

export type WriteSimulationOptions = {
  readonly seed: number;
  /** Simulated milliseconds with faults. */
  readonly ticks: number;
  readonly parts?: WriteParts;
  readonly profile?: Partial<WriteProfile>;
  readonly onLine?: (line: string) => void;
};

const never = Number.POSITIVE_INFINITY;
const healMs = 20_000;
const hosts = ["h1", "h2", "h3"];

/** The faults of the master simulator, without those that need an operator, and with those of workers and stores. */
function drawWriteProfile(random: Random) {
  const masters = drawProfile(random);
  // Half of the faults, so that most histories have a leader most of the time.
  const some = (meanMs: number): number => (random.chance(0.5) ? 2 * meanMs : never);
  return {
    ...masters,
    ...{ size: hosts.length, wipeMs: never, rotMs: never, changeMs: never, clientDeathMs: never, fullMs: never },
    ...{ cutMs: some(masters.cutMs), killMs: some(masters.killMs), stopMs: some(masters.stopMs) },
    ...{ powerMs: some(masters.powerMs), hangMs: some(masters.hangMs), downMs: Math.min(masters.downMs, 2000) },
    ...{ sessionTimeoutMs: random.pick([4000, 300_000]), thinkMs: random.pick([30, 100, 300]) },
    mounts: random.pick([["runs"], ["disk"], ["bucket"], ["runs", "disk", "bucket"]] as (keyof typeof storeUris)[][]),
    workerKillMs: random.pick([never, 1000, 4000]),
    workerPauseMs: random.pick([never, never, 3000]),
    storeDeleteMs: 10,
    storeLossRate: random.pick([0, 0.05, 0.3]),
  };
}

export function simulateWrites(options: WriteSimulationOptions): Promise<MasterSimulationResult> {
  return new WriteSimulation(options).run();
}

class WriteSimulation {
  readonly #options: WriteSimulationOptions;
  readonly #parts: WriteParts;
  readonly #profile: WriteProfile;
  readonly #world: SimWorld;
  readonly #network: SimNetwork;
  readonly #oracle: MasterOracle;
  readonly #stores: SimulatedStores;
  readonly #machines: readonly Machine[];
  readonly #faults: MasterFaults;
  readonly #founders = Object.fromEntries(hosts.map((host, i) => [`m${i + 1}`, `${host}:7072`]));
  readonly #workers = ["w1", "w2", "w3"].map((id) => new SimulatedWorker(id));
  readonly #gateways = new Map<SimulatedWorker, SimulatedGateway>();
  readonly #history = new History<ObjectInput, ObjectOutput>();
  readonly #keys: readonly string[];
  readonly #seen = new Map<string, string>();
  readonly #uris = new Map<MountId, string>();
  readonly #counts: WriteCounts = { puts: 0, gets: 0, deletes: 0, conditionsFailed: 0, unknown: 0, refused: 0 };
  #workerKills = 0;
  #names = 0;
  #isHealed = false;

  constructor(options: WriteSimulationOptions) {
    const random = new Random(options.seed);
    this.#options = options;
    this.#parts = options.parts ?? product;
    this.#profile = { ...drawWriteProfile(random), ...options.profile };
    this.#world = new SimWorld({ random, onLine: options.onLine });
    this.#network = new SimNetwork(this.#world);
    this.#oracle = new MasterOracle(this.#world);
    this.#stores = new SimulatedStores(this.#world, this.#parts.LocalUnderStore);
    this.#machines = hosts.map((host, i) => this.#machine(host, `m${i + 1}`));
    this.#keys = this.#profile.mounts.flatMap((mount) => [`/${mount}/a`, `/${mount}/d/b`]);
    this.#faults = new MasterFaults({
      ...{ world: this.#world, network: this.#network, oracle: this.#oracle, machines: this.#machines },
      ...{
        profile: this.#profile,
        founders: () => this.#founders,
        clients: [],
        newClient: () => {},
        shared: undefined,
      },
    });
  }

  async run(): Promise<MasterSimulationResult> {
    const world = this.#world;
    let violation: string | undefined;
    const onDefect = (error: unknown): void =>
      this.#oracle.fail(`unhandled rejection: ${error instanceof Error ? error.stack : String(error)}`);
    process.on("unhandledRejection", onDefect);
    try {
      await this.#start();
      await this.#runUntil(world.nowMs + this.#options.ticks);
      await this.#healAndCheck();
    } catch (error) {
      if (!(error instanceof Error)) throw error;
      violation = `after ${Math.round(world.nowMs)} ms: ${error instanceof Violation ? error.message : error.stack}`;
    } finally {
      process.off("unhandledRejection", onDefect);
      for (const machine of this.#machines) machine.kill();
      for (const worker of this.#workers) worker.process?.kill();
    }
    const { elections, kills, pauses, cuts, powerLosses } = this.#faults.counts;
    const counts = { ...this.#counts, elections, kills, pauses, cuts, powerLosses, workerKills: this.#workerKills };
    const { transcriptHash: transcript, transcriptEnd: lines, nowMs: ticks } = world;
    return { seed: this.#options.seed, ticks, violation, transcript, lines, counts };
  }

  async #start(): Promise<void> {
    const world = this.#world;
    const { delayMs, stall, flushMs, mounts, storeLossRate, workerKillMs, workerPauseMs, downMs } = this.#profile;
    await this.#stores.format();
    for (const machine of this.#machines) {
      await machine.format(this.#founders);
      machine.start();
    }
    await this.#until("a leader", () => this.#leader() !== undefined);
    const admin = this.#client(new SimProcess(world, "admin", this.#clock()), "admin");
    for (const name of mounts) {
      // The namespace follows the stores, so listings race with the commits.
      const options = name === "runs" ? {} : { options: { sync: world.random.pick(["always", "300ms", "60s"]) } };
      const { id } = await this.#finished("a mount", admin.mount(`/${name}`, storeUris[name], options));
      this.#uris.set(id, storeUris[name]);
    }
    await this.#finished("the end of a session", admin.close());
    for (const worker of this.#workers) this.#startWorker(worker);
    Object.assign(this.#network.troubles, { delayMs, stall });
    for (const machine of this.#machines) machine.troubles.flushMs = flushMs;
    this.#stores.lossRate = storeLossRate;
    this.#stores.deleteMs = this.#profile.storeDeleteMs;
    this.#faults.begin();
    const often = (meanMs: number, run: (worker: SimulatedWorker) => void): void =>
      world.often(
        meanMs,
        () => !this.#isHealed,
        () => run(world.random.pick(this.#workers)),
      );
    often(workerKillMs, (worker) => {
      if (!worker.isUp) return;
      world.note(`${worker.process?.name} is killed`);
      this.#workerKills++;
      worker.process?.kill();
      world.events.after(world.random.between(5, downMs), () => this.#startWorker(worker));
    });
    // Up to twice as long as a lease.
    often(workerPauseMs, ({ process }) => {
      process?.pause();
      world.events.after(world.random.between(10, 4000), () => process?.thaw());
    });
  }

  #machine(host: string, id: string): Machine {
    const profile = this.#profile;
    const oracle = this.#oracle;
    return new Machine(
      {
        ...{ world: this.#world, network: this.#network, host, limits: journalLimits(profile), shared: undefined },
        parts: { RaftJournal, SharedJournal, TcpPeers, ...this.#parts },
        masterLimits: {
          housekeeping: { sessionTimeoutMs: profile.sessionTimeoutMs, intervalMs: 250 },
          writes: { leaseMs: 2000, discardRetryMs: 500, discardAgainMs: 250 },
          deletions: { everyMs: 250, graceMs: 500, overwrittenGraceMs: 500 },
          intents: { backoffMinMs: 50, backoffMaxMs: 500 },
          events: { keptMax: 256 },
          settleMs: 100,
          settleMaxMs: 1000,
        },
        openUnderStore: (uri, process) => this.#stores.open(uri, process),
        flushStateMs: profile.flushStateMs,
        segmentBytes: profile.segmentBytes,
        clock: () => this.#clock(),
        onEnd: (machine, reason) => this.#faults.ended(machine, reason),
        onDiverged: (machine, reason) => oracle.fail(`${machine.id} found that states differ: ${reason}`),
        onLife: () => {},
        onOpen: (machine, life) => oracle.recovered(machine, life),
        onApplied: (machine, life) => oracle.applied(machine, life),
        onLog: (_machine, _level, message, fields) => {
          if (message === "role" && fields?.["role"] === "leader") this.#faults.counts.elections++;
        },
      },
      id,
    );
  }

  #startWorker(worker: SimulatedWorker): void {
    if (worker.isUp) return;
    const process = new SimProcess(this.#world, `${worker.id}.${++this.#names}`, this.#clock());
    worker.start(process, this.#network.at(worker.id, process), hosts);
    const gateway = new SimulatedGateway({
      ...{ process, history: this.#history, keys: this.#keys, seen: this.#seen, counts: this.#counts },
      ...{ thinkMs: this.#profile.thinkMs, timeoutMs: this.#profile.timeoutMs },
      client: this.#client(process, worker.id),
      nextValue: () => `v${++this.#names}`,
      isStopped: () => this.#isHealed,
    });
    this.#gateways.set(worker, gateway);
    for (let i = 0; i < Math.min(2, this.#profile.concurrency); i++) gateway.addCaller();
  }

  #client(process: SimProcess, host: string): HeadpondClient {
    const { clock, name } = process;
    const masters = new ClusterClient({
      ...{ clock, logger: silentLogger, service: masterService, mastersMethod: masterService.methods.masters },
      network: this.#network.at(host, process),
      addresses: hosts.map((each) => ({ host: each, port: rpcPort })),
      self: { software: "simulated", role: "client", name },
      random: new Random(this.#world.random.uint32()),
      limits: { attemptTimeoutMs: 1000, timeoutMs: 5000 },
    });
    const uriOf = (id: MountId): string => this.#uris.get(id) ?? "";
    const dataPort = new SimulatedDataPort({ process, workers: this.#workers, stores: this.#stores, uriOf });
    return new this.#parts.HeadpondClient({ masters, dataPort, clock, logger: silentLogger });
  }

  async #healAndCheck(): Promise<void> {
    this.#world.note("all faults end");
    this.#isHealed = true;
    this.#faults.heal();
    this.#stores.lossRate = 0;
    for (const worker of this.#workers) {
      worker.process?.thaw();
      this.#startWorker(worker);
    }
    await this.#until("the end of all requests", () => [...this.#gateways.values()].every(({ isIdle }) => isIdle));
    await this.#until("the end of all writes", () => {
      const namespace = this.#leader();
      return namespace?.stagedWrites().length === 0 && namespace.openIntents().length === 0;
    });
    await this.#until("the deletion of unused replicas", () => {
      const used = this.#keys.map((key) => this.#leader()?.find(key as Path)?.cachedAs);
      return this.#workers.every(({ replicas }) => [...replicas.keys()].every((id) => used.includes(id)));
    });
    for (const [i, key] of this.#keys.entries()) {
      const gateway = [...this.#gateways.values()][i % this.#gateways.size];
      let output: ObjectOutput | undefined;
      for (let attempt = 0; attempt < 10 && output === undefined; attempt++) {
        await this.#runUntil(this.#world.nowMs + 200 * attempt);
        output = await this.#finished("a read", gateway?.operate({ kind: "get", key }) ?? Promise.resolve(undefined));
      }
      if (output === undefined) throw new Violation(`${key} cannot be read: ${this.#world.transcriptEnd.at(-1)}`);
    }
    const verdict = checkLinearizable(objectModel, this.#history.operations);
    if (verdict.kind === "violation") throw new Violation(verdict.explanation);
    if (verdict.kind === "undecided") throw new Violation(`the checker gave up after ${verdict.steps} steps`);
    const left = await this.#stores.stagedNames();
    if (left.length > 0) throw new Violation(`staged objects are left in the stores: ${left.join(", ")}`);
  }

  #leader(): Namespace | undefined {
    const leaders = this.#machines.filter(({ journal }) => journal?.role === "leader");
    return leaders.length === 1 ? leaders[0]?.life?.namespace : undefined;
  }

  #clock(): SimClockOptions {
    const { random } = this.#world;
    const rate = 0.98 + random.float() * 0.04;
    return { rate, monotonicOffsetMs: random.between(0, 1e6), wallOffsetMs: random.between(-500, 500) };
  }

  async #runUntil(untilMs: number): Promise<void> {
    await this.#world.run(untilMs, () => this.#oracle.violation !== undefined);
    if (this.#oracle.violation !== undefined) throw this.#oracle.violation;
  }

  async #until(what: string, isDone: () => boolean): Promise<void> {
    const untilMs = this.#world.nowMs + healMs;
    while (!isDone()) {
      if (this.#world.nowMs >= untilMs) throw new Violation(`liveness: waited ${healMs} ms in vain for ${what}`);
      await this.#runUntil(this.#world.nowMs + 50);
    }
  }

  async #finished<T>(what: string, work: Promise<T>): Promise<T> {
    let isSettled = false;
    const settle = (): void => {
      isSettled = true;
    };
    work.then(settle, settle);
    await this.#until(what, () => isSettled);
    return work;
  }
}
