/**
 * One machine of a simulated cluster of shared journals: a disk and a state that outlive processes, and the journal
 * that runs there. The state is a list, so that every difference shows; like a database it keeps flushed data, and may
 * hold anything after a power failure unless it was synced.
 */

import type { HeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import type { LogFields, Logger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import type { Entry } from "../../journal/journal.ts";
import { formatSharedJournal } from "../../journal/shared/format.ts";
import type { SharedJournalLimits } from "../../journal/shared/limits.ts";
import type { SharedJournal } from "../../journal/shared/shared-journal.ts";
import { type Applied, ListMachine } from "../contracts/list-machine.ts";
import { MemoryDisk } from "../memory/memory-disk.ts";
import type { MemorySharedStore } from "../memory/memory-shared-store.ts";
import { asOurs } from "./master-simulator-machine.ts";
import { DiskTroubles, SimDisk } from "./sim-disk.ts";
import { SimElection, type SimElections } from "./sim-election.ts";
import { SimSharedStore, StoreTroubles } from "./sim-shared-store.ts";
import { type SimClockOptions, SimProcess, type SimWorld } from "./sim-world.ts";

export const sharedClusterId = "simulated" as ClusterId;
const directory = "/master/journal";

/** The classes under test: those of the product, or of a copy with a bug in it. */
export type SharedParts = {
  readonly SharedJournal: typeof SharedJournal;
  readonly HeadpondError: typeof HeadpondError;
};

export type SharedMachineOptions = {
  readonly world: SimWorld;
  readonly store: MemorySharedStore;
  readonly storeTroubles: StoreTroubles;
  readonly elections: SimElections;
  readonly parts: SharedParts;
  readonly limits: Partial<SharedJournalLimits>;
  readonly parallelCalls: number;
  readonly clock: () => SimClockOptions;
  readonly onEnd: (machine: SharedMachine, reason: HeadpondError) => void;
  readonly onDiverged: (machine: SharedMachine, reason: string) => void;
  readonly onApplied: (machine: SharedMachine, entries: readonly Applied[]) => void;
  readonly onLog: (machine: SharedMachine, level: string, message: string, fields: LogFields | undefined) => void;
};

export type SharedLife = {
  readonly process: SimProcess;
  readonly machine: ListMachine;
  readonly journal: SharedJournal<string>;
  isOpen: boolean;
  /** The number of the last proposal that this process has acknowledged. */
  lastAcknowledged: number;
};

export class SharedMachine {
  readonly id: string;
  readonly disk = new MemoryDisk();
  readonly diskTroubles = new DiskTroubles();
  readonly storeTroubles = new StoreTroubles();
  readonly #options: SharedMachineOptions;
  /** The contents of the state's own store. */
  #atRest: Applied[] = [];
  /** It has not changed since it was synced, so a power failure cannot harm it. */
  #isSynced = false;
  #boot = 1;
  #lives = 0;
  #life: SharedLife | undefined;

  constructor(options: SharedMachineOptions, id: string) {
    this.#options = options;
    this.id = id;
  }

  get life(): SharedLife | undefined {
    return this.#life;
  }

  get journal(): SharedJournal<string> | undefined {
    return this.#life?.isOpen === true ? this.#life.journal : undefined;
  }

  /** Formats the machine, before any fault. */
  async format(): Promise<void> {
    const { clock } = new SimProcess(this.#options.world, "format", this.#options.clock());
    const store = this.#options.store.view();
    const { disk, id } = this;
    await formatSharedJournal({ disk, clock, store, directory, id, clusterId: sharedClusterId });
  }

  start(): void {
    if (this.#life !== undefined) return;
    const { world, store, storeTroubles, elections, parts, limits, parallelCalls, clock: drawClock } = this.#options;
    const process = new SimProcess(world, `${this.id}.${++this.#lives}`, drawClock());
    const disk = new SimDisk({ disk: this.disk, process, troubles: this.diskTroubles });
    const machine = new RestingList(disk, this.#atRest, {
      onApplied: (entries) => {
        this.#isSynced = false;
        this.#options.onApplied(this, entries);
      },
      onStored: (entries, isSynced) => {
        this.#atRest = entries;
        this.#isSynced = isSynced;
      },
    });
    const end = (reason: unknown): void => {
      if (this.#life?.process !== process) return;
      this.kill();
      this.#options.onEnd(this, asOurs(reason));
    };
    const candidate = { id: this.id, rpc: `${this.id}:7070`, http: `${this.id}:7071`, featureLevel: 19 };
    const journal = new parts.SharedJournal<string>({
      disk,
      clock: process.clock,
      logger: this.#logger(),
      metrics: new Metrics(),
      directory,
      clusterId: sharedClusterId,
      id: this.id,
      machine,
      store: new SimSharedStore({
        store,
        process,
        disk,
        troubles: [storeTroubles, this.storeTroubles],
        parallelCalls,
        errors: parts.HeadpondError,
      }),
      election: new SimElection(elections, process, candidate),
      random: new Random(world.random.uint32()),
      limits,
      bootId: `boot-${this.#boot}`,
      onFatal: end,
      onDiverged: (details: string) => this.#options.onDiverged(this, details),
    });
    const life: SharedLife = { process, machine, journal, isOpen: false, lastAcknowledged: 0 };
    this.#life = life;
    journal.start().then(() => {
      if (!process.isAlive) return;
      life.isOpen = true;
      world.note(`${process.name} serves at ${machine.applied.index}`);
    }, end);
    const flush = (): void => {
      this.#atRest = [...machine.list];
      process.after(world.random.between(1, 200), flush);
    };
    process.after(world.random.between(1, 200), flush);
  }

  /** Kills the process. The machine keeps running. */
  kill(): void {
    this.#life?.process.kill();
    this.#life = undefined;
  }

  stop(onStopped: () => void): void {
    const life = this.#life;
    if (life === undefined || !life.isOpen) return;
    life.isOpen = false;
    const { process, journal } = life;
    const end = (text: string): void => {
      if (!process.isAlive) return;
      this.#options.world.note(`${process.name} stopped: ${text}`);
      this.kill();
      onStopped();
    };
    journal.close().then(
      () => end("orderly"),
      (error: unknown) => end(asOurs(error).message),
    );
    this.#options.world.events.after(10_000, () => end("killed"));
  }

  losePower(): void {
    const { random } = this.#options.world;
    this.kill();
    this.disk.crash({ random });
    this.#boot++;
    const fate = random.pick(["as it was", "older", "empty", "damaged"] as const);
    if (this.#isSynced) return;
    if (fate === "older") this.#atRest = this.#atRest.slice(0, random.between(0, this.#atRest.length));
    if (fate === "empty") this.#atRest = [];
    if (fate === "damaged") this.#atRest = this.#atRest.map((one) => ({ ...one, text: `${one.text}?` }));
  }

  #logger(): Logger {
    const say =
      (level: string) =>
      (message: string, fields?: LogFields): void =>
        this.#options.onLog(this, level, message, fields);
    const logger: Logger = {
      debug: () => {},
      info: say("info"),
      warn: say("warn"),
      error: say("error"),
      child: () => logger,
    };
    return logger;
  }
}

type ListEvents = {
  readonly onApplied: (entries: readonly Applied[]) => void;
  readonly onStored: (entries: Applied[], isSynced: boolean) => void;
};

/** A list that starts with the flushed entries. */
class RestingList extends ListMachine {
  readonly #events: ListEvents;

  constructor(disk: SimDisk, atRest: readonly Applied[], events: ListEvents) {
    super(disk);
    this.list.push(...atRest);
    this.#events = events;
  }

  override apply(entries: readonly Entry[]): string[] {
    const results = super.apply(entries);
    this.#events.onApplied(this.list.slice(this.list.length - entries.length));
    return results;
  }

  override async reset(path: string | undefined): Promise<void> {
    await super.reset(path);
    this.#events.onStored([...this.list], false);
  }

  async flush(): Promise<void> {
    this.#events.onStored([...this.list], true);
  }
}
