/**
 * Random programs that use a few files at the same time, through both mounts: logs that are appended to and followed,
 * state files that are replaced, and checkpoint directories that are renamed into place.
 */

import { Mutex } from "../../base/mutex.ts";
import { Random } from "../../base/random.ts";
import { type Change, contentOf, type History } from "./history.ts";
import { type Descriptor, RecordedProcess, unlessSystemError } from "./recorded-process.ts";
import { type MountName, openFlags, type Stage } from "./stage.ts";

export type WorkloadParts = {
  readonly stage: Stage;
  readonly history: History;
  readonly random: Random;
  /** Sizes of the files that are replaced. */
  readonly sizesBytes: readonly number[];
  /** How many programs each actor runs. */
  readonly programCount: number;
  /** Selects programs by name. */
  readonly programs?: RegExp | undefined;
};

/** Runs one program after the other, with a process on each mount. */
type Actor = { readonly number: number; readonly random: Random; readonly processes: Map<MountName, RecordedProcess> };

type Program = (process: RecordedProcess, actor: Actor) => Promise<void>;

const { readOnly, writeOnly, readWrite, create, exclusive, truncate, append, dataSync } = openFlags;
const mounts = ["A", "B"] as const;
const actorCount = 4;
/** It divides a page, so that the kernel never splits a record. */
const recordBytes = 64;
/** Killed writers leave their file in doubt for good, and direct changes excuse errors, so each has a log of its own. */
const crashLog = "crash.log";
const storeLog = "store.log";
const logs = ["train.log", "train.log", "eval.log", storeLog];
const states = ["latest", "latest", "state"];
/** How often a follower reads before it gives up. The pauses add up to many times the attribute cache's timeout. */
const followReadsMax = 60;

export class Workload {
  readonly #parts: WorkloadParts;
  readonly #checkpoints: string[] = [];
  /** Two programs on one mount that overwrite a file at once would mix their bytes, as on a disk. */
  readonly #overwriting = new Map<string, Mutex>();
  /** A directory has no conditional write, so a direct change must not fall into a publish. */
  readonly #storeCalls = new Mutex();
  #serial = 0;

  readonly #programs: Readonly<Record<string, Program>> = {
    append: (process, { random }) => this.#append(process, random),
    "append again": (process, { random }) => this.#append(process, random),
    "open a log and write nothing": async (process, { random }) => {
      const file = await process.open(random.pick(logs), random.pick([writeOnly | create | append, readWrite]));
      await this.#linger(random);
      await process.close(file);
    },
    "read a log": (process, { random }) => this.#read(process, random.pick([...logs, crashLog])),
    "follow a log": (process, { random }) => this.#follow(process, random),
    "append in the store": (_, { random }) => this.#appendToStored(random),
    "append and get killed": async (process, actor) => {
      await process.append(await process.open(crashLog, writeOnly | create | append), this.#record());
      await this.#kill(process, actor, actor.random.pick(["SIGTERM", "SIGKILL"] as const));
    },
    "replace by a rename": (process, { random }) => this.#replace(process, random, random.chance(0.4)),
    overwrite: (process, { random }) => this.#overwrite(process, random),
    remove: (process, { random }) => {
      const path = random.pick(states);
      const removal = [process.begin(path, undefined)];
      return process.acknowledging(removal, process.call({ path, mayBeMissing: true }, "unlink", path));
    },
    "read a state": (process, { random }) => this.#read(process, random.pick(states)),
    "keep a state open": async (process, { random }) => {
      const file = await process.open(random.pick(states), readOnly);
      if (random.chance(0.5)) await process.read(file);
      await this.#linger(random);
      await process.read(file);
      await process.close(file);
    },
    "save a checkpoint": (process, actor) => this.#save(process, actor),
    "load a checkpoint": (process) => this.#load(process, this.#checkpoints.at(-1) ?? "step-0"),
  };

  constructor(parts: WorkloadParts) {
    this.#parts = parts;
  }

