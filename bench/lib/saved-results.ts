/** The raw results of one commit, in `.cache/figures/COMMIT`: the output of each finished command, and the machine. */

import { existsSync, mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { availableParallelism, cpus, totalmem } from "node:os";
import { join } from "node:path";
import { GiB } from "../../src/base/units.ts";
import { cacheDirectory } from "../../src/testing/processes/made-once.ts";
import { type Result, round } from "./benchmark.ts";

export function thisMachine(): string {
  const hasSha = /\b(sha_ni|sha2)\b/.test(readFileSync("/proc/cpuinfo", "utf8"));
  const cpu = `${cpus()[0]?.model.trim()}, ${hasSha ? "with" : "without"} SHA extensions`;
  return `${availableParallelism()} cores (${cpu}), ${round(totalmem() / GiB)} GiB of memory and Node ${process.versions.node}`;
}

export class SavedResults {
  readonly commit: string;
  readonly directory: string;
  readonly machine: string;
  readonly #machinePath: string;

  constructor(commit: string) {
    this.commit = commit;
    this.directory = join(cacheDirectory, "figures", commit);
    this.#machinePath = join(this.directory, "machine.txt");
    this.machine = existsSync(this.#machinePath) ? readFileSync(this.#machinePath, "utf8").trim() : thisMachine();
  }

  has(command: string): boolean {
    return existsSync(this.#pathOf(command));
  }

  of(command: string): Result[] {
    const lines = this.has(command) ? readFileSync(this.#pathOf(command), "utf8").split("\n") : [];
    return lines.filter((line) => line.startsWith("{")).map((line) => JSON.parse(line) as Result);
  }

  /** Discards the earlier output. The new one counts only if `write` succeeds. */
  async save(command: string, write: (path: string) => Promise<void>): Promise<void> {
    const path = this.#pathOf(command);
    mkdirSync(this.directory, { recursive: true });
    writeFileSync(this.#machinePath, `${this.machine}\n`);
    rmSync(path, { force: true });
    await write(`${path}.part`);
    renameSync(`${path}.part`, path);
  }

  #pathOf(command: string): string {
    return join(this.directory, `${command.replaceAll(/\W+/g, "-")}.jsonl`);
  }
}
