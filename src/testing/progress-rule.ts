/**
 * The rule that all checkers share: if a start, a write or a rollout makes no progress for 30 s, `headpond doctor` must
 * fail and name the part at fault. It needs no list of faults, so it also covers those that nobody has thought of.
 */

import type { Finding } from "../base/status/checks.ts";
import type { CliResult } from "./processes/cluster.ts";

export const stalledMsMax = 30_000;

export type ProgressRuleOptions = {
  /** Runs `headpond ARGS` against the cluster. */
  readonly run: (...args: readonly string[]) => Promise<CliResult>;
  /** What a problem must mention, such as a directory or a worker's id. Undefined: the checker knows of no fault. */
  readonly partAtFault?: () => string | undefined;
  readonly nowMs?: () => number;
};

/** One for each operation or loop that is watched. */
export class ProgressRule {
  readonly #options: ProgressRuleOptions;
  readonly #nowMs: () => number;
  #progress: unknown;
  #sinceMs: number;

  constructor(options: ProgressRuleOptions) {
    this.#options = options;
    this.#nowMs = options.nowMs ?? (() => performance.now());
    this.#sinceMs = this.#nowMs();
  }

  /** Call it often, with a value that changes with any progress. Returns the violation, if any. */
  async check(what: string, progress: unknown): Promise<string | undefined> {
    if (progress !== this.#progress) this.#sinceMs = this.#nowMs();
    this.#progress = progress;
    if (this.#nowMs() - this.#sinceMs < stalledMsMax) return undefined;
    const silence = await whyDoctorIsSilent(this.#options.run, this.#options.partAtFault?.());
    this.#sinceMs = this.#nowMs();
    return silence && `${what} has made no progress for ${stalledMsMax / 1000} s, and ${silence}`;
  }
}

/** Undefined if `doctor` fails with a problem that mentions `part`. */
export async function whyDoctorIsSilent(run: ProgressRuleOptions["run"], part = ""): Promise<string | undefined> {
  const { code, stdout } = await run("doctor", "--json");
  if (code === 0) return "doctor finds nothing wrong";
  const findings = JSON.parse(stdout) as readonly Finding[];
  const problems = findings.flatMap(({ state, check, message }) => (state === "problem" ? `${check}: ${message}` : []));
  if (problems.some((problem) => problem.includes(part))) return undefined;
  return `doctor does not name ${part || "a part at fault"}: ${problems.join("; ") || stdout}`;
}
