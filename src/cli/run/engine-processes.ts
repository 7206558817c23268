/**
 * Detects whether any process of an engine is alive. A launcher such as `ray start` returns while its servers keep
 * running as orphans. So the engine gets an environment variable, by which they are found in `/proc`.
 */

import { randomBytes } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { orUndefined } from "../../base/lenient.ts";

/** Each run has a name of its own, so that a run inside an engine does not replace it. */
export function newRunVariable(): string {
  return `HEADPOND_RUN_${randomBytes(8).toString("hex").toUpperCase()}`;
}

export class EngineProcesses {
  readonly #variable: string;
  readonly #firstPid: number;
  /** Start times by process id. A process that sets its title overwrites its environment, so they are remembered. */
  #known = new Map<string, string | undefined>();

  /** `firstPid` is this process's parent, which becomes the engine. */
  constructor(variable: string, firstPid: number) {
    this.#variable = variable;
    this.#firstPid = firstPid;
  }

  get isFirstRunning(): boolean {
    return process.ppid === this.#firstPid;
  }

  get isRunning(): boolean {
    if (this.isFirstRunning) return true;
    if ([...this.#known].some(([pid, started]) => started !== undefined && startTimeOf(pid) === started)) return true;
    // A process that forks and exits during one search hides its child from it.
    for (let search = 0; search < 2; search++) {
      this.#known = new Map(this.#search().map((pid) => [pid, startTimeOf(pid)]));
      if (this.#known.size > 0) return true;
    }
    return false;
  }

  #search(): string[] {
    const entry = `\0${this.#variable}=`;
    return listProcesses().filter((pid) => `\0${readProcess(pid, "environ")}`.includes(entry));
  }
}

export function isGroupRunning(group: number): boolean {
  return listProcesses().some((pid) => statusOf(pid)[1] === String(group));
}

function listProcesses(): string[] {
  return orUndefined(() => readdirSync("/proc").filter((name) => /^\d+$/.test(name))) ?? [];
}

function startTimeOf(pid: string): string | undefined {
  return statusOf(pid)[18];
}

/** Empty if the process has exited, even if no parent has collected its status. */
function statusOf(pid: string): string[] {
  // The fields after the program's name, which may contain anything: see proc_pid_stat(5).
  const [state, ...fields] = readProcess(pid, "stat")
    .replace(/^.*\) /s, "")
    .split(" ");
  return state === "Z" ? [] : fields;
}

/** Empty if the process has exited, or belongs to another user. */
function readProcess(pid: string, file: "environ" | "stat"): string {
  return orUndefined(() => readFileSync(`/proc/${pid}/${file}`, "latin1")) ?? "";
}
