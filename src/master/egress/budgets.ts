/**
 * What is spent of each budget, and what workers may spend of it. Of a hard one a worker reads nothing that was not set aside for it before: that is journaled
 * with its reports, and counts as spent until the worker has told what became of it. So neither a crash of a worker nor one of a leader lets more through.
 *
 * All changes come from the recorder, one after the other. What is known here is made of the ledger when it is first needed, and after each doubt.
 */

import {
  amountOf,
  type BudgetAllowance,
  type BudgetDemand,
  type BudgetStatus,
  budgetPeriod,
  budgetRefusal,
  countsFor,
  type EgressBudget,
  nearPart,
} from "../../base/egress/budget.ts";
import type { EgressCount } from "../../base/egress/egress.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { egressAsideMax, type SetAside } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Notices } from "../state/notices.ts";

/** Names of the settings that hold them. */
export const budgetPrefix = "budget/";
export const budgetsMax = 200;
/** At the turn of a month that is something of each worker and budget: it goes bit by bit. */
const outdatedAtOnce = 2000;
/** So long after a worker was refused, its loads count as waiting: it asks again before. */
const waitingMs = 20_000;

export type EgressBudgetsDependencies = {
  readonly namespace: Pick<Namespace, "ledger" | "documents">;
  readonly nowMs: () => number;
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly notices: Notices;
  readonly logger: Logger;
};

/** Of one budget in one period. */
type Spending = {
  readonly budget: EgressBudget;
  readonly sinceMs: number;
  spent: number;
  readonly aside: Map<string, number>;
};
type Refusal = { readonly atMs: number; readonly message: string; readonly path: Path };

/** What a meter has told, and what it wants. */
export type Dealing = {
  readonly meter: string;
  /** Of a report that is not in the ledger yet. */
  readonly counts: readonly EgressCount[];
  readonly demands: readonly BudgetDemand[];
};

/** What follows from some dealings: to be journaled, then to be kept. */
export type Settlement = {
  readonly aside: readonly SetAside[];
  readonly allowances: ReadonlyMap<string, readonly BudgetAllowance[]>;
  readonly keep: () => void;
};

export class EgressBudgets {
  readonly #deps: EgressBudgetsDependencies;
  readonly #known = new Map<string, Spending>();
  /** What was set aside in periods that are over, or of budgets that there are no more: to be taken out of the state. */
  #outdated: readonly SetAside[] = [];
  readonly #refusals = new Map<string, Refusal>();
  readonly #told = new Map<string, BudgetStatus["state"]>();

  constructor(dependencies: EgressBudgetsDependencies) {
    this.#deps = dependencies;
  }

  all(): EgressBudget[] {
    return this.#deps.namespace.documents
      .settings(budgetPrefix, budgetsMax)
      .map(({ value }) => JSON.parse(value) as EgressBudget);
  }

