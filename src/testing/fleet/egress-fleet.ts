/**
 * Simulates egress accounting with the real meters, reporters, recorder and state machine. Reads, messages and the
 * journal are simulated and can fail. The true traffic is counted for comparison.
 */

import type { EgressBudget } from "../../base/egress/budget.ts";
import { type PriceLocation, Prices } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Random } from "../../base/random.ts";
import { KiB, MiB } from "../../base/units.ts";
import { loadPriority } from "../../base/urgency.ts";
import { silentLogger } from "../../io/logger.ts";
import { budgetPrefix, EgressBudgets } from "../../master/egress/budgets.ts";
import { EgressRecorder, type MeterUpdate, type RecorderReply } from "../../master/egress/recorder.ts";
import type { Command, CommandResult, CommandResults } from "../../namespace/command.ts";
import { Allowances, allowanceLimits } from "../../worker/egress/allowances.ts";
import { EgressMeter } from "../../worker/egress/meter.ts";
import { EgressReporter, reporterLimits } from "../../worker/egress/reporter.ts";
import { EgressStore } from "../../worker/egress/store.ts";
import { leadingTerms } from "../fixtures/terms.ts";
import { FaultyDisk } from "../memory/faulty-disk.ts";
import { MemoryDisk } from "../memory/memory-disk.ts";
import { type MortalDisk, mortalDisk } from "../memory/mortal-disk.ts";
import { RunningClock } from "../memory/running-clock.ts";
import { NamespaceHarness } from "../namespace-harness.ts";

export const store = "aws/us-east-1" as PriceLocation;
const self = "gcp/us-central1" as PriceLocation;
export const prices = new Prices({ version: 1, links: [{ from: "aws/*", to: "*", dollarsPerGb: 0.09 }] }, []);
type Leader = { readonly recorder: EgressRecorder; readonly budgets: EgressBudgets; isDeposed: boolean };
type Life = { readonly disk: MortalDisk; readonly meter: EgressMeter; isOver: boolean };

const blockBytes = 4 * MiB;
const chunkBytes = 64 * KiB;
/** Bytes that the kernel buffers before the worker reads them. */
const unreadBytesMax = 16 * chunkBytes;

export class EgressFleet {
  readonly clock = new RunningClock();
  readonly random: Random;
  readonly #harness: NamespaceHarness;
  readonly workers: FleetReader[] = [];
  /** The fraction of messages and entries that fail. */
  faults = 0;
  #leader: Leader;

  private constructor(random: Random, harness: NamespaceHarness) {
    this.random = random;
    this.#harness = harness;
    this.#leader = this.#elect();
  }

  static async start(random: Random, count: number, budget?: EgressBudget): Promise<EgressFleet> {
    const harness = await NamespaceHarness.open("memory");
    harness.run("set-feature-level", { level: 4 });
    if (budget !== undefined) {
      harness.run("set-setting", { key: `${budgetPrefix}${budget.name}`, value: JSON.stringify(budget) });
    }
    const fleet = new EgressFleet(random, harness);
    for (let i = 0; i < count; i++) fleet.workers.push(new FleetReader(fleet, `worker-${i}`, budget));
    await Promise.all(fleet.workers.map((worker) => worker.begin()));
    return fleet;
  }

  /** Bytes that crossed the links. */
  get movedBytes(): number {
    return this.workers.reduce((sum, { movedBytes }) => sum + movedBytes, 0);
  }

  get entries(): number {
    return this.#harness.log.length;
  }

  ledger(): { readonly bytes: number; readonly microDollars: number } {
    const rows = [...this.#harness.namespace.ledger.between(0, Number.MAX_SAFE_INTEGER)];
    const sum = (name: "bytes" | "microDollars"): number => rows.reduce((all, row) => all + row[name], 0);
    return { bytes: sum("bytes"), microDollars: sum("microDollars") };
  }

  /** Changes the leader. The old leader's proposals may still reach the log. */
  failOver(): void {
    this.#leader.isDeposed = true;
    this.#leader = this.#elect();
  }

  async send(update: MeterUpdate): Promise<RecorderReply> {
    await this.clock.sleep(this.random.between(1, 20));
    if (this.random.chance(this.faults)) throw new HeadpondError("unavailable", "the report was lost");
    const reply = await this.#leader.recorder.take(update);
    if (this.random.chance(this.faults)) throw new HeadpondError("timeout", "the answer was lost");
    return reply;
  }

  /** Everything is reported. */
  async settle(): Promise<void> {
    this.faults = 0;
    for (const worker of this.workers) worker.isReading = false;
    while (this.workers.some((worker) => worker.hasUnreported)) await this.clock.sleep(100);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const worker of this.workers) await worker.kill();
    this.clock.stop();
    await this.#harness.close();
  }

  #elect(): Leader {
    const { clock } = this;
    const { namespace } = this.#harness;
    const nowMs = (): number => Math.floor(clock.wallMs());
    const notices = { emit: (): void => {} };
    const budgets = new EgressBudgets({
      terms: leadingTerms(),
      namespace,
      nowMs,
      clock,
      notices,
      logger: silentLogger,
    });
    const leader = { budgets, isDeposed: false } as Leader;
    const recorder = new EgressRecorder({
      namespace,
      proposer: { nowMs, propose: (command) => this.#propose(command, leader) },
      modelOf: async (directory) => ({ model: directory, version: "" }),
      budgets,
      workerCount: () => this.workers.length,
      clock,
    });
    return Object.assign(leader, { recorder });
  }

