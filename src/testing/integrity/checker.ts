/**
 * One run of the integrity checker (docs/internals/testing.md). In each round, clients read and write under faults until
 * enough of everything has happened; then the faults stop and every file must be readable. At the end, memory and
 * descriptors must level off. The seed repeats the choices of each client and fault, but not their timing.
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Random } from "../../base/random.ts";
import type { ServerProcess } from "../processes/role-process.ts";
import { ProgressRule } from "../progress-rule.ts";
import type { Edit } from "../simulators/planted-copy.ts";
import { type CheckedFile, catalog, hasDigest } from "./catalog.ts";
import { type Fault, faults } from "./faults.ts";
import { type Surface, surfaces } from "./read-surfaces.ts";
import { findGrowth, measureUse, type ResourceUse } from "./resource-use.ts";
import { RunLog } from "./run-log.ts";
import { type Stage, type StageWorker, whyNoMounts, withStage } from "./stage.ts";
import { Workload } from "./workload.ts";

/** Restricts a run, so that one kind of bug shows sooner. Each pattern selects by name; the default is all. */
export type Focus = { readonly surfaces?: RegExp; readonly faults?: RegExp; readonly paths?: RegExp };

export type CheckOptions = {
  readonly seed: number;
  /** Turns on `verify=before-read` and `worker.verifyReads: always`. */
  readonly isStrict: boolean;
  readonly rounds: number;
  readonly workers?: number;
  readonly focus?: Focus;
  /** A bug to plant. */
  readonly edits?: readonly Edit[];
  /** Ends the run early, without a verdict on what is left. */
  readonly signal?: AbortSignal;
};

export type CheckResult = {
  /** With the history and the logs that explain it. */
  readonly violation: string | undefined;
  readonly counts: Readonly<Record<string, number>>;
};

/** The least that each round must achieve. */
const quotas = { reads: 6, commandReads: 1, writes: 5, faults: 1, loads: 2, evictions: 5, peerBlocks: 5 };
/** A round that gets no closer to its quotas for this long has done too little, and a file that takes longer after the faults is unreadable. */
const stalledMsMax = 120_000;
const recoveryMsMax = 90_000;
const operationMsMax = 20_000;
/** Reads per worker between two measurements of memory and descriptors, and the most measurements. */
const calmReads = 24;
const calmSamplesMax = 9;
const faultPauseReads = 30;
const logLinesShown = 25;

export async function checkIntegrity(options: CheckOptions): Promise<CheckResult> {
  const { isStrict, workers = 3, edits, focus } = options;
  const paths = catalog.map(({ path }) => path);
  const log = new RunLog({ isStrict, hasDigest }, paths);
  const usable = surfaces.filter(
    ({ name, access }) => focus?.surfaces?.test(name) !== false && !(access === "mounted" && whyNoMounts),
  );
  let logs = "";
  await withStage(
    { workers, isStrict, edits, hasFuse: usable.some(({ access }) => access === "mounted") },
    async (stage) => {
      const run = new Run(stage, log, usable, options);
      await run.run();
      logs = run.logs();
    },
  );
  const counts = Object.fromEntries([...log.counts].sort(([a], [b]) => a.localeCompare(b)));
  return { violation: log.violation && `${log.violation}\n${logs}`, counts };
}

class Run {
  readonly #stage: Stage;
  readonly #log: RunLog;
  readonly #options: CheckOptions;
  readonly #random: Random;
  readonly #workload: Workload;
  readonly #surfaces: readonly Surface[];
  readonly #faults: readonly Fault[];
  /** All processes so far, also the killed ones, with their use of resources after each round. */
  readonly #processes = new Map<ServerProcess, ResourceUse[]>();
  /** The last value of each counter of each process. */
  readonly #counters = new Map<string, number>();

