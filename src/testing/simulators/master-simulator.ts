/**
 * A whole cluster of masters and their clients in one thread: the seed determines the history. The product runs as it
 * is (RPC, sessions, master, Raft journal, log, peers, namespace); clocks, disks, networks and processes are simulated.
 * Machines lose power, disks hang, fail, fill up and are lost, processes are killed and paused, the network delays,
 * stalls, breaks and is cut in any way, wall clocks jump; members come and go, leadership is handed over, checkpoints
 * are made and sent. An oracle checks invariants after every event (master-simulator-oracle.ts). Then all faults end:
 * the cluster must converge with equal states, and what the clients saw must be linearizable. Before that last
 * check, a lasting fault may follow (master-simulator-sickness.ts).
 */

import { HeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import type { LogFields } from "../../io/logger.ts";
import { defaultProbeEveryMs } from "../../journal/health/monitor.ts";
import { TcpPeers } from "../../journal/peers/tcp-peers.ts";
import { RaftJournal } from "../../journal/raft/raft-journal.ts";
import { defaultSharedJournalLimits } from "../../journal/shared/limits.ts";
import type { AskMember } from "../../journal/shared/members.ts";
import { SharedJournal } from "../../journal/shared/shared-journal.ts";
import { Master } from "../../master/master.ts";
import { Namespace } from "../../namespace/namespace.ts";
import { History } from "../linearizability/history.ts";
import { checkLinearizable } from "../linearizability/linearizability.ts";
import { type PathInput, type PathOutput, pathModel } from "../linearizability/models.ts";
import { MemorySharedStore } from "../memory/memory-shared-store.ts";
import { type ClientCounts, SimulatedClient } from "./master-simulator-client.ts";
import { MasterFaults } from "./master-simulator-faults.ts";
import { Machine, type MasterParts, type SharedStorage } from "./master-simulator-machine.ts";
import { MasterOracle, Violation } from "./master-simulator-oracle.ts";
import { drawProfile, journalLimits, type Profile } from "./master-simulator-profile.ts";
import { noProgressMs, ProgressWatch } from "./master-simulator-progress.ts";
import { endureSickness, type Handover, type SicknessName } from "./master-simulator-sickness.ts";
import { drawSharedProfile, sharedLimits } from "./shared-simulator-profile.ts";
import { SimElections } from "./sim-election.ts";
import { SimNetwork } from "./sim-network.ts";
import { StoreTroubles } from "./sim-shared-store.ts";
import { type SimClockOptions, SimWorld } from "./sim-world.ts";

export type MasterSimulationOptions = {
  readonly seed: number;
  /** Simulated milliseconds with faults. */
  readonly ticks: number;
  /** The masters' journal type. Default: Raft. */
  readonly journal?: "raft" | "shared";
  /** Classes with a planted bug, to test the simulator. */
  readonly parts?: Partial<MasterParts>;
  readonly profile?: Partial<Profile>;
  /** A lasting fault that follows the others, if the cluster then has three members or more. */
  readonly sickness?: SicknessName;
  readonly onLine?: (line: string) => void;
  /** Also includes the masters' own logs in the output. */
  readonly verbose?: boolean;
};

export type MasterSimulationResult = {
  readonly seed: number;
  readonly ticks: number;
  readonly violation: string | undefined;
  /** Hash of the whole transcript. */
  readonly transcript: string;
  /** Its last lines. */
  readonly lines: readonly string[];
  readonly counts: Readonly<Record<string, number>>;
};

const healMs = 20_000;
const restartMs = 3000;
/** Spare masters for membership changes. */
const spareMachines = 2;

export async function simulateMasters(options: MasterSimulationOptions): Promise<MasterSimulationResult> {
  return new MasterSimulation(options).run();
}

class MasterSimulation {
  readonly #options: MasterSimulationOptions;
  readonly #random: Random;
  readonly #profile: Profile;
  readonly #world: SimWorld;
  readonly #network: SimNetwork;
  readonly #shared: SharedStorage | undefined;
  readonly #oracle: MasterOracle;
  readonly #machines: Machine[] = [];
  readonly #clients: SimulatedClient[] = [];
  readonly #history = new History<PathInput, PathOutput>();
  readonly #faults: MasterFaults;
  readonly #progress: ProgressWatch;
  readonly #clientCounts: ClientCounts = { returned: 0, unknown: 0, refused: 0, reads: 0, standbyReads: 0 };
  #founders: Readonly<Record<string, string>> = {};
  #values = 0;
  readonly #handovers: Handover[] = [];
  #sicknesses = 0;
  #clientNames = 0;

  constructor(options: MasterSimulationOptions) {
    this.#options = options;
    this.#random = new Random(options.seed);
    // On a slow disk, tiny segments take fewer entries than the clients send, and a session of 2 s ends during one commit.
    const realistic = options.sickness === undefined ? {} : { segmentBytes: 512 * 1024, sessionTimeoutMs: 300_000 };
    this.#profile = { ...drawProfile(this.#random), ...realistic, ...options.profile };
    this.#world = new SimWorld({ random: this.#random, onLine: options.onLine });
    this.#network = new SimNetwork(this.#world);
    this.#shared = options.journal === "shared" ? this.#sharedStorage() : undefined;
    this.#oracle = new MasterOracle(this.#world);
    this.#progress = new ProgressWatch(this.#world, this.#network, this.#machines);
    this.#faults = new MasterFaults({
      world: this.#world,
      network: this.#network,
      oracle: this.#oracle,
      machines: this.#machines,
      clients: this.#clients,
      profile: this.#profile,
      newClient: () => this.#addClient(),
      founders: () => this.#founders,
      shared: this.#shared,
    });
  }

  #sharedStorage(): SharedStorage {
    const profile = drawSharedProfile(this.#random);
    const { checkpointEveryEntries } = this.#profile;
    const { lostRequest, lostAnswer, lateRequest, existsAfterSuccess, staleListing, delayMs, parallelCalls } = profile;
    const elections = new SimElections(this.#world);
    elections.sessionMs = profile.sessionMs;
    const troubles = new StoreTroubles();
    const chances = { lostRequest, lostAnswer, lateRequest, existsAfterSuccess, staleListing };
    Object.assign(troubles, { ...chances, delayMs: Math.min(delayMs, 10) });
    const limits = { ...sharedLimits(profile), checkpointEveryEntries, applySliceEntries: 64, slotEntriesMax: 100 };
    const store = new MemorySharedStore();
    if (this.#options.sickness === undefined) return { store, troubles, elections, limits, parallelCalls };
    // The masters compare their write times within the real timeout.
    const { storeTimeoutMs, slotsInFlightMax } = defaultSharedJournalLimits;
    return { store, troubles, elections, limits: { ...limits, storeTimeoutMs }, parallelCalls: slotsInFlightMax };
  }

  async run(): Promise<MasterSimulationResult> {
    const { seed, ticks } = this.#options;
    let violation: string | undefined;
    const onDefect = (error: unknown): void => {
      this.#oracle.fail(
        `a promise was rejected and nobody heard: ${error instanceof Error ? error.stack : String(error)}`,
      );
    };
    process.on("unhandledRejection", onDefect);
    try {
      await this.#start();
      // A shorter history cannot be without progress for long enough.
      if (ticks > noProgressMs) this.#progress.start();
      await this.#run(ticks);
      await this.#heal();
      await this.#sicken();
      this.#judge();
    } catch (error) {
      if (!(error instanceof Error)) throw error;
      const text = error instanceof Violation ? error.message : error.stack;
      violation = `after ${Math.round(this.#world.nowMs)} ms: ${text}`;
    } finally {
      process.off("unhandledRejection", onDefect);
      this.#progress.stop();
      for (const machine of this.#machines) machine.kill();
      for (const client of this.#clients) client.process.kill();
    }
    const { comparedStates, highestIndex: entries, leaseReads } = this.#oracle;
    const counts = { entries, comparedStates, leaseReads, ...this.#clientCounts, ...this.#faults.counts };
    return {
      seed,
      ticks: this.#world.nowMs,
      violation,
      transcript: this.#world.transcriptHash,
      lines: this.#world.transcriptEnd,
      counts: { ...counts, sicknesses: this.#sicknesses, events: this.#world.eventCount },
    };
  }

  async #start(): Promise<void> {
    const { size, delayMs, stall, flushMs, changeMs } = this.#profile;
    Object.assign(this.#network.troubles, { delayMs, stall });
    // A spare master that never joins would cost a fifth of the time and test nothing.
    const spare = this.#shared === undefined && Number.isFinite(changeMs) ? spareMachines : 0;
    for (let i = 1; i <= size + spare; i++) {
      const machine = this.#machine(`h${i}`, `m${i}`);
      machine.troubles.flushMs = flushMs;
      this.#machines.push(machine);
    }
    const founders = this.#machines.slice(0, size);
    this.#founders = Object.fromEntries(founders.map((machine) => [machine.id, machine.peerAddress]));
    for (const machine of this.#machines) await machine.format(founders.includes(machine) ? this.#founders : undefined);
    for (const machine of this.#machines) this.#world.events.after(this.#random.between(0, 50), () => machine.start());
    for (let i = 0; i < this.#profile.clients; i++) this.#addClient();
    this.#faults.begin();
  }

  #machine(host: string, id: string): Machine {
    const profile = this.#profile;
    return new Machine(
      {
        world: this.#world,
        network: this.#network,
        parts: { RaftJournal, SharedJournal, TcpPeers, Master, Namespace, ...this.#options.parts },
        host,
        limits: journalLimits(profile),
        shared: this.#shared,
        masterLimits: {
          housekeeping: { sessionTimeoutMs: profile.sessionTimeoutMs, intervalMs: 1000 },
          settleMs: 100,
          // A full-size event ring, which no test watches, would dominate the start-up cost.
          events: { keptMax: 256 },
        },
        probeEveryMs: defaultProbeEveryMs,
        askMember: (rpc) => this.#askMember(host, rpc),
        flushStateMs: profile.flushStateMs,
        segmentBytes: profile.segmentBytes,
        clock: () => this.#clock(),
        onEnd: (machine, reason) => this.#faults.ended(machine, reason),
        onDiverged: (machine, reason) => this.#oracle.fail(`${machine.id} found that states differ: ${reason}`),
        onLife: (life) => this.#oracle.watch(life),
        onOpen: (machine, life) => this.#oracle.recovered(machine, life),
        onApplied: (machine, life) => this.#oracle.applied(machine, life),
        onLog: (...line) => this.#logged(...line),
      },
      id,
    );
  }

  async #askMember(from: string, rpc: string): ReturnType<AskMember> {
    const { host, life } = this.#machines.find((machine) => rpc.startsWith(`${machine.host}:`)) ?? {};
    if (host === undefined || life?.isOpen !== true || life.process.isPaused || !this.#network.passes(from, host)) {
      throw new HeadpondError("unavailable", `${rpc} does not answer`);
    }
    const { journal, process } = life;
    return { appliedIndex: journal.status().appliedIndex, health: journal.health(), wallMs: process.clock.wallMs() };
  }

  #logged(machine: Machine, level: string, message: string, fields: LogFields | undefined): void {
    const { counts } = this.#faults;
    if ((message === "role" && fields?.["role"] === "leader") || message === "leads") counts.elections++;
    if (message.startsWith("handing over to")) this.#handovers.push({ from: machine.id, to: String(fields?.["to"]) });
    if (message === "installed a checkpoint from the leader") counts.installs++;
    if (/^the state is (rebuilt|replaced)/.test(message)) counts.rebuilds++;
    if (!this.#options.verbose) return;
    this.#world.note(
      `${machine.life?.process.name ?? machine.id} ${level}: ${message} ${JSON.stringify(fields ?? {})}`,
    );
  }

  #clock(): SimClockOptions {
    const random = this.#random;
    return {
      rate: 0.98 + random.float() * 0.04,
      monotonicOffsetMs: random.between(0, 1e6),
      wallOffsetMs: random.between(-500, 500),
    };
  }

  #addClient(): void {
    const { concurrency, thinkMs, paths, timeoutMs, fillerBytes } = this.#profile;
    const hosts = this.#random.shuffle(this.#machines.map(({ host }) => host));
    this.#clients.push(
      new SimulatedClient({
        world: this.#world,
        network: this.#network,
        name: `c${++this.#clientNames}`,
        clock: this.#clock(),
        masters: hosts,
        history: this.#history,
        paths,
        thinkMs,
        concurrency,
        timeoutMs,
        fillerBytes,
        counts: this.#clientCounts,
        nextValue: () => `v${++this.#values}`,
      }),
    );
  }

  async #run(untilMs: number, isDone: () => boolean = () => false): Promise<void> {
    await this.#world.run(untilMs, () => {
      this.#oracle.check(this.#machines);
      this.#progress.check();
      return isDone();
    });
    this.#oracle.check(this.#machines);
  }

  /** Ends all faults. All masters must then converge, and every request must get a response. */
  async #heal(): Promise<void> {
    this.#world.note("everything heals");
    this.#faults.heal();
    this.#progress.stop();
    // First no new requests are sent: pending ones must finish by themselves.
    for (const client of this.#clients) client.stop();
    await this.#await("rest", () => this.#isAtRest());
    for (const client of this.#clients) client.go();
    const { returned } = this.#clientCounts;
    await this.#await("answers", () => this.#clientCounts.returned >= returned + 20);
    for (const client of this.#clients) client.stop();
    await this.#await("end of operations", () => this.#clients.every(({ active }) => active === 0));
    await this.#await("rest of all", () => this.#isAtRest());
    const { index } = this.#leader()?.life?.namespace.applied ?? { index: 0 };
    this.#world.note(`at rest at ${index}`);
  }

  async #sicken(): Promise<void> {
    const { sickness } = this.#options;
    if (sickness === undefined) return;
    // The masters forget the earlier faults' write times and handovers only with their processes.
    for (const machine of this.#machines) machine.kill();
    for (const machine of this.#machines) machine.start();
    await this.#run(this.#world.nowMs + restartMs);
    await this.#await("rest after the restart", () => this.#isAtRest());
    const leader = this.#leader();
    const members = leader?.journal?.cluster.members() ?? [];
    const machines = this.#machines.filter((machine) => members.some(({ id }) => id === machine.id));
    if (leader === undefined || machines.length < 3) return;
    for (const client of this.#clients) client.go();
    this.#progress.start();
    const run = (untilMs: number): Promise<void> => this.#run(untilMs);
    await run(this.#world.nowMs + 1000);
    const watched = { progress: this.#progress, handovers: this.#handovers };
    await endureSickness(sickness, { network: this.#network, machines, leader, run, ...watched });
    this.#sicknesses++;
    await this.#heal();
  }

  #judge(): void {
    const digests = new Set<string>();
    const leader = this.#leader();
    for (const { id } of leader?.journal?.cluster.members() ?? []) {
      const machine = this.#machines.find((one) => one.id === id);
      if (machine?.life !== undefined) digests.add(machine.life.namespace.digest());
    }
    if (digests.size !== 1) this.#oracle.fail(`${digests.size} different states at rest`);
    if (this.#oracle.violation !== undefined) throw this.#oracle.violation;
    const verdict = checkLinearizable(pathModel, this.#history.operations);
    if (verdict.kind === "violation") throw new Violation(verdict.explanation);
    if (verdict.kind === "undecided") throw new Violation(`the checker gave up after ${verdict.steps} steps`);
  }

  #leader(): Machine | undefined {
    return this.#machines.find(({ journal }) => journal?.role === "leader");
  }

  #isAtRest(): boolean {
    const leaders = this.#machines.filter(({ journal }) => journal?.role === "leader");
    const [leader] = leaders;
    if (leaders.length !== 1 || leader?.journal === undefined || !this.#faults.isSettled(leader)) return false;
    if (this.#clients.some(({ active }) => active > 0)) return false;
    const { appliedIndex, lastIndex } = leader.journal.status();
    if (appliedIndex !== lastIndex) return false;
    return leader.journal.cluster.members().every(({ id }) => {
      const machine = this.#machines.find((one) => one.id === id);
      return machine?.journal?.status().appliedIndex === lastIndex;
    });
  }

  async #await(what: string, isDone: () => boolean): Promise<void> {
    const untilMs = this.#world.nowMs + healMs;
    let isOver = false;
    while (!isOver && this.#world.nowMs < untilMs) {
      await this.#run(this.#world.nowMs + 20);
      isOver = isDone();
    }
    if (isOver) return;
    const members = this.#machines.map((machine) => {
      const { journal, life, id } = machine;
      if (journal === undefined) return `${id}: ${life === undefined ? "down" : "starting"}`;
      return `${id}: ${JSON.stringify(journal.status())} ${JSON.stringify(journal.cluster.members())}`;
    });
    throw new HeadpondError("internal", `liveness: no ${what} within ${healMs} ms\n${members.join("\n")}`);
  }
}
