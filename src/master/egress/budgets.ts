/**
 * Tracks spending against egress budgets and grants allowances to workers. Under a hard budget a worker reads only what
 * was reserved for it (`reserved`). Reservations are journaled with the reports and count as spent until the worker
 * reports their use, so neither a worker crash nor a leader crash can exceed the budget.
 *
 * `#statusOf` is the only source of a budget's state, for commands, job reasons, webhooks and metrics.
 *
 * The recorder makes all changes, serially. The cache here is built from the ledger on first use and after any failure.
 */

import { defined } from "../../base/defined.ts";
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
import { type Path, pathsOverlap } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { type BudgetReservation, egressReservationsMax } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Notices } from "../state/notices.ts";
import type { Terms } from "../state/term.ts";

/** Key prefix of the settings that store budgets. */
export const budgetPrefix = "budget/";
/** Key prefix of the settings that store each budget's `History`. */
const historyPrefix = "budget-history/";
export const budgetsMax = 200;
/** When a period ends, there is a stale reservation per worker and budget. They are removed in batches. */
const outdatedAtOnce = 2000;
/** Loads are shown as waiting for this long after a refusal. The worker retries sooner. */
const waitingMs = 20_000;

export type EgressBudgetsDependencies = {
  readonly terms: Terms;
  readonly namespace: Pick<Namespace, "ledger" | "documents">;
  readonly nowMs: () => number;
  readonly clock: Pick<Clock, "monotonicMs">;
  /** Journals a setting. Without it, a new leader repeats notifications and forgets refusals. */
  readonly save?: (key: string, value: string) => Promise<unknown>;
  readonly notices: Notices;
  readonly logger: Logger;
};

/** Spending of one budget in one period. */
type Spending = {
  readonly budget: EgressBudget;
  readonly sinceMs: number;
  spent: number;
  readonly reserved: Map<string, number>;
};
/** Events since the budget's period began or its terms changed. */
type History = {
  readonly terms: string;
  /** The worst state that has been notified. */
  readonly notified?: "near" | "over";
  /** The last refused request, until that meter is granted as much. */
  readonly refused?: { readonly meter: string; readonly needed: number } | undefined;
};

/** A meter's reported usage and requested allowances. */
export type MeterUsage = {
  readonly meter: string;
  /** From a report that is not in the ledger yet. */
  readonly counts: readonly EgressCount[];
  readonly demands: readonly BudgetDemand[];
};

/** The result of a batch of updates. Journal `reserved` first, then call `commit`. */
export type Settlement = {
  readonly reserved: readonly BudgetReservation[];
  readonly allowances: ReadonlyMap<string, readonly BudgetAllowance[]>;
  readonly commit: () => void;
};

class TermState {
  readonly known = new Map<string, Spending>();
  /** Reservations of past periods or removed budgets, to be deleted from the state. */
  outdated: readonly BudgetReservation[] = [];
  /** Monotonic time of each budget's last refusal. */
  readonly refusedMs = new Map<string, number>();
  readonly histories = new Map<string, History>();
}

export class EgressBudgets {
  readonly #deps: EgressBudgetsDependencies;
  readonly #state: () => TermState;

  constructor(dependencies: EgressBudgetsDependencies) {
    this.#deps = dependencies;
    this.#state = dependencies.terms.local(() => new TermState());
  }

  all(): EgressBudget[] {
    return this.#deps.namespace.documents
      .settings(budgetPrefix, budgetsMax)
      .map(({ value }) => JSON.parse(value) as EgressBudget);
  }

  /** Notifies any state that is new, so that no command shows a state before the webhooks report it. */
  checkAndNotify(): BudgetStatus[] {
    return this.#spendings(this.#deps.nowMs()).map((spending) => this.#notify(spending));
  }

  /** The reason why loads of this path are waiting, if they are. */
  waitsFor(path: Path): string | undefined {
    return this.refusing(path)?.reason;
  }