  constructor(stage: Stage, log: RunLog, usable: readonly Surface[], options: CheckOptions) {
    const { focus, seed } = options;
    this.#stage = stage;
    this.#log = log;
    this.#options = options;
    this.#random = new Random(seed);
    const files = catalog.filter(({ path }) => focus?.paths?.test(path) !== false);
    this.#workload = new Workload(stage, log, files);
    this.#surfaces = usable.filter(({ serves }) => serves === undefined || files.some(serves));
    this.#faults = faults.filter(
      ({ name, needsMounts }) => focus?.faults?.test(name) !== false && !(needsMounts && whyNoMounts),
    );
  }

  async run(): Promise<void> {
    try {
      await this.#workload.populate(this.#random);
      for (let round = 1; round <= this.#options.rounds && !this.#isOver(); round++) {
        await this.#runUnderFaults();
        await this.#readEverything();
        if (this.#isOver()) return;
        for (const each of this.#running()) this.#processes.get(each)?.push(await measureUse(each.pid));
      }
      for (const [{ name }, samples] of this.#processes) {
        const growth = samples.length >= 6 ? findGrowth(samples) : undefined;
        if (growth !== undefined) this.#log.violate(`${name}: from round to round, ${growth}`);
      }
      await this.#awaitLevelUse();
    } catch (error) {
      if (!this.#isOver()) this.#log.violate(`the run failed: ${(error as Error).stack}`);
    }
  }

  logs(): string {
    const tails = [...this.#processes.keys()].slice(-6).map(({ name, pid, log }) => {
      const lines = log.trimEnd().split("\n").slice(-logLinesShown);
      return [`log of ${name} (pid ${pid}):`, ...lines.map((line) => `  ${line.slice(0, 400)}`)].join("\n");
    });
    return tails.join("\n");
  }

  #running(): ServerProcess[] {
    const { master, workers } = this.#stage.cluster;
    const running = [master, ...workers].map((role) => role.process);
    for (const each of running) this.#processes.set(each, this.#processes.get(each) ?? []);
    return running;
  }

  #isOver(): boolean {
    if (this.#options.signal?.aborted === true) return true;
    for (const { name, hasExited, child } of this.#running()) {
      const how = child.signalCode ?? child.exitCode;
      const wasStopped = how === "SIGKILL" || (how === 0 && child.killed);
      if (hasExited && !wasStopped) this.#log.violate(`${name} ended by itself with ${how}`);
    }
    return this.#log.violation !== undefined;
  }

  async #runUnderFaults(): Promise<void> {
    const log = this.#log;
    const before = new Map(log.counts);
    const done = (name: string): number => (log.counts.get(name) ?? 0) - (before.get(name) ?? 0);
    const lacking = (): string[] => this.#quotas().flatMap(([name, least]) => (done(name) < least ? [name] : []));
    const stop = new AbortController();
    const clients = this.#clients(done).map(async ({ pauseReads, step }) => {
      const random = new Random(this.#random.uint32());
      while (!stop.signal.aborted) {
        await step(random, AbortSignal.any([stop.signal, AbortSignal.timeout(operationMsMax)]));
        const nextAt = log.readCount + random.between(0, 2 * pauseReads());
        do await sleep(20);
        while (log.readCount < nextAt && !stop.signal.aborted);
      }
    });
    for (const client of clients) client.catch(() => stop.abort());
    let progress = { sum: 0, atMs: log.now() };
    const rule = new ProgressRule({ run: this.#stage.cluster.run });
    while (!this.#isOver() && !stop.signal.aborted && lacking().length > 0) {
      const sum = this.#quotas().reduce((total, [name, least]) => total + Math.min(done(name), least), 0);
      if (sum > progress.sum) progress = { sum, atMs: log.now() };
      if (log.now() > progress.atMs + stalledMsMax) log.violate(`the run did too little of: ${lacking().join(", ")}`);
      const silent = await rule.check("the workload", log.readCount + done("write: staged") + done("write: direct"));
      if (silent !== undefined) log.violate(silent);
      await Promise.all([sleep(300), ...this.#stage.workers.map((worker) => this.#countFromMetrics(worker))]);
    }
    stop.abort();
    // Every fault must have ended before an error is passed on.
    await Promise.allSettled(clients);
    await Promise.all(clients);
    log.note("the faults have stopped");
  }

  #has(writtenBy: CheckedFile["writtenBy"]): boolean {
    return this.#workload.files.some((file) => file.writtenBy === writtenBy);
  }

  #writePaths(): ("staged" | "direct")[] {
    return (["staged", "direct"] as const).filter((path) => this.#has(path));
  }

  #quotas(): (readonly [string, number])[] {
    const ofModels = { "fault: replaced object": quotas.faults, loads: quotas.loads };
    const ofCaches = { evictions: quotas.evictions, "blocks from peers": quotas.peerBlocks };
    return [
      ...this.#surfaces.map(
        ({ name, isCommand }) => [`read: ${name}`, isCommand ? quotas.commandReads : quotas.reads] as const,
      ),
      ...this.#faults.map(({ name }) => [`fault: ${name}`, quotas.faults] as const),
      ...this.#writePaths().map((path) => [`write: ${path}`, quotas.writes] as const),
      ...Object.entries(this.#has("origin") ? ofModels : {}),
      ...Object.entries(this.#options.focus?.paths === undefined ? ofCaches : {}),
    ];
  }

  /** The loops that run at once. Each prefers the surfaces or faults that have succeeded least in this round. */
  #clients(done: (name: string) => number): Client[] {
    const stage = this.#stage;
    const log = this.#log;
    const workload = this.#workload;
    const reader = (among: readonly Surface[], workers: readonly StageWorker[], pauseReads: number): Client[] => {
      const step: Client["step"] = (random, signal) => {
        // A surface that keeps failing must not take all turns.
        const surface = random.pick([
          random.pick(among),
          pickNeglected(random, among, ({ name }) => done(`read: ${name}`)),
        ]);
        return workload.readAny(random, surface, random.pick(workers), signal);
      };
      return among.length === 0 ? [] : [{ pauseReads: () => pauseReads, step }];
    };
    const injector = (among: readonly Fault[]): Client => ({
      // Faults thin out once each has occurred, so that the rest of the round's quotas can be met.
      pauseReads: () => faultPauseReads * Math.min(...among.map(({ name }) => done(`fault: ${name}`))) + 2,
      step: async (random, signal) => {
        const known = log.damages.length;
        const { name, inject } = pickNeglected(random, among, (fault) => done(`fault: ${fault.name}`));
        if (await inject({ stage, log, random, isStrict: this.#options.isStrict })) log.count(`fault: ${name}`);
        const damage = log.damages.length > known ? log.damages.at(-1) : undefined;
        if (damage !== undefined) await workload.readDamaged(random, damage, [...other, ...fuse], signal);
      },
    });
    const { command = [], fuse = [], other = [] } = Object.groupBy(this.#surfaces, kindOf);
    const ofModels: Client[] = [
      { pauseReads: () => 15, step: (random, signal) => workload.replace(random, signal) },
      { pauseReads: () => 12, step: (random, signal) => workload.loadOrFree(random, signal) },
    ];
    const writers = this.#writePaths().map(
      (path): Client => ({ pauseReads: () => 12, step: (random, signal) => workload.write(random, path, signal) }),
    );
    return [
      ...stage.workers.flatMap((worker) => [...reader(other, [worker], 0), ...reader(other, [worker], 0)]),
      ...reader(fuse, stage.workers.slice(-1), 2),
      ...reader(command, stage.workers, 15),
      ...writers,
      ...writers,
      ...(this.#has("origin") ? ofModels : []),
      ...[...Map.groupBy(this.#faults, ({ group }) => group).values()].map(injector),
    ];
  }

  async #countFromMetrics(worker: StageWorker): Promise<void> {
    const { ready, process: role } = worker.role();
    const text = await fetch(`${ready.endpoints["http"]}/metrics`, { signal: AbortSignal.timeout(1000) })
      .then((response) => response.text())
      .catch(() => "");
    for (const [name, sample] of [
      ["evictions", /^headpond_worker_evictions_total (\d+)/m],
      ["blocks from peers", /^headpond_worker_fills_total\{source="peer"\} (\d+)/m],
    ] as const) {
      const key = `${role.pid} ${name}`;
      const last = this.#counters.get(key) ?? 0;
      const value = Number(sample.exec(text)?.[1] ?? last);
      this.#counters.set(key, value);
      this.#log.count(name, value - last);
    }
  }

  /** Each worker serves each file whole, on the surfaces in turn. A read may fail while the cluster recovers. */
  async #readEverything(): Promise<void> {
    const { workers } = this.#stage;
    const whole = this.#surfaces.filter(({ isRanged, isCommand }) => !isRanged && !isCommand);
    const readAll = async (worker: StageWorker, random: Random): Promise<void> => {
      for (const file of this.#workload.files) {
        const usable = whole.filter((each) => this.#workload.canRead(each, worker, file));
        if (usable.length === 0) continue;
        const surface = random.pick(usable);
        const signal = AbortSignal.timeout(recoveryMsMax);
        while (!this.#isOver() && !(await this.#workload.read(surface, worker, file, undefined, signal))) {
          const what = `${file.path}: ${surface.name} on ${worker.id} cannot read it after the faults have stopped`;
          if (signal.aborted) this.#log.violate(what, file.id);
        }
      }
    };
    await Promise.all(workers.map((worker) => readAll(worker, new Random(this.#random.uint32()))));
  }

  /** Repeats the same amount of reading until no process needs more than before. */
  async #awaitLevelUse(): Promise<void> {
    const series = new Map(this.#running().map((each) => [each, this.#processes.get(each)?.slice(-1) ?? []]));
    const among = this.#surfaces.filter((surface) => kindOf(surface) === "other" && surface.access !== "direct");
    for (let count = 2; !this.#isOver(); count++) {
      const reading = this.#stage.workers.map(async (worker) => {
        const random = new Random(this.#random.uint32());
        for (let i = 0; i < calmReads; i++) {
          await this.#workload.readAny(random, random.pick(among), worker, AbortSignal.timeout(operationMsMax));
        }
      });
      await Promise.all(reading);
      for (const [{ pid }, samples] of series) samples.push(await measureUse(pid));
      if (count < 3) continue;
      for (const [each, samples] of series) if (findGrowth(samples) === undefined) series.delete(each);
      const [[role, samples] = []] = series;
      if (role === undefined) return;
      if (count === calmSamplesMax) this.#log.violate(`${role.name}: ${findGrowth(samples ?? assert.fail())}`);
    }
  }
}

type Client = {
  /** The mean number of successful reads between two steps. A slower machine thus gets no denser faults. */
  readonly pauseReads: () => number;
  readonly step: (random: Random, signal: AbortSignal) => Promise<void>;
};

function kindOf({ isCommand, access }: Surface): "command" | "fuse" | "other" {
  if (isCommand) return "command";
  return access === "mounted" ? "fuse" : "other";
}

/** One of the items with the lowest count. */
function pickNeglected<T>(random: Random, items: readonly T[], countOf: (item: T) => number): T {
  const least = Math.min(...items.map(countOf));
  return random.pick(items.filter((item) => countOf(item) === least));
}
