/** Budgets of what may move between places: which movements count, in which unit, and until when. */

import type { Static } from "typebox";
import { isWithin, type Path } from "../path.ts";
import { Count, oneOf, PathSchema, TimeMs, Type } from "../schema.ts";
import { formatBytes } from "../units.ts";
import { type EgressAmounts, otherSubjects } from "./egress.ts";
import { periodAt, periodName, periodStartMs } from "./periods.ts";
import { formatDollars } from "./price-input.ts";
import { matchesLocation, type PriceLocation } from "./prices.ts";

export const EgressBudget = Type.Object({
  name: Type.String({ pattern: "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$" }),
  /** What lies at or below it counts. */
  path: PathSchema,
  /** Patterns over places, as those of prices: `aws/*`, `*`. */
  from: Type.String({ maxLength: 200 }),
  to: Type.String({ maxLength: 200 }),
  /** It begins anew with each, in UTC. */
  per: oneOf("day", "month"),
  unit: oneOf("dollars", "bytes"),
  /** Bytes or micro-dollars. */
  limit: Count,
  /** Loads wait when it is spent; else it only tells. */
  hard: Type.Boolean(),
  /** What readers do when a hard one is spent: they go on and count all the same, or are refused. */
  readers: oneOf("continue", "refuse"),
});
export type EgressBudget = Static<typeof EgressBudget>;

export const BudgetStatus = Type.Object({
  ...EgressBudget.properties,
  /** In the unit of the limit. */
  spent: Count,
  /** What workers may spend and have not told of yet. */
  aside: Count,
  state: oneOf("ok", "near", "over"),
  /** When it began, and when it begins anew. */
  sinceMs: TimeMs,
  untilMs: TimeMs,
});
export type BudgetStatus = Static<typeof BudgetStatus>;

/** What a worker would like to have set aside for itself in all, of one budget. */
export const BudgetDemand = Type.Object({
  budget: Type.String({ maxLength: 63 }),
  /** Less is of no use; 0: nothing is wanted now. */
  least: Count,
  wanted: Count,
});
export type BudgetDemand = Static<typeof BudgetDemand>;

/** What the worker may spend from the report on that came with the demand. */
export const BudgetAllowance = Type.Object({
  budget: Type.String(),
  amount: Count,
  /** Then it is void. */
  untilMs: TimeMs,
  /** Why it is less than the least that was asked for. */
  refusal: Type.Optional(Type.String()),
});
export type BudgetAllowance = Static<typeof BudgetAllowance>;

/** From this part of the limit on a budget is near its end. */
export const nearPart = 0.8;

type Moved = { readonly directory: string; readonly mount: string; readonly from: string; readonly to: string };

/** What nobody knows the directory of counts for every budget below its mount: rather too much than too little. */
export function countsFor({ path, from, to }: EgressBudget, moved: Moved): boolean {
  const { directory, mount } = moved;
  const isBelow =
    directory === otherSubjects
      ? mount === otherSubjects || isWithin(mount as Path, path) || isWithin(path, mount as Path)
      : isWithin(directory as Path, path);
  return (
    isBelow && matchesLocation(from, moved.from as PriceLocation) && matchesLocation(to, moved.to as PriceLocation)
  );
}

/** In the budget's own unit. */
export function amountOf(
  { unit }: Pick<EgressBudget, "unit">,
  moved: Pick<EgressAmounts, "bytes" | "microDollars">,
): number {
  return unit === "bytes" ? moved.bytes : moved.microDollars;
}

export function budgetPeriod(
  { per }: EgressBudget,
  nowMs: number,
): { readonly sinceMs: number; readonly untilMs: number } {
  const period = periodAt(per, nowMs);
  return { sinceMs: periodStartMs(per, period), untilMs: periodStartMs(per, period + 1) };
}

export function formatAmount({ unit }: Pick<EgressBudget, "unit">, amount: number): string {
  return unit === "bytes" ? formatBytes(amount) : formatDollars(amount / 1e6);
}

/** `budget eu: $99.50 of $100.00 are spent in 2026-12; ...`. `needed`: by whoever is refused. */
export function budgetRefusal(
  budget: EgressBudget,
  { spent, aside, needed }: { readonly spent: number; readonly aside: number; readonly needed: number },
  nowMs: number,
): string {
  const { sinceMs, untilMs } = budgetPeriod(budget, nowMs);
  const set = aside > 0 ? `, and ${formatAmount(budget, aside)} are set aside for reads that run` : "";
  return (
    `budget ${budget.name}: ${formatAmount(budget, spent)} of ${formatAmount(budget, budget.limit)} are spent in ` +
    `${periodName(budget.per, sinceMs)}${set}, the next read may take ${formatAmount(budget, needed)}; it begins anew at ${new Date(untilMs).toISOString().slice(0, 16)}Z, or goes on ` +
    `when it is raised (headpond egress budget set ${budget.name} --limit ...)`
  );
}
