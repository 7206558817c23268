/** Methods for egress reports, budgets and transfer prices. */

import { BudgetStatus, EgressBudget } from "../../base/egress/budget.ts";
import { EgressGrouping, EgressStatement } from "../../base/egress/egress.ts";
import { TimeMs, Type } from "../../base/schema.ts";
import { unary } from "../method.ts";
import { PriceChange, PriceState } from "../price-schemas.ts";
import { Empty, mutation, PathText } from "./fields.ts";

export const egressMethods = {
  /** Traffic between locations and its cost. Default: the current month, grouped by model. */
  egress: unary(
    "egress",
    Type.Object({
      by: Type.Optional(Type.Array(EgressGrouping, { maxItems: 8 })),
      sinceMs: Type.Optional(TimeMs),
      /** Exclusive. */
      untilMs: Type.Optional(TimeMs),
      /** Models and mounts at or below it. */
      path: Type.Optional(PathText),
    }),
    EgressStatement,
  ),
  egressBudgets: unary("egressBudgets", Empty, Type.Object({ budgets: Type.Array(BudgetStatus) })),
  /** Creates or replaces the budget of that name. */
  setEgressBudget: unary("setEgressBudget", Type.Object({ ...EgressBudget.properties, ...mutation }), BudgetStatus),
  removeEgressBudget: unary(
    "removeEgressBudget",
    Type.Object({ name: Type.String({ minLength: 1, maxLength: 63 }), ...mutation }),
    Empty,
  ),
  // Transfer prices between locations.
  prices: unary("prices", Empty, PriceState),
  /** Replaces the links with the same endpoints and leaves the others. */
  changePrices: unary("changePrices", Type.Object({ ...PriceChange.properties, ...mutation }), PriceState),
};
