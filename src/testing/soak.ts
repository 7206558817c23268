/**
 * `npm run soak -- NAME [--seeds N | --minutes M] [--seed S] [--jobs J]`: simulated histories, one for each seed from S on, on J processors. Prints every violation with
 * the seed that repeats it, and in the end, or when it is interrupted, which seeds were run; ends with 1 if there was a violation.
 * `integrity`, `drives`, `volumes`, `mounts` and `week` also run real processes, and have options of their own.
 */

import { type ChildProcess, fork } from "node:child_process";
import { randomInt } from "node:crypto";
import { availableParallelism } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { drivesUsage, soakDrives } from "./integrity/drive-soak.ts";
import { integrityUsage, soakIntegrity } from "./integrity/integrity-soak.ts";
import { soakVolumes, volumesUsage } from "./kubernetes/volume-soak.ts";
import { soakWeek, weekUsage } from "./kubernetes/week-soak.ts";
import { mountsUsage, soakMounts } from "./mounts/mounts-soak.ts";
import { type History, runHistory, type SoakName, soakNames, ticksPerSeed } from "./simulators/soak-batch.ts";

/**
 * Seeds per process. Leftovers of killed masters use up its memory. The core alone leaves none, and small batches of it
 * would be mostly start-up.
 */
const batchSeeds: Record<SoakName, number> = {
  "raft-master": 25,
  "shared-master": 25,
  "shared-journal": 25,
  writes: 25,
  teams: 1,
  "used-cluster": 5,
  exports: 100,
  "raft-core": 500,
  rollouts: 1000,
};
const progressEveryMs = 60_000;
const usage = `usage: npm run soak -- ${soakNames.join("|")} [--seeds N | --minutes N] [--seed FIRST] [--jobs N]\n       ${integrityUsage}\n       ${drivesUsage}\n       ${volumesUsage}\n       ${mountsUsage}\n       ${weekUsage}`;

class Soak {
  readonly #name: SoakName;
  readonly #children = new Set<ChildProcess>();
  readonly #totals = new Map<string, number>();
  readonly #done: number[] = [];
  readonly #startMs = performance.now();
  #violations = 0;
  #isStopped = false;

  constructor(name: SoakName) {
    this.#name = name;
  }

  /** Number of seeds that violated an invariant or crashed their process. */
  get violations(): number {
    return this.#violations;
  }

  /** Starts no batch after `durationMs`. */
  async run(first: number, seeds: number, jobs: number, durationMs: number): Promise<void> {
    let next = first;
    const atOnce = Math.min(batchSeeds[this.#name], Math.ceil(seeds / jobs));
    const work = async (): Promise<void> => {
      while (next < first + seeds && !this.#isStopped && performance.now() - this.#startMs < durationMs) {
        const from = next;
        next = Math.min(from + atOnce, first + seeds);
        await this.#batch(from, next - from);
      }
    };
    const progress = setInterval(() => console.log(this.summary()), progressEveryMs);
    await Promise.all(Array.from({ length: jobs }, work));
    clearInterval(progress);
  }

  /** Aborts the running batches, which are not counted. */
  stop(): void {
    this.#isStopped = true;
    for (const child of this.#children) child.kill("SIGKILL");
  }

  note({ seed, ticks, violation, counts }: History): void {
    this.#done.push(seed);
    for (const [key, value] of Object.entries({ ticks, ...counts })) {
      this.#totals.set(key, (this.#totals.get(key) ?? 0) + value);
    }
    if (violation !== undefined) this.#violate(seed, violation);
  }

  counts(): string {
    return [...this.#totals].map(([key, value]) => `${key} ${Math.round(value)}`).join(", ");
  }

  summary(): string {
    const seconds = Math.round((performance.now() - this.#startMs) / 1000);
    const which = this.#done.length === 0 ? "" : ` (${ranges(this.#done)})`;
    return `${this.#name}: ${this.#done.length} seeds${which}, ${this.#violations} violations, ${seconds} s`;
  }

  async #batch(first: number, seeds: number): Promise<void> {
    const child = fork(join(import.meta.dirname, "simulators", "soak-batch.ts"), [
      this.#name,
      String(first),
      String(seeds),
    ]);
    this.#children.add(child);
    let next = first;
    child.on("message", (history) => {
      next++;
      this.note(history as History);
    });
    const how = await new Promise<string>((resolve) => {
      child.on("error", (error) => resolve(error.message));
      child.on("close", (code, signal) => resolve(signal ?? `status ${code}`));
    });
    this.#children.delete(child);
    if (next < first + seeds && !this.#isStopped) this.#violate(next, `its process ended with ${how}`);
  }

  #violate(seed: number, what: string): void {
    this.#violations++;
    console.log(`seed ${seed}: ${what}`);
  }
}

/** `[3, 1, 2, 7]` is `1-3, 7`. */
export function ranges(numbers: readonly number[]): string {
  const found: [number, number][] = [];
  for (const number of numbers.toSorted((a, b) => a - b)) {
    const last = found.at(-1);
    if (last !== undefined && number <= last[1] + 1) last[1] = number;
    else found.push([number, number]);
  }
  return found.map(([from, to]) => (from === to ? `${from}` : `${from}-${to}`)).join(", ");
}

async function main(): Promise<number> {
  if (process.argv[2] === "integrity") return soakIntegrity(process.argv.slice(3));
  if (process.argv[2] === "drives") return soakDrives(process.argv.slice(3));
  if (process.argv[2] === "volumes") return soakVolumes(process.argv.slice(3));
  if (process.argv[2] === "mounts") return soakMounts(process.argv.slice(3));
  if (process.argv[2] === "week") return soakWeek(process.argv.slice(3));
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      seeds: { type: "string" },
      minutes: { type: "string" },
      seed: { type: "string" },
      jobs: { type: "string" },
    },
  });
  const name = soakNames.find((known) => known === positionals[0]);
  const seeds = Number(values.seeds ?? (values.minutes === undefined ? 1000 : 2 ** 31));
  const minutes = Number(values.minutes ?? Number.POSITIVE_INFINITY);
  const first = Number(values.seed ?? randomInt(1, 2 ** 31));
  const jobs = Number(values.jobs ?? availableParallelism());
  const areNumbers = [seeds - 1, first, jobs - 1].every((number) => Number.isSafeInteger(number) && number >= 0);
  if (name === undefined || positionals.length !== 1 || !areNumbers || !(minutes > 0)) {
    console.error(usage);
    return 2;
  }
  const length = ["teams", "used-cluster", "exports"].includes(name)
    ? ""
    : `, ${ticksPerSeed} ticks each before they heal`;
  const end = values.minutes === undefined ? `to ${first + seeds - 1}` : `and up, for ${minutes} min`;
  console.log(`${name}: seeds ${first} ${end}${length}`);
  const soak = new Soak(name);
  // Here, one history can be debugged.
  if (seeds === 1) soak.note(await runHistory(name, first));
  else {
    for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => soak.stop());
    await soak.run(first, seeds, jobs, minutes * 60_000);
  }
  console.log(soak.counts());
  console.log(soak.summary());
  return soak.violations === 0 ? 0 : 1;
}

if (import.meta.main) {
  process.exitCode = await main().catch((error: NodeJS.ErrnoException) => {
    if (error.code?.startsWith("ERR_PARSE_ARGS") !== true) throw error;
    console.error(usage);
    return 2;
  });
}