  async run(): Promise<void> {
    const { history, programCount, programs = /./ } = this.#parts;
    const names = Object.keys(this.#programs).filter((name) => programs.test(name));
    await this.#withActors(actorCount, async (actor) => {
      for (let done = 0; done < programCount; done++) {
        const name = actor.random.pick(names);
        history.count(`program: ${name}`);
        await this.#runOn(actor.random.pick(mounts), actor, this.#programs[name]);
      }
    });
  }

  /** While the rename of an open file waits for its upload, another process must be able to create an entry beside it. */
  async createBesideUpload(): Promise<void> {
    const { stage, random } = this.#parts;
    const site = random.pick(mounts);
    const run = (program: Program) => this.#withActors(1, (actor) => this.#runOn(site, actor, program));
    let saving: Promise<void> | undefined;
    await stage.holdUploads?.(async () => {
      saving = run((process) => this.#replace(process, random, true));
      await stage.pause(20);
      const path = `directory-${++this.#serial}`;
      await run((process) => process.call({ path }, "mkdir", path));
    });
    await saving;
  }

  /** A process with unpublished changes must end although the cluster does not answer. */
  killInOutage(): Promise<void> {
    const { stage, history } = this.#parts;
    const program: Program = async (process, actor) => {
      for (const name of ["first", "second"]) {
        const path = `${name}-${++this.#serial}.log`;
        await process.append(await process.open(path, writeOnly | create | append), this.#record());
      }
      await history.fault("outage", () => stage.outage(() => this.#kill(process, actor, "SIGTERM")));
    };
    return this.#withActors(1, (actor) => this.#runOn(actor.random.pick(mounts), actor, program));
  }

  /** Reads every file through both mounts, and past them. Call it when the faults have ended. */
  readAll(): Promise<void> {
    const { stage, history } = this.#parts;
    return this.#withActors(1, async (actor) => {
      for (const path of new Set([...logs, crashLog, ...states])) {
        for (const mount of mounts) await this.#runOn(mount, actor, (process) => this.#read(process, path));
        const began = history.now();
        const content = await stage.readStored(path);
        history.reads.push({ site: "store", path, content, began, ended: history.now() });
      }
      for (const path of this.#checkpoints) {
        await this.#runOn(actor.random.pick(mounts), actor, (process) => this.#load(process, path));
      }
    });
  }

  async #withActors(count: number, act: (actor: Actor) => Promise<void>): Promise<void> {
    const run = async (number: number): Promise<void> => {
      const actor: Actor = { number, random: new Random(this.#parts.random.uint32()), processes: new Map() };
      await act(actor);
      for (const process of actor.processes.values()) await process.kill("SIGKILL");
    };
    await Promise.all(Array.from({ length: count }, (_, index) => run(index + 1)));
  }

  /** A program ends at its first error, which the history has recorded. */
  async #runOn(site: MountName, actor: Actor, program: Program | undefined): Promise<void> {
    const { stage, history } = this.#parts;
    const admit = <T>(path: string, call: () => Promise<T>) =>
      path === storeLog ? this.#storeCalls.run(call) : call();
    const spawn = () =>
      new RecordedProcess({ history, site, admit, name: `${site}${actor.number}`, process: stage.spawn(site) });
    const process = actor.processes.getOrInsertComputed(site, spawn);
    try {
      await program?.(process, actor);
    } catch (error) {
      unlessSystemError(error);
      await process.closeAll();
    }
  }

  async #append(process: RecordedProcess, random: Random): Promise<void> {
    const flags = random.pick([writeOnly, readWrite]) | create | append | (random.chance(0.25) ? dataSync : 0);
    const file = await process.open(random.pick(logs), flags);
    do {
      if (random.chance(0.3)) await this.#linger(random);
      await process.append(file, this.#record());
      if (random.chance(0.3)) await process.fsync(file);
      if (random.chance(0.2)) await this.#linger(random);
    } while (random.chance(0.3));
    await process.close(file);
  }

  async #follow(process: RecordedProcess, random: Random): Promise<void> {
    const { stage, history } = this.#parts;
    const file = await process.open(random.pick(logs), readOnly);
    await process.read(file);
    await this.#linger(random);
    const awaited = history.now();
    const isAwaited = ({ path, outcome }: Change): boolean => path === file.path && outcome === "acknowledged";
    const records = history.changes.filter(isAwaited).map(({ content = "" }) => content);
    for (let reads = 1; reads < followReadsMax; reads++) {
      const content = await process.read(file);
      if (records.every((record) => content.includes(record))) break;
      await stage.pause(reads);
    }
    await process.read(file, awaited);
    await process.close(file);
  }

  async #appendToStored(random: Random): Promise<void> {
    const { stage, history } = this.#parts;
    const { appendToStored } = stage;
    if (appendToStored === undefined) return;
    const content = this.#record();
    const change: Change = {
      ...history.begin(),
      site: "store",
      path: storeLog,
      content,
      writer: undefined,
      outcome: "unknown",
    };
    history.changes.push(change);
    const sync = await this.#storeCalls.run(() => appendToStored(storeLog, content));
    history.note(storeLog, `the store gets ${content.split(" ")[0]}`);
    await this.#linger(random);
    await sync();
    history.note(storeLog, `the store is synced after ${content.split(" ")[0]}`);
    Object.assign(change, { outcome: "acknowledged", ended: history.now() });
  }

  /** As safetensors does, it may rename the file before it closes it. */
  async #replace(process: RecordedProcess, random: Random, staysOpen: boolean): Promise<void> {
    const path = random.pick(states);
    const content = this.#content(random);
    const temporary = `tmp-${++this.#serial}`;
    const file = await this.#writeTemporary(process, temporary, content, path);
    if (!staysOpen) await process.close(file);
    const change = process.begin(path, content);
    await process.acknowledging([change], process.call({ path }, "rename", temporary, path));
    if (staysOpen) await process.close(file);
  }

  #overwrite(process: RecordedProcess, random: Random): Promise<void> {
    const path = random.pick(states);
    const content = random.chance(0.2) ? "" : this.#content(random);
    return this.#overwriting
      .getOrInsertComputed(`${process.site} ${path}`, () => new Mutex())
      .run(async () => {
        const file = await process.open(path, writeOnly | create | truncate, content);
        try {
          if (content !== "") await process.write(file, content);
          if (random.chance(0.3)) await this.#linger(random);
          await process.close(file);
        } finally {
          await process.closeAll();
        }
      });
  }

  /** The content of a checkpoint is its names, each followed by its bytes. Either mount may rename it. */
  async #save(process: RecordedProcess, actor: Actor): Promise<void> {
    const { random } = actor;
    const path = `step-${++this.#serial}`;
    const files = { "shard-1": this.#content(random), "shard-2": this.#content(random), success: "" };
    await process.call({ path }, "mkdir", `${path}.tmp`);
    for (const [name, content] of Object.entries(files)) {
      await process.close(await this.#writeTemporary(process, `${path}.tmp/${name}`, content, path));
    }
    this.#checkpoints.push(path);
    const content = Object.entries(files).map(([name, bytes]) => `${name} \n${bytes}`);
    await this.#runOn(random.pick(mounts), actor, (mover) =>
      mover.acknowledging([mover.begin(path, content.join(""))], mover.call({ path }, "rename", `${path}.tmp`, path)),
    );
  }

  async #load(process: RecordedProcess, path: string): Promise<void> {
    const { history } = this.#parts;
    const began = history.now();
    let content = "";
    for (const name of await process.call({ path, mayBeMissing: true }, "list", path)) {
      const file = await process.openTemporary(`${path}/${name}`, readOnly, path);
      content += `${name} \n${await process.call({ path }, "read", file.number)}`;
      await process.close(file);
    }
    history.reads.push({ site: process.site, path, content, began, ended: history.now() });
  }

  async #read(process: RecordedProcess, path: string): Promise<void> {
    const file = await process.open(path, readOnly);
    await process.read(file);
    await process.close(file);
  }

  async #writeTemporary(process: RecordedProcess, name: string, content: string, path: string): Promise<Descriptor> {
    const file = await process.openTemporary(name, readWrite | create | exclusive, path);
    if (content !== "") await process.write(file, content);
    return file;
  }

  #kill(process: RecordedProcess, actor: Actor, signal: "SIGTERM" | "SIGKILL"): Promise<void> {
    actor.processes.delete(process.site);
    return process.kill(signal);
  }

  #linger(random: Random): Promise<void> {
    return this.#parts.stage.pause(random.pick([1, 5, 20]));
  }

  #record(): string {
    return contentOf(`r${++this.#serial}`, recordBytes);
  }

  #content(random: Random): string {
    return contentOf(`v${++this.#serial}`, random.pick(this.#parts.sizesBytes));
  }
}
