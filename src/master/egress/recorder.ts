/**
 * Takes what workers have counted into the ledger. Reports that come within a moment are summed up and journaled together, so the log grows with what there is
 * to tell and not with the fleet. Whether a report is new is decided by the state machine: this one only knows before.
 */

import type { BudgetAllowance, BudgetDemand } from "../../base/egress/budget.ts";
import {
  type EgressCount,
  type EgressReport,
  type EgressRow,
  egressAmountNames,
  egressSubjectNames,
} from "../../base/egress/egress.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { egressReportsMax, egressRowsMax } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Proposer } from "../state/proposer.ts";
import type { EgressBudgets, Settlement } from "./budgets.ts";

/** Reports of so long go together. */
const gatherMs = 200;
const waitingMax = 20_000;
/** Each worker reports less often the more there are: a leader hears of some hundred reports a second. */
const nextMsPerWorker = 2.5;
/** A report may have been taken in by a command of which this master did not hear the end. */
const attemptsMax = 3;

export type ModelName = { readonly model: string; readonly version: string };

export type EgressRecorderDependencies = {
  readonly namespace: Pick<Namespace, "ledger">;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  /** The model that the files of a directory belong to. */
  readonly modelOf: (directory: Path) => Promise<ModelName>;
  readonly budgets: Pick<EgressBudgets, "settle" | "forget" | "dealingsMax">;
  readonly workerCount: () => number;
  readonly clock: Clock;
  /** Told of rows that are in the ledger now. */
  readonly onRecorded?: (rows: readonly EgressRow[]) => void;
};

/** What a worker tells and asks for. */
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
  readonly news: MeterUpdate;
  readonly resolve: (allowances: readonly BudgetAllowance[]) => void;
  readonly reject: (error: unknown) => void;
};

export class EgressRecorder {
  readonly #deps: EgressRecorderDependencies;
  #waiting: Waiting[] = [];
  #isRunning = false;

  constructor(dependencies: EgressRecorderDependencies) {
    this.#deps = dependencies;
  }

  /** Resolves when it is in the ledger. Rejects as `Proposer.propose`, or with `overloaded`. */
  async take(news: MeterUpdate): Promise<RecorderReply> {
    const { proposer, workerCount } = this.#deps;
    if (this.#waiting.length >= waitingMax) {
      throw new HeadpondError("overloaded", `${waitingMax} reports of workers wait for the ledger already`);
    }
    const allowances = await new Promise<readonly BudgetAllowance[]>((resolve, reject) => {
      this.#waiting.push({ news, resolve, reject });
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
      await this.#deps.clock.sleep(gatherMs);
      let batch = this.#waiting;
      try {
        batch = this.#take();
        const allowances = await this.#record(batch.map(({ news }) => news));
        for (const { news, resolve } of batch) resolve(allowances.get(news.meter) ?? []);
      } catch (error) {
        this.#deps.budgets.forget();
        for (const { reject } of batch) reject(error);
        if (batch === this.#waiting) this.#waiting = [];
      }
    }
    this.#isRunning = false;
  }

  /** As many as surely fit into one command; one at least. */
  #take(): Waiting[] {
    const countMax = Math.min(egressReportsMax, this.#deps.budgets.dealingsMax);
    let rows = 0;
    let count = 0;
    for (const { news } of this.#waiting) {
      rows += news.report?.counts.length ?? 0;
      if (count > 0 && (rows > egressRowsMax || count >= countMax)) break;
      count++;
    }
    return this.#waiting.splice(0, count);
  }

  async #record(all: readonly MeterUpdate[]): Promise<Settlement["allowances"]> {
    const { namespace, proposer, budgets, onRecorded } = this.#deps;
    for (let attempt = 1; ; attempt++) {
      const { ledger } = namespace;
      // One that was told again while it waited is here twice.
      const news = new Map(all.map((each) => [each.meter, each]));
      const reports = [...news.values()].flatMap(({ report }) =>
        report === undefined || report.sequence <= ledger.reported(report.meter) ? [] : [report],
      );
      const rows = await this.#sum(reports.flatMap(({ counts }) => counts));
      const countsOf = new Map(reports.map(({ meter, counts }) => [meter, counts]));
      const { aside, allowances, keep } = budgets.settle(
        Array.from(news.values(), ({ meter, demands = [] }) => ({ meter, demands, counts: countsOf.get(meter) ?? [] })),
      );
      if (reports.length === 0 && aside.length === 0) return allowances;
      const told = reports.map(({ meter, sequence }) => [meter, sequence] as const);
      const fields = { reports: told, rows, ...(aside.length === 0 ? {} : { aside }) };
      try {
        await proposer.propose({ kind: "record-egress", timeMs: proposer.nowMs(), ...fields });
      } catch (error) {
        if (!isHeadpondError(error, "version-mismatch") || attempt >= attemptsMax) throw error;
        budgets.forget();
        continue;
      }
      keep();
      onRecorded?.(rows);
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
      const known = sums.get(key);
      const sum = known ?? row;
      const amounts = egressAmountNames.map((each) => [each, row[each] + (known?.[each] ?? 0)]);
      sums.set(key, {
        ...sum,
        ...(Object.fromEntries(amounts) as Pick<EgressRow, (typeof egressAmountNames)[number]>),
      });
    }
    return [...sums.values()];
  }

  async #nameOf(directory: string): Promise<ModelName> {
    return directory.startsWith("/") ? this.#deps.modelOf(directory as Path) : { model: directory, version: "" };
  }
}
