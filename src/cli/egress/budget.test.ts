import assert from "node:assert/strict";
import { test } from "node:test";
import { budgetOf } from "./budget.ts";

const flags = { path: "/", from: "*", to: "*", per: "month", readers: "continue" };

test("a limit is dollars or bytes, as people write them", () => {
  for (const [limit, wanted] of [
    ["$2,000", 2000e6],
    ["1,500.50 USD", 1500.5e6],
    ["2TB", 2e12],
    ["10 GiB", 10 * 1024 ** 3],
  ] as const) {
    assert.equal(budgetOf("eu", { ...flags, limit }).limit, wanted, limit);
  }
  for (const limit of ["500", "€500", "500 EUR", "much", ""]) {
    assert.throws(() => budgetOf("eu", { ...flags, limit }), /dollars or bytes/, limit);
  }
});

test("a budget that only warns cannot refuse readers", () => {
  const refusing = { ...flags, limit: "$500", readers: "Refuse" };
  assert.throws(() => budgetOf("eu", refusing), /--readers refuse goes with --hard/);
  assert.equal(budgetOf("eu", { ...refusing, hard: true }).readers, "refuse");
});
