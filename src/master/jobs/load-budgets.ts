/** Predicts which egress budgets a load would exceed. Pure. */

import { amountOf, type BudgetStatus, countsFor, formatAmount } from "../../base/egress/budget.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import { isWithin, type Path } from "../../base/path.ts";

/** Traffic over one link. */
export type PlannedMovement = {
  readonly from: string;
  readonly to: string;
  readonly bytes: number;
  readonly microDollars: number;
};

/** Conservative: if the load contains a budget's path, all of the load counts against that budget. */
export function exceededBudgets(
  path: Path,
  moved: readonly PlannedMovement[],
  budgets: readonly BudgetStatus[],
): NonNullable<LoadPlan["exceeded"]> {
  return budgets.flatMap((budget) => {
    const directory = isWithin(budget.path, path) ? budget.path : path;
    const counted = moved.filter(({ from, to }) => countsFor(budget, { directory, mount: directory, from, to }));
    const needed = counted.reduce((sum, movement) => sum + amountOf(budget, movement), 0);
    const left = Math.max(0, budget.limit - budget.spent - budget.aside);
    if (needed <= left) return [];
    const untilText = `${new Date(budget.untilMs).toISOString().slice(0, 16)}Z`;
    const takes = formatAmount(budget, needed);
    const rest = formatAmount(budget, left);
    const then = budget.hard ? "the load waits when it is spent" : "a notification is sent, and the load continues";
    const message = `budget ${budget.name}: the load takes ${takes}, and ${rest} are left until ${untilText}: ${then}`;
    return [{ budget: budget.name, hard: budget.hard, message }];
  });
}