  async #propose<C extends Command>(
    command: C,
    leader: { readonly isDeposed: boolean },
  ): Promise<CommandResults[C["kind"]]> {
    await this.clock.sleep(this.random.between(1, 30));
    if (leader.isDeposed && this.random.chance(0.5)) throw new HeadpondError("not-leader", "another master leads");
    if (this.random.chance(this.faults)) throw new HeadpondError("unavailable", "the entry was lost");
    const result: CommandResult = this.#harness.submit(command);
    if (leader.isDeposed || this.random.chance(this.faults)) {
      throw new HeadpondError("unknown-outcome", "nobody says what became of the entry");
    }
    if (!result.ok)
      throw new HeadpondError(result.error.code, result.error.message, { details: result.error.details ?? {} });
    return result as CommandResults[C["kind"]];
  }
}

/** A worker that reads blocks without an end. */
export class FleetReader {
  readonly #fleet: EgressFleet;
  readonly #name: string;
  readonly #budget: EgressBudget | undefined;
  readonly #disk = new MemoryDisk();
  #life: Life | undefined;
  #lives = 0;
  isReading = true;
  movedBytes = 0;
  /** Reads that a budget has stopped. */
  refusals = 0;

  constructor(fleet: EgressFleet, name: string, budget: EgressBudget | undefined) {
    this.#fleet = fleet;
    this.#name = name;
    this.#budget = budget;
  }

  get hasUnreported(): boolean {
    return this.#life?.meter.hasUpdate ?? false;
  }

  async begin(): Promise<void> {
    const { clock } = this.#fleet;
    const disk = mortalDisk(this.#disk);
    const slow = new FaultyDisk({ disk: disk.disk, clock });
    slow.inject({ operation: "write", effect: { kind: "slow", delayMs: this.#fleet.random.between(1, 20) } });
    const egressStore = await EgressStore.open(slow, "/egress", silentLogger);
    const stores = { locationOf: () => store, mount: () => ({ path: "/m", uri: "s3://weights" }) };
    const view = { current: prices };
    const allowances: Allowances = new Allowances({
      ...{ clock, prices: view, self, limits: allowanceLimits },
      mountPath: () => "/m",
      onDemand: () => reporter.demand(),
    });
    const name = `${this.#name}-${this.#lives++}`;
    const meter = new EgressMeter({
      ...{ egressStore, clock, prices: view, self, stores, allowances, name },
      onUpdate: () => reporter.noteUpdate(),
    });
    const life = { disk, meter, isOver: false };
    const reporter: EgressReporter = new EgressReporter({
      ...{ meter, allowances, clock, logger: silentLogger, limits: reporterLimits },
      // A dead process sends nothing and gets no response.
      send: async (update) => {
        const never = new Promise<never>(() => {});
        if (life.isOver) return never;
        const answer = await this.#fleet.send(update).catch((error: unknown) => {
          if (!life.isOver) throw error;
        });
        return answer === undefined || life.isOver ? never : answer;
      },
    });
    if (this.#budget !== undefined) allowances.setBudgets([this.#budget]);
    this.#life = life;
    for (let stream = 0; stream < 3; stream++) void this.#read(life, allowances);
  }

  /** Kills the process. Data in the page cache survives. */
  async kill(): Promise<void> {
    if (this.#life === undefined) return;
    const { disk } = this.#life;
    this.#life.isOver = true;
    this.#life = undefined;
    await disk.kill();
  }

  async #read(life: Life, allowances: Allowances): Promise<void> {
    const { clock, random } = this.#fleet;
    const signal = new AbortController().signal;
    while (!life.isOver) {
      await clock.sleep(random.between(20, 300));
      if (life.isOver || !this.isReading) continue;
      const file = { mountId: 1 as MountId, path: `/m/model-${random.between(0, 3)}/weights` as Path };
      const movement = { file, from: store, store: true, bytes: blockBytes, read: {} };
      const entry = { ...movement, priority: () => loadPriority(5), signal };
      let leave: (() => void) | undefined;
      try {
        leave = await allowances.enter(entry);
      } catch {
        this.refusals++;
        continue;
      }
      const endCount = await life.meter.begin(movement);
      // Some reads break off, but their bytes have still arrived.
      const endBytes = random.chance(0.1) ? random.between(0, blockBytes / chunkBytes) * chunkBytes : blockBytes;
      let receivedBytes = 0;
      let readBytes = 0;
      while (readBytes < endBytes && !life.isOver) {
        const nextBytes = Math.min(blockBytes, readBytes + random.between(chunkBytes, unreadBytesMax));
        this.movedBytes += Math.max(0, nextBytes - receivedBytes);
        receivedBytes = Math.max(receivedBytes, nextBytes);
        readBytes += chunkBytes;
        life.meter.moved({ ...movement, bytes: chunkBytes });
        if (readBytes % (8 * chunkBytes) === 0) await clock.sleep(1);
      }
      // A worker that aborts a read counts the bytes in its socket; a dead one cannot.
      if (!life.isOver && receivedBytes > readBytes)
        life.meter.moved({ ...movement, bytes: receivedBytes - readBytes });
      endCount();
      leave?.();
    }
  }
}
