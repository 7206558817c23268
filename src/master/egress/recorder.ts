/**
 * Records workers' egress reports in the ledger. Reports that arrive close together are merged into one command, so the
 * journal grows with the traffic, not with the fleet. The state machine decides whether a report is a duplicate; the
 * check here only filters early.
 */

import type { BudgetAllowance, BudgetDemand } from "../../base/egress/budget.ts";
import {
  addAmounts,
  type EgressCount,
  type EgressReport,
  type EgressRow,
  egressSubjectNames,
} from "../../base/egress/egress.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { egressReportsMax, egressRowsMax } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Proposer } from "../state/proposer.ts";
import type { EgressBudgets, Settlement } from "./budgets.ts";

/** Batching window. */
const batchWindowMs = 200;
const waitingMax = 20_000;
/** The report interval grows with the fleet, so the leader receives a few hundred reports per second. */
const nextMsPerWorker = 2.5;
/** A command with an unknown outcome may already have recorded a report. */
const attemptsMax = 3;

/** The meter of the leaders' own reads (master-reads.ts). Those of workers have random names. */
export const mastersMeter = "masters";

export type ModelName = { readonly model: string; readonly version: string };

export type EgressRecorderDependencies = {
  readonly namespace: Pick<Namespace, "ledger">;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  /** The model that the files of a directory belong to. */
  readonly modelOf: (directory: Path) => Promise<ModelName>;
  readonly budgets: Pick<EgressBudgets, "settle" | "forget" | "updatesMax">;
  readonly workerCount: () => number;
  readonly clock: Clock;
  /** Called with rows after they are committed. */
  readonly onRecorded?: (rows: readonly EgressRow[]) => void;
};

/** A worker's report and its budget requests. */
export type MeterUpdate = {
  readonly meter: string;
  readonly report?: EgressReport | undefined;
  readonly demands?: readonly BudgetDemand[] | undefined;
};
export type RecorderReply = {
  readonly clusterMs: number;
  readonly nextMs: number;
  readonly allowances?: BudgetAllowance[];
};
type Waiting = {
  readonly update: MeterUpdate;
  readonly resolve: (allowances: readonly BudgetAllowance[]) => void;
  readonly reject: (error: unknown) => void;
};

export class EgressRecorder {
  readonly #deps: EgressRecorderDependencies;
  #waiting: Waiting[] = [];
  #isRunning = false;
  #onCounted: (counts: readonly EgressCount[]) => void = () => {};

  constructor(dependencies: EgressRecorderDependencies) {
    this.#deps = dependencies;
  }

  /** Sets the only listener for the workers' counts. It gets each once, after it is committed. */
  onCounted(listener: (counts: readonly EgressCount[]) => void): void {
    this.#onCounted = listener;
  }

  /** Resolves when the update is committed. Rejects like `Proposer.propose`, or with `overloaded`. */
  async take(update: MeterUpdate): Promise<RecorderReply> {
    const { proposer, workerCount } = this.#deps;
    if (this.#waiting.length >= waitingMax) {
      throw new HeadpondError("overloaded", `${waitingMax} egress reports are already queued: retry later`);
    }
    const allowances = await new Promise<readonly BudgetAllowance[]>((resolve, reject) => {
      this.#waiting.push({ update, resolve, reject });
      if (!this.#isRunning) void this.#run();
    });
    return {
      clusterMs: proposer.nowMs(),
      nextMs: Math.round(workerCount() * nextMsPerWorker),
      ...(allowances.length === 0 ? {} : { allowances: [...allowances] }),
    };
  }

  /** Never rejects. */
  async #run(): Promise<void> {
    this.#isRunning = true;
    while (this.#waiting.length > 0) {
      await this.#deps.clock.sleep(batchWindowMs);
      let batch = this.#waiting;
      try {
        batch = this.#take();
        const allowances = await this.#record(batch.map(({ update }) => update));
        for (const { update, resolve } of batch) resolve(allowances.get(update.meter) ?? []);
      } catch (error) {
        this.#deps.budgets.forget();
        for (const { reject } of batch) reject(error);
        if (batch === this.#waiting) this.#waiting = [];
      }
    }
    this.#isRunning = false;
  }

  /** Takes as many updates as certainly fit into one command, and at least one. */
  #take(): Waiting[] {
    const countMax = Math.min(egressReportsMax, this.#deps.budgets.updatesMax);
    let rows = 0;
    let count = 0;
    for (const { update } of this.#waiting) {
      rows += update.report?.counts.length ?? 0;
      if (count > 0 && (rows > egressRowsMax || count >= countMax)) break;
      count++;
    }
    return this.#waiting.splice(0, count);
  }

  async #record(all: readonly MeterUpdate[]): Promise<Settlement["allowances"]> {
    const { namespace, proposer, budgets, onRecorded } = this.#deps;
    for (let attempt = 1; ; attempt++) {
      const { ledger } = namespace;
      // An update that was resent while queued appears twice.
      const byMeter = new Map(all.map((each) => [each.meter, each]));
      const reports = [...byMeter.values()].flatMap(({ report }) =>
        report === undefined || report.sequence <= ledger.reported(report.meter) ? [] : [report],
      );
      const counted = reports.flatMap(({ counts }) => counts);
      const rows = await this.#sum(counted);
      const countsOf = new Map(reports.map(({ meter, counts }) => [meter, counts]));
      const { reserved, allowances, commit } = budgets.settle(
        Array.from(byMeter.values(), ({ meter, demands = [] }) => ({
          meter,
          demands,
          counts: countsOf.get(meter) ?? [],
        })),
      );
      if (reports.length === 0 && reserved.length === 0) return allowances;
      const sequences = reports.map(({ meter, sequence }) => [meter, sequence] as const);
      const fields = { reports: sequences, rows, ...(reserved.length === 0 ? {} : { aside: reserved }) };
      try {
        await proposer.propose({ kind: "record-egress", timeMs: proposer.nowMs(), ...fields });
      } catch (error) {
        if (!isHeadpondError(error, "version-mismatch") || attempt >= attemptsMax) throw error;
        budgets.forget();
        continue;
      }
      commit();
      onRecorded?.(rows);
      this.#onCounted(reports.flatMap(({ meter, counts }) => (meter === mastersMeter ? [] : counts)));
      return allowances;
    }
  }

  async #sum(counts: readonly EgressCount[]): Promise<EgressRow[]> {
    const sums = new Map<string, EgressRow>();
    const names = new Map<string, ModelName>();
    for (const { directory, ...count } of counts) {
      const name = names.get(directory) ?? (await this.#nameOf(directory));
      names.set(directory, name);
      const row = { ...count, ...name };
      const key = JSON.stringify([row.hourMs, ...egressSubjectNames.map((each) => row[each])]);
      sums.set(key, { ...withoutSavings(row), ...addAmounts(sums.get(key), row) });
    }
    return [...sums.values()];
  }

  async #nameOf(directory: string): Promise<ModelName> {
    return directory.startsWith("/") ? this.#deps.modelOf(directory as Path) : { model: directory, version: "" };
  }
}

function withoutSavings({
  encodingSavedBytes: _bytes,
  encodingSavedMicroDollars: _price,
  ...row
}: EgressRow): EgressRow {
  return row;
}