  statuses(): BudgetStatus[] {
    const nowMs = this.#deps.nowMs();
    return this.#spendings(nowMs).map(({ budget, spent, aside }) => {
      return { ...budget, spent, aside: sum(aside), state: stateOf(budget, spent), ...budgetPeriod(budget, nowMs) };
    });
  }

  /** Why loads of this path wait, if so. */
  waitsFor(path: Path): string | undefined {
    const sinceMs = this.#deps.clock.monotonicMs() - waitingMs;
    for (const [name, refusal] of this.#refusals) {
      if (refusal.atMs < sinceMs) this.#refusals.delete(name);
      else if (isWithin(path, refusal.path) || isWithin(refusal.path, path)) return refusal.message;
    }
    return undefined;
  }

  /** What was journaled may be more, or less, than is known here: it is read anew. */
  forget(): void {
    this.#known.clear();
    this.#outdated = [];
  }

  /** So many dealings at once set no more aside than one command takes. */
  get dealingsMax(): number {
    const { length } = this.all().filter(({ hard }) => hard);
    return Math.max(1, Math.floor((egressAsideMax - outdatedAtOnce) / Math.max(1, length)));
  }

  settle(dealings: readonly Dealing[]): Settlement {
    const nowMs = this.#deps.nowMs();
    const next: Spending[] = [];
    const aside: SetAside[] = [];
    const allowances = new Map<string, BudgetAllowance[]>(dealings.map(({ meter }) => [meter, []]));
    for (const before of this.#spendings(nowMs)) {
      const { budget } = before;
      const after = { ...before, aside: new Map(before.aside) };
      next.push(after);
      for (const { meter, counts } of dealings) {
        const spent = spentIn(budget, counts, before.sinceMs);
        after.spent += spent;
        const own = after.aside.get(meter);
        if (own !== undefined) after.aside.set(meter, Math.max(0, own - spent));
      }
      for (const { meter, demands } of budget.hard ? dealings : []) {
        const demand = demands.find(({ budget: name }) => name === budget.name);
        if (demand !== undefined) allowances.get(meter)?.push(this.#allow(after, meter, demand, nowMs));
      }
      for (const [meter, amount] of after.aside) {
        if (amount !== (before.aside.get(meter) ?? 0))
          aside.push({ budget: budget.name, meter, periodMs: before.sinceMs, amount });
        if (amount === 0) after.aside.delete(meter);
      }
    }
    const asideOf = new Map(next.map(({ budget, aside: own }) => [budget.name, own]));
    const outdated = new Set(this.#outdated.slice(0, outdatedAtOnce));
    // Where the same worker has something of the present period, that has taken its place.
    for (const old of outdated) if (asideOf.get(old.budget)?.has(old.meter) !== true) aside.push(old);
    const keep = (): void => {
      this.#outdated = this.#outdated.filter((old) => !outdated.has(old));
      this.#known.clear();
      for (const spending of next) {
        this.#known.set(spending.budget.name, spending);
        this.#tell(spending);
      }
    };
    return { aside, allowances, keep };
  }

  /** Changes `spending.aside`. Near its end a budget is given in small parts, so that it is not spread over workers that need none of it. */
  #allow(spending: Spending, meter: string, { least, wanted }: BudgetDemand, nowMs: number): BudgetAllowance {
    const { budget, spent, aside } = spending;
    const own = aside.get(meter) ?? 0;
    const all = sum(aside);
    const free = budget.limit - spent - all;
    const sharers = aside.size + (aside.has(meter) ? 0 : 1);
    const part = Math.floor((budget.limit - spent) / (2 * sharers));
    const target = Math.max(Math.min(wanted, part), least);
    const possible = own + Math.max(0, Math.min(target - own, free));
    // Who wants less gives back. Who is refused keeps what he has, and takes nothing that would be of no use to him.
    const amount = wanted < own ? wanted : possible >= least ? possible : own;
    aside.set(meter, amount);
    const { untilMs } = budgetPeriod(budget, nowMs);
    const allowance = { budget: budget.name, amount, untilMs };
    if (amount >= least) return allowance;
    const refusal = budgetRefusal(budget, { spent, aside: all, needed: least }, nowMs);
    this.#refusals.set(budget.name, { atMs: this.#deps.clock.monotonicMs(), message: refusal, path: budget.path });
    this.#note(budget, spent, "over", spending.sinceMs);
    return { ...allowance, refusal };
  }

  #current(budget: EgressBudget, nowMs: number): Spending | undefined {
    const known = this.#known.get(budget.name);
    const isSame = known !== undefined && JSON.stringify(known.budget) === JSON.stringify(budget);
    return isSame && known.sinceMs === budgetPeriod(budget, nowMs).sinceMs ? known : undefined;
  }

  /** Of all budgets; of those that are not known by one look at the ledger. */
  #spendings(nowMs: number): Spending[] {
    const budgets = this.all();
    const current = budgets.map((budget) => this.#current(budget, nowMs));
    if (current.every((spending) => spending !== undefined) && this.#known.size === budgets.length) return current;
    const { ledger } = this.#deps.namespace;
    const aside = ledger.aside();
    const spendings = budgets.map((budget, at): Spending => {
      const { sinceMs } = budgetPeriod(budget, nowMs);
      const own = aside.filter(({ budget: name, periodMs }) => name === budget.name && periodMs === sinceMs);
      const amounts = new Map(own.map(({ meter, amount }) => [meter, amount]));
      return current[at] ?? { budget, sinceMs, spent: 0, aside: amounts };
    });
    const unknown = spendings.filter((_, at) => current[at] === undefined);
    const firstMs = Math.min(nowMs, ...unknown.map(({ sinceMs }) => sinceMs));
    for (const row of unknown.length === 0 ? [] : ledger.between(firstMs, nowMs + 1)) {
      for (const spending of unknown) {
        const counts = row.startMs >= spending.sinceMs && countsFor(spending.budget, { ...row, directory: row.model });
        if (counts) spending.spent += amountOf(spending.budget, row);
      }
    }
    const isOver = ({ budget, periodMs }: SetAside): boolean =>
      !spendings.some(({ budget: { name }, sinceMs }) => name === budget && sinceMs === periodMs);
    this.#outdated = aside.filter(isOver).map((old) => ({ ...old, amount: 0 }));
    this.#known.clear();
    for (const spending of spendings) this.#known.set(spending.budget.name, spending);
    return spendings;
  }

  #tell({ budget, spent, sinceMs }: Spending): void {
    this.#note(budget, spent, stateOf(budget, spent), sinceMs);
  }

  /** Once for each period and state. */
  #note(budget: EgressBudget, spent: number, state: BudgetStatus["state"], sinceMs: number): void {
    const key = `${budget.name} ${budget.limit} ${sinceMs}`;
    const told = this.#told.get(key);
    if (state === "ok" || told === state || told === "over") return;
    this.#told.set(key, state);
    const { notices, logger } = this.#deps;
    const { name, limit, unit } = budget;
    const amounts =
      unit === "bytes"
        ? { spentDollars: 0, limitDollars: 0, spentBytes: spent, limitBytes: limit }
        : { spentDollars: spent / 1e6, limitDollars: limit / 1e6 };
    logger.warn(state === "near" ? "a budget is nearly spent" : "a budget is spent", { budget: name, ...amounts });
    notices.tell({ kind: "budget", budget: name, ...amounts, state });
  }
}

function stateOf({ limit }: EgressBudget, spent: number): BudgetStatus["state"] {
  return spent >= limit ? "over" : spent >= limit * nearPart ? "near" : "ok";
}

function spentIn(budget: EgressBudget, counts: readonly EgressCount[], sinceMs: number): number {
  let spent = 0;
  for (const count of counts) {
    if (count.hourMs >= sinceMs && countsFor(budget, count)) spent += amountOf(budget, count);
  }
  return spent;
}

function sum(amounts: ReadonlyMap<string, number>): number {
  let result = 0;
  for (const amount of amounts.values()) result += amount;
  return result;
}
