import assert from "node:assert/strict";
import { test } from "node:test";
import type { BudgetStatus } from "../../base/egress/budget.ts";
import type { Path } from "../../base/path.ts";
import { exceededBudgets } from "./load-budgets.ts";

const untilMs = Date.UTC(2027, 0, 1);
const budget: BudgetStatus = {
  name: "eu",
  path: "/models/acme" as Path,
  from: "aws/*",
  to: "gcp/*",
  per: "month",
  unit: "dollars",
  limit: 100e6,
  hard: true,
  readers: "continue",
  spent: 60e6,
  aside: 10e6,
  state: "ok",
  sinceMs: 0,
  untilMs,
};
const moved = [
  { from: "aws/us-east-1", to: "gcp/us-central1", bytes: 4e11, microDollars: 36e6 },
  { from: "gcp/us-central1", to: "gcp/europe-west4", bytes: 4e11, microDollars: 20e6 },
];
const exceeded = (path: string, more: Partial<BudgetStatus> = {}) =>
  exceededBudgets(path as Path, moved, [{ ...budget, ...more }]);

test("a plan names the budgets that the load would exceed, with its cost and the remainder", () => {
  assert.deepEqual(exceeded("/models/acme/large"), [
    {
      budget: "eu",
      hard: true,
      message:
        "budget eu: the load takes $36.00, and $30.00 are left until 2027-01-01T00:00Z: the load waits when it is spent",
    },
  ]);
  assert.match(
    exceeded("/models/acme/large", { hard: false })[0]?.message ?? "",
    /a notification is sent, and the load continues$/,
  );
});

test("only matching traffic counts against a budget, and a load that extends beyond its path counts in full", () => {
  assert.deepEqual(exceeded("/models/other"), []);
  assert.deepEqual(exceeded("/models/acme/large", { from: "azure/*" }), []);
  assert.deepEqual(exceeded("/models/acme/large", { aside: 0 }), []);
  assert.equal(exceeded("/models").length, 1);
  assert.equal(exceeded("/models/acme/large", { unit: "bytes", limit: 5e11, spent: 2e11, aside: 0 }).length, 1);
});
