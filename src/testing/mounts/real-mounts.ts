/**
 * The mount checker with real processes: the workload on two mounts, each served by a worker of its own, while workers,
 * keepers and the master are killed, paused and replaced. A seed repeats the choices, but not their timing.
 */

import { appendFile, copyFile, readFile, rename, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { KiB } from "../../base/units.ts";
import { reopenLimits } from "../../client/read-current.ts";
import { retrying } from "../../gateway/fuse/failures.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { python } from "../fuse/mount-namespace.ts";
import type { Directory, Store, WriteStage } from "../fuse/write-stage.ts";
import { History } from "./history.ts";
import { findViolation, type Verdict } from "./model.ts";
import { type MountName, type Process, type Stage, SystemError } from "./stage.ts";
import { Workload } from "./workload.ts";

export type RealOptions = {
  readonly seed: number;
  readonly store: Store;
  /** For each of the four actors. */
  readonly programCount: number;
  /** The most that are injected while the programs run. */
  readonly faultsMax: number;
  /** It takes the ten seconds that an exiting process waits. */
  readonly killsInOutage: boolean;
  readonly programs?: RegExp | undefined;
};

/** Without any call's beginning or end. */
const idleMsMax = 90_000;
/** Packed with other small files, cached by its writer, and more than one read request. */
const sizesBytes = [20, 9000, 70 * KiB, 300 * KiB];

/** Runs in a new directory. */
export async function checkRealMounts(writing: WriteStage, options: RealOptions): Promise<Verdict> {
  const { seed, store, programCount, programs, faultsMax, killsInOutage } = options;
  const history = new History();
  const random = new Random(seed);
  const stage = new RealStage(writing, await writing.directory(store), store, history);
  const workload = new Workload({ stage, history, random, programs, programCount, sizesBytes });
  const check = async (): Promise<undefined> => {
    const ended = new AbortController();
    const choices = new Random(random.uint32());
    const inject = async (): Promise<void> => {
      for (let count = 0; count < faultsMax; count++) {
        await sleep(choices.between(300, 1500));
        if (ended.signal.aborted) return;
        await history.fault(...choices.pick(stage.faults(choices.pick([0, 1]))));
      }
    };
    await Promise.all([workload.run().finally(() => ended.abort()), inject()]);
    await workload.readAll();
    if (killsInOutage) await workload.killInOutage();
    return undefined;
  };
  const watching = new AbortController();
  const hang = await Promise.race([check(), untilIdle(history, watching.signal)]).finally(() => watching.abort());
  const violation = findViolation(history) ?? hang;
  return { violation: violation && `${violation}\n${await describeCluster(writing)}`, counts: history.counts };
}

async function untilIdle(history: History, signal: AbortSignal): Promise<string> {
  for (let [seen, idleMs] = [0, 0]; idleMs < idleMsMax; idleMs += 1000) {
    if (seen !== history.time) [seen, idleMs] = [history.time, 0];
    await sleep(1000, undefined, { signal });
  }
  return `a call or a killed process never ended\n${history.describe(undefined)}`;
}

/** What the mounts report, and the end of each log. */
async function describeCluster({ stage }: WriteStage): Promise<string> {
  const { master, workers } = stage.cluster;
  const logs = [master, ...workers].map(({ process }) => process.log.split("\n").slice(-8).join("\n"));
  return [(await stage.fuse(["status"])).stdout, ...logs].join("\n");
}

class RealStage implements Stage {
  readonly appendToStored?: NonNullable<Stage["appendToStored"]>;
  readonly #writing: WriteStage;
  readonly #directory: Directory;
  readonly #history: History;

  constructor(writing: WriteStage, directory: Directory, store: Store, history: History) {
    this.#history = history;
    this.#writing = writing;
    this.#directory = directory;
    if (store === "disk") this.appendToStored = (path, text) => this.#appendOnDisk(path, text);
  }

  spawn(mount: MountName): Process {
    const { here, there } = this.#directory;
    const words = [...python(), join(import.meta.dirname, "calls.py"), mount === "A" ? here : there];
    const command = this.#writing.stage.namespace.start(words);
    return {
      call: async (name, ...args) => {
        const began = this.#history.now();
        const startMs = performance.now();
        const reply = JSON.parse(await command.ask(JSON.stringify([name, ...args]))) as {
          value: never;
          errno?: string;
        };
        // An open waits only so long for a small file to be cached, so an overloaded machine counts as a fault.
        const isSlow = name === "open" && performance.now() - startMs >= reopenLimits.probeMs;
        if (isSlow) this.#history.faults.push({ began, ended: this.#history.now() });
        if (reply.errno !== undefined) throw new SystemError(reply.errno);
        return reply.value;
      },
      kill: async (signal) => {
        command.child.kill(signal);
        await Promise.race([command.ended, sleep(100)]);
        command.child.kill("SIGKILL");
        await command.ended;
      },
    };
  }

  pause(calls: number): Promise<void> {
    return sleep(calls * 20);
  }

  outage(during: () => Promise<void>): Promise<void> {
    return whilePaused(this.#writing.stage.cluster.master.process.pid, during);
  }

  async readStored(path: string): Promise<string | undefined> {
    try {
      if (this.appendToStored !== undefined) return await readFile(this.#onDisk(path), "latin1");
      return await this.#writing.stage.client.withFile(`${this.#directory.path}/${path}`, async (file) =>
        Buffer.from(await file.read({ position: 0, length: file.sizeBytes })).toString("latin1"),
      );
    } catch (error) {
      if (isHeadpondError(error, "not-found") || isMissing(error)) return undefined;
      throw error;
    }
  }

  /** Those that concern a worker or its mount take this one. */
  faults(worker: number): [name: string, inject: () => Promise<void>][] {
    const { stage, root, s3 } = this.#writing;
    const { cluster } = stage;
    const moment = (): Promise<void> => sleep(1000);
    const freezeStore = async (): Promise<void> => {
      s3?.freeze();
      await moment().finally(() => s3?.thaw());
    };
    return [
      ["a worker is killed", () => cluster.restartWorker(worker, "SIGKILL")],
      ["a worker is restarted", () => cluster.restartWorker(worker, "SIGTERM")],
      ["a worker is paused", () => whilePaused(cluster.workers[worker]?.process.pid, moment)],
      ["the master is killed", () => cluster.restartMaster("SIGKILL")],
      ["the master is paused", () => this.outage(moment)],
      ["S3 is paused", freezeStore],
      [
        "a keeper is replaced",
        async () => void (await stage.mountOn(worker === 0 ? root.here : root.there, root.path, "--takeover")),
      ],
    ];
  }

  /** Replaces the file in one step, as an object store would. */
  async #appendOnDisk(path: string, text: string): Promise<() => Promise<void>> {
    const { cluster, client } = this.#writing.stage;
    const copy = join(cluster.directory, "appended");
    await copyFile(this.#onDisk(path), copy).catch((error: unknown) =>
      isMissing(error) ? writeFile(copy, "") : Promise.reject(error as Error),
    );
    await appendFile(copy, text);
    await rename(copy, this.#onDisk(path));
    const sync = async (): Promise<void> => {
      for await (const _ of client.sync(this.#directory.path));
    };
    return () => retrying(sync, { clock: new NodeClock(), timeoutMs: idleMsMax, signal: new AbortController().signal });
  }

  #onDisk(path: string): string {
    return join(this.#writing.stage.cluster.directory, "store", basename(this.#directory.path), path);
  }
}

async function whilePaused(pid: number | undefined, during: () => Promise<void>): Promise<void> {
  if (pid === undefined) throw new Error("the process does not run");
  process.kill(pid, "SIGSTOP");
  await during().finally(() => process.kill(pid, "SIGCONT"));
}

function isMissing(error: unknown): boolean {
  return (error as NodeJS.ErrnoException).code === "ENOENT";
}
