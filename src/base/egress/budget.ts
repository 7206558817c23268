/** Egress budgets: their schemas, their periods, and the traffic that counts against them. */

import type { Static } from "typebox";
import { HeadpondError } from "../errors.ts";
import { isWithin, type Path } from "../path.ts";
import { Count, oneOf, PathSchema, TimeMs, Type } from "../schema.ts";
import { shell } from "../shell.ts";
import { formatBytes, parseSizeBytes } from "../units.ts";
import { type EgressAmounts, otherSubjects } from "./egress.ts";
import { periodAt, periodName, periodStartMs } from "./periods.ts";
import { formatDollars } from "./price-input.ts";
import { matchesLocation, type PriceLocation } from "./prices.ts";

export const budgetNamePattern = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;

export const EgressBudget = Type.Object({
  name: Type.String({ pattern: budgetNamePattern.source }),
  /** Traffic for files at or below this path counts. */
  path: PathSchema,
  /** Location patterns, as for prices: `aws/*`, `*`. */
  from: Type.String({ maxLength: 200 }),
  to: Type.String({ maxLength: 200 }),
  /** The budget resets each period, in UTC. */
  per: oneOf("day", "month"),
  unit: oneOf("dollars", "bytes"),
  /** Bytes or micro-dollars. */
  limit: Count,
  /** Loads wait when a hard budget is spent. A soft budget only notifies. */
  hard: Type.Boolean(),
  /** When a hard budget is spent, reads either continue (and still count) or are refused. */
  readers: oneOf("continue", "refuse"),
});
export type EgressBudget = Static<typeof EgressBudget>;

export const BudgetStatus = Type.Object({
  ...EgressBudget.properties,
  /** In the unit of the limit. */
  spent: Count,
  /** Reserved for workers and not yet reported as spent. */
  aside: Count,
  /** `over`: the limit is reached, or the rest of a hard budget does not cover a read that was refused. */
  state: oneOf("ok", "near", "over"),
  /** The error that reads get while a hard budget refuses them. */
  reason: Type.Optional(Type.String()),
  /** Start and end of the current period. */
  sinceMs: TimeMs,
  untilMs: TimeMs,
});
export type BudgetStatus = Static<typeof BudgetStatus>;

/** The total reservation that a worker requests from one budget. */
export const BudgetDemand = Type.Object({
  budget: Type.String({ maxLength: 63 }),
  /** The smallest useful amount; 0 if nothing is needed now. */
  least: Count,
  wanted: Count,
});
export type BudgetDemand = Static<typeof BudgetDemand>;

/** The amount that the worker may spend after the report that accompanied its request. */
export const BudgetAllowance = Type.Object({
  budget: Type.String(),
  amount: Count,
  /** Expiry time. */
  untilMs: TimeMs,
  /** The reason, if `amount` is below the requested minimum. */
  refusal: Type.Optional(Type.String()),
});
export type BudgetAllowance = Static<typeof BudgetAllowance>;

/** The fraction of the limit at which a budget becomes `near`. */
export const nearPart = 0.8;

type Moved = { readonly directory: string; readonly mount: string; readonly from: string; readonly to: string };

/** Conservative: traffic with an unknown directory counts against every budget that overlaps its mount. */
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

/** `budget eu: $99.50 of $100.00 are spent in 2026-12; ...`. `needed` is the size of the refused request. */
export function budgetRefusal(
  budget: EgressBudget,
  { spent, reserved, needed }: { readonly spent: number; readonly reserved: number; readonly needed: number },
  nowMs: number,
): string {
  const { sinceMs, untilMs } = budgetPeriod(budget, nowMs);
  const set = reserved > 0 ? `, and ${formatAmount(budget, reserved)} are reserved for running reads` : "";
  return (
    `budget ${budget.name}: ${formatAmount(budget, spent)} of ${formatAmount(budget, budget.limit)} are spent in ` +
    `${periodName(budget.per, sinceMs)}${set}, the next read may take ${formatAmount(budget, needed)}; it resets at ${new Date(untilMs).toISOString().slice(0, 16)}Z. To continue ` +
    `sooner, raise the limit (${shell`headpond egress budget set ${budget.name} --patch --limit ...`})`
  );
}

/** Parses dollars (`$500`, `500 USD`, `1,500$`) or a size. A bare number is ambiguous. */
export function parseBudgetLimit(text: string): Pick<EgressBudget, "unit" | "limit"> {
  const money = /^(?:(?:\$|usd)\s*([\d.,]+)|([\d.,]+)\s*(?:\$|usd|dollars?))$/i.exec(text.trim());
  if (money === null) {
    if (/^-?\s*[\d.,]*$/.test(text.trim())) {
      throw new HeadpondError("invalid", `limit ${text}: dollars or bytes? Write '$${text.trim()}', or e.g. 10TB`);
    }
    if (!/^[\d.,]+\s*[kmgtpe]?i?b?$/i.test(text.trim())) {
      throw new HeadpondError("invalid", `limit ${text}: write dollars or bytes, e.g. '$500' or 10TB`);
    }
    return { unit: "bytes", limit: parseSizeBytes(text) };
  }
  // Accept commas only as thousands separators.
  const number = (money[1] ?? money[2] ?? "").replace(/,(?=\d{3}(?:[,.]|$))/g, "");
  const dollars = Number(number);
  if (Number.isFinite(dollars)) return { unit: "dollars", limit: Math.round(dollars * 1e6) };
  throw new HeadpondError("invalid", `limit ${text}: write e.g. '$500' or '$1,500.50'`);
}
