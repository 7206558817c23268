/**
 * Tracks spending against egress budgets and grants allowances to workers. Under a hard budget a worker reads only what
 * was reserved for it (`aside`). Reservations are journaled with the reports and count as spent until the worker
 * reports their use, so neither a worker crash nor a leader crash can exceed the budget.
 *
 * The recorder makes all changes, serially. The cache here is built from the ledger on first use and after any failure.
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

/** Key prefix of the settings that store budgets. */
export const budgetPrefix = "budget/";
export const budgetsMax = 200;
/** When a period ends, there is a stale reservation per worker and budget. They are removed in batches. */
const outdatedAtOnce = 2000;
/** Loads are shown as waiting for this long after a refusal. The worker retries sooner. */
const waitingMs = 20_000;

export type EgressBudgetsDependencies = {
  readonly namespace: Pick<Namespace, "ledger" | "documents">;
  readonly nowMs: () => number;
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly notices: Notices;
  readonly logger: Logger;
};

/** Spending of one budget in one period. */
type Spending = {
  readonly budget: EgressBudget;
  readonly sinceMs: number;
  spent: number;
  readonly aside: Map<string, number>;
};
type Refusal = { readonly atMs: number; readonly message: string; readonly path: Path };

/** A meter's reported usage and requested allowances. */
export type MeterUsage = {
  readonly meter: string;
  /** From a report that is not in the ledger yet. */
  readonly counts: readonly EgressCount[];
  readonly demands: readonly BudgetDemand[];
};

/** The result of a batch of updates. Journal `aside` first, then call `commit`. */
export type Settlement = {
  readonly aside: readonly SetAside[];
  readonly allowances: ReadonlyMap<string, readonly BudgetAllowance[]>;
  readonly commit: () => void;
};

export class EgressBudgets {
  readonly #deps: EgressBudgetsDependencies;
  readonly #known = new Map<string, Spending>();
  /** Reservations of past periods or removed budgets, to be deleted from the state. */
  #outdated: readonly SetAside[] = [];
  readonly #refusals = new Map<string, Refusal>();
  readonly #notified = new Map<string, BudgetStatus["state"]>();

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

  /** The reason why loads of this path are waiting, if they are. */
  waitsFor(path: Path): string | undefined {
    const sinceMs = this.#deps.clock.monotonicMs() - waitingMs;
    for (const [name, refusal] of this.#refusals) {
      if (refusal.atMs < sinceMs) this.#refusals.delete(name);
      else if (isWithin(path, refusal.path) || isWithin(refusal.path, path)) return refusal.message;
    }
    return undefined;
  }

  /** Drops the cache, because it may differ from the journal. */
  forget(): void {
    this.#known.clear();
    this.#outdated = [];
  }

  /** The largest batch whose reservations fit into one command. */
  get updatesMax(): number {
    const { length } = this.all().filter(({ hard }) => hard);
    return Math.max(1, Math.floor((egressAsideMax - outdatedAtOnce) / Math.max(1, length)));
  }

  settle(updates: readonly MeterUsage[]): Settlement {
    const nowMs = this.#deps.nowMs();
    const next: Spending[] = [];
    const aside: SetAside[] = [];
    const allowances = new Map<string, BudgetAllowance[]>(updates.map(({ meter }) => [meter, []]));
    for (const before of this.#spendings(nowMs)) {
      const { budget } = before;
      const after = { ...before, aside: new Map(before.aside) };
      next.push(after);
      for (const { meter, counts } of updates) {
        const spent = spentIn(budget, counts, before.sinceMs);
        after.spent += spent;
        const own = after.aside.get(meter);
        if (own !== undefined) after.aside.set(meter, Math.max(0, own - spent));
      }
      for (const { meter, demands } of budget.hard ? updates : []) {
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
    // A reservation of the same worker in the current period has already replaced it.
    for (const old of outdated) if (asideOf.get(old.budget)?.has(old.meter) !== true) aside.push(old);
    const commit = (): void => {
      this.#outdated = this.#outdated.filter((old) => !outdated.has(old));
      this.#known.clear();
      for (const spending of next) {
        this.#known.set(spending.budget.name, spending);
        this.#notifyState(spending);
      }
    };
    return { aside, allowances, commit };
  }

  /** Updates `spending.aside`. Grants shrink as a budget runs out, so idle workers do not tie up the remainder. */
  #allow(spending: Spending, meter: string, { least, wanted }: BudgetDemand, nowMs: number): BudgetAllowance {
    const { budget, spent, aside } = spending;
    const own = aside.get(meter) ?? 0;
    const all = sum(aside);
    const free = budget.limit - spent - all;
    const sharers = aside.size + (aside.has(meter) ? 0 : 1);
    const part = Math.floor((budget.limit - spent) / (2 * sharers));
    const target = Math.max(Math.min(wanted, part), least);
    const possible = own + Math.max(0, Math.min(target - own, free));
    // A smaller request returns the surplus. A refused worker keeps its reservation and gets no partial grant.
    const amount = wanted < own ? wanted : possible >= least ? possible : own;
    aside.set(meter, amount);
    const { untilMs } = budgetPeriod(budget, nowMs);
    const allowance = { budget: budget.name, amount, untilMs };
    if (amount >= least) return allowance;
    const refusal = budgetRefusal(budget, { spent, aside: all, needed: least }, nowMs);
    this.#refusals.set(budget.name, { atMs: this.#deps.clock.monotonicMs(), message: refusal, path: budget.path });
    this.#notify(budget, spent, "over", spending.sinceMs);
    return { ...allowance, refusal };
  }

  #current(budget: EgressBudget, nowMs: number): Spending | undefined {
    const known = this.#known.get(budget.name);
    const isSame = known !== undefined && JSON.stringify(known.budget) === JSON.stringify(budget);
    return isSame && known.sinceMs === budgetPeriod(budget, nowMs).sinceMs ? known : undefined;
  }

  /** Spending of all budgets. Uncached ones are computed in one scan of the ledger. */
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

  #notifyState({ budget, spent, sinceMs }: Spending): void {
    this.#notify(budget, spent, stateOf(budget, spent), sinceMs);
  }

  /** Notifies once per period and state. */
  #notify(budget: EgressBudget, spent: number, state: BudgetStatus["state"], sinceMs: number): void {
    const key = `${budget.name} ${budget.limit} ${sinceMs}`;
    const notified = this.#notified.get(key);
    if (state === "ok" || notified === state || notified === "over") return;
    this.#notified.set(key, state);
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
