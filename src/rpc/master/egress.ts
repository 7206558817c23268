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
    "Traffic between locations, and its cost.",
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
  egressBudgets: unary(
    "The egress budgets, and how much of each is spent.",
    Empty,
    Type.Object({ budgets: Type.Array(BudgetStatus) }),
  ),
  setEgressBudget: unary(
    "Creates or replaces an egress budget.",
    Type.Object({ ...EgressBudget.properties, ...mutation }),
    BudgetStatus,
  ),
  removeEgressBudget: unary(
    "Removes an egress budget.",
    Type.Object({ name: Type.String({ minLength: 1, maxLength: 63 }), ...mutation }),
    Empty,
  ),
  // Transfer prices between locations.
  prices: unary("Transfer prices between regions and clouds.", Empty, PriceState),
  /** Replaces the links with the same endpoints and leaves the others. */
  changePrices: unary("Changes transfer prices.", Type.Object({ ...PriceChange.properties, ...mutation }), PriceState),
};