  /** The budget that keeps loads of this path waiting, if one does. */
  refusing(path: Path): BudgetStatus | undefined {
    const sinceMs = this.#deps.clock.monotonicMs() - waitingMs;
    for (const [name, atMs] of this.#state().refusedMs) if (atMs < sinceMs) this.#state().refusedMs.delete(name);
    if (this.#state().refusedMs.size === 0) return undefined;
    const covers = ({ name, path: own }: BudgetStatus): boolean =>
      this.#state().refusedMs.has(name) && pathsOverlap(path, own);
    return this.checkAndNotify().find((status) => status.reason !== undefined && covers(status));
  }

  /** Drops the cache after a failed proposal, because it may differ from the journal. */
  forget(): void {
    this.#state().known.clear();
    this.#state().histories.clear();
    this.#state().outdated = [];
  }

  /** The largest batch whose reservations fit into one command. */
  get updatesMax(): number {
    const { length } = this.all().filter(({ hard }) => hard);
    return Math.max(1, Math.floor((egressReservationsMax - outdatedAtOnce) / Math.max(1, length)));
  }

  settle(updates: readonly MeterUsage[]): Settlement {
    const nowMs = this.#deps.nowMs();
    const next: Spending[] = [];
    const reserved: BudgetReservation[] = [];
    const allowances = new Map<string, BudgetAllowance[]>(updates.map(({ meter }) => [meter, []]));
    for (const before of this.#spendings(nowMs)) {
      const { budget } = before;
      const after = { ...before, reserved: new Map(before.reserved) };
      next.push(after);
      for (const { meter, counts } of updates) {
        const spent = spentIn(budget, counts, before.sinceMs);
        after.spent += spent;
        const own = after.reserved.get(meter);
        if (own !== undefined) after.reserved.set(meter, Math.max(0, own - spent));
      }
      for (const { meter, demands } of budget.hard ? updates : []) {
        const demand = demands.find(({ budget: name }) => name === budget.name);
        if (demand !== undefined) allowances.get(meter)?.push(this.#allow(after, meter, demand, nowMs));
      }
      for (const [meter, amount] of after.reserved) {
        if (amount !== (before.reserved.get(meter) ?? 0))
          reserved.push({ budget: budget.name, meter, periodMs: before.sinceMs, amount });
        if (amount === 0) after.reserved.delete(meter);
      }
    }
    const reservedOf = new Map(next.map(({ budget, reserved: own }) => [budget.name, own]));
    const outdated = new Set(this.#state().outdated.slice(0, outdatedAtOnce));
    // A reservation of the same worker in the current period has already replaced it.
    for (const old of outdated) if (reservedOf.get(old.budget)?.has(old.meter) !== true) reserved.push(old);
    const commit = (): void => {
      this.#state().outdated = this.#state().outdated.filter((old) => !outdated.has(old));
      this.#state().known.clear();
      for (const spending of next) {
        this.#state().known.set(spending.budget.name, spending);
        this.#notify(spending);
      }
    };
    return { reserved, allowances, commit };
  }

  /** Updates `spending.reserved`. Grants shrink as a budget runs out, so idle workers do not tie up the remainder. */
  #allow(spending: Spending, meter: string, { least, wanted }: BudgetDemand, nowMs: number): BudgetAllowance {
    const { budget, spent, reserved } = spending;
    const own = reserved.get(meter) ?? 0;
    const all = sum(reserved);
    const free = budget.limit - spent - all;
    const sharers = reserved.size + (reserved.has(meter) ? 0 : 1);
    const part = Math.floor((budget.limit - spent) / (2 * sharers));
    const target = Math.max(Math.min(wanted, part), least);
    const possible = own + Math.max(0, Math.min(target - own, free));
    // A smaller request returns the surplus. A refused worker keeps its reservation and gets no partial grant.
    const amount = wanted < own ? wanted : possible >= least ? possible : own;
    reserved.set(meter, amount);
    const { untilMs } = budgetPeriod(budget, nowMs);
    const allowance = { budget: budget.name, amount, untilMs };
    const history = this.#historyOf(spending);
    if (amount >= least) {
      const { refused } = history;
      if (refused?.meter === meter && amount >= refused.needed)
        this.#record(budget, { ...history, refused: undefined });
      return allowance;
    }
    this.#state().refusedMs.set(budget.name, this.#deps.clock.monotonicMs());
    this.#record(budget, { ...history, refused: { meter, needed: least } });
    const { reason = budgetRefusal(budget, { spent, reserved: all, needed: least }, nowMs) } = this.#notify(spending);
    return { ...allowance, refusal: reason };
  }

  #current(budget: EgressBudget, nowMs: number): Spending | undefined {
    const known = this.#state().known.get(budget.name);
    const isSame = known !== undefined && JSON.stringify(known.budget) === JSON.stringify(budget);
    return isSame && known.sinceMs === budgetPeriod(budget, nowMs).sinceMs ? known : undefined;
  }

  /** Spending of all budgets. Uncached ones are computed in one scan of the ledger. */
  #spendings(nowMs: number): Spending[] {
    const budgets = this.all();
    const current = budgets.map((budget) => this.#current(budget, nowMs));
    if (current.every((spending) => spending !== undefined) && this.#state().known.size === budgets.length)
      return current;
    const { ledger } = this.#deps.namespace;
    const reserved = ledger.reservations();
    const spendings = budgets.map((budget, at): Spending => {
      const { sinceMs } = budgetPeriod(budget, nowMs);
      const own = reserved.filter(({ budget: name, periodMs }) => name === budget.name && periodMs === sinceMs);
      const amounts = new Map(own.map(({ meter, amount }) => [meter, amount]));
      return current[at] ?? { budget, sinceMs, spent: 0, reserved: amounts };
    });
    const unknown = spendings.filter((_, at) => current[at] === undefined);
    const firstMs = Math.min(nowMs, ...unknown.map(({ sinceMs }) => sinceMs));
    for (const row of unknown.length === 0 ? [] : ledger.between(firstMs, nowMs + 1)) {
      for (const spending of unknown) {
        const counts = row.startMs >= spending.sinceMs && countsFor(spending.budget, { ...row, directory: row.model });
        if (counts) spending.spent += amountOf(spending.budget, row);
      }
    }
    const isOver = ({ budget, periodMs }: BudgetReservation): boolean =>
      !spendings.some(({ budget: { name }, sinceMs }) => name === budget && sinceMs === periodMs);
    this.#state().outdated = reserved.filter(isOver).map((old) => ({ ...old, amount: 0 }));
    this.#state().known.clear();
    for (const spending of spendings) this.#state().known.set(spending.budget.name, spending);
    return spendings;
  }

  #statusOf(spending: Spending): BudgetStatus {
    const { budget, spent, reserved } = spending;
    const nowMs = this.#deps.nowMs();
    const { meter = "", needed = 0 } = this.#historyOf(spending).refused ?? {};
    const all = sum(reserved);
    const isRefusing = needed > 0 && needed > Math.max(0, budget.limit - spent - all) + (reserved.get(meter) ?? 0);
    const state = isRefusing || spent >= budget.limit ? "over" : spent >= budget.limit * nearPart ? "near" : "ok";
    const reason = isRefusing ? { reason: budgetRefusal(budget, { spent, reserved: all, needed }, nowMs) } : {};
    return { ...budget, spent, aside: all, state, ...reason, ...budgetPeriod(budget, nowMs) };
  }

  /** Returns the status, and notifies its state once per period and terms. */
  #notify(spending: Spending): BudgetStatus {
    const status = this.#statusOf(spending);
    const history = this.#historyOf(spending);
    const { name, limit, unit, spent, state, reason } = status;
    if (state === "ok" || history.notified === state || history.notified === "over") return status;
    const { notices, logger } = this.#deps;
    const amounts =
      unit === "bytes"
        ? { spentDollars: 0, limitDollars: 0, spentBytes: spent, limitBytes: limit }
        : { spentDollars: spent / 1e6, limitDollars: limit / 1e6 };
    logger.warn(state === "near" ? "a budget is nearly spent" : "a budget is spent", { budget: name, ...amounts });
    notices.emit({ kind: "budget", budget: name, ...amounts, state, ...defined({ reason }) });
    this.#record(spending.budget, { ...history, notified: state });
    return status;
  }

  #historyOf({ budget, sinceMs }: Spending): History {
    const terms = `${sinceMs} ${JSON.stringify(budget)}`;
    const stored = (): History =>
      JSON.parse(this.#deps.namespace.documents.setting(historyPrefix + budget.name) ?? "{}") as History;
    const known = this.#state().histories.get(budget.name) ?? stored();
    const history = known.terms === terms ? known : { terms };
    this.#state().histories.set(budget.name, history);
    return history;
  }

  /** Journals in the background, after the notices. Repeated refusals change only the copy in memory. */
  #record({ name }: EgressBudget, history: History): void {
    const { save, notices, logger } = this.#deps;
    const before = this.#state().histories.get(name);
    this.#state().histories.set(name, history);
    const isSame = before?.notified === history.notified && !before?.refused === !history.refused;
    if (isSame || save === undefined) return;
    Promise.resolve(notices.kept)
      .then(() => save(historyPrefix + name, JSON.stringify(this.#state().histories.get(name) ?? history)))
      .catch((error: unknown) => logger.warn("could not journal the state of a budget", { budget: name, error }));
  }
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
