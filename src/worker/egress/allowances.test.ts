import assert from "node:assert/strict";
import { test } from "node:test";
import type { EgressBudget } from "../../base/egress/budget.ts";
import { defaultTable, type PriceLocation, Prices } from "../../base/egress/prices.ts";
import type { MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { loadPriority } from "../../base/urgency.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { Allowances, allowanceLimits } from "./allowances.ts";

const [store, self] = ["aws/us-east-1", "gcp/us-central1"] as unknown as readonly [PriceLocation, PriceLocation];
const budget: EgressBudget = {
  ...{ name: "all", path: "/" as Path, from: "*", to: "*", per: "month", unit: "bytes", limit: 1e9 },
  ...{ hard: true, readers: "refuse" },
};

function begin(): { readonly clock: ManualClock; readonly allowances: Allowances } {
  const clock = new ManualClock();
  const prices = { current: new Prices(defaultTable) };
  const mountPath = (): string => "/m";
  const allowances = new Allowances({ clock, prices, self, mountPath, limits: allowanceLimits, onDemand: () => {} });
  allowances.setBudgets([budget]);
  return { clock, allowances };
}

function enter(allowances: Allowances, read: object, bytes: number): Promise<() => void> {
  const { signal } = new AbortController();
  const entering = allowances.enter({ file, from: store, bytes, read, priority: () => loadPriority(5), signal });
  return entering ?? assert.fail("the budget concerns all");
}

const file = { mountId: 1 as MountId, path: "/m/a" as Path };

test("the reservation of a failed read is released at once, also while other reads of its file continue", async () => {
  const { allowances } = begin();
  allowances.allowed([{ budget: "all", amount: 100, untilMs: Number.MAX_SAFE_INTEGER }]);
  await enter(allowances, {}, 40);
  for (let i = 0; i < 10; i++) {
    const read = {};
    const leave = await enter(allowances, read, 40);
    allowances.moved(file, { from: store, to: self, way: "store" }, 1, read);
    leave();
  }
  await enter(allowances, {}, 50);
  const tooMuch = enter(allowances, {}, 1);
  await Promise.resolve();
  assert.deepEqual(allowances.releaseIdleAndDemand(), [{ budget: "all", least: 91, wanted: 91 }]);
  allowances.setBudgets([]);
  await tooMuch;
});

test("a completed read leaves the reservations of other reads of its file", async () => {
  const { allowances } = begin();
  allowances.allowed([{ budget: "all", amount: 100, untilMs: Number.MAX_SAFE_INTEGER }]);
  await enter(allowances, {}, 40);
  const read = {};
  const leave = await enter(allowances, read, 40);
  allowances.moved(file, { from: store, to: self, way: "store" }, 40, read);
  leave();
  const tooMuch = enter(allowances, {}, 21);
  await Promise.resolve();
  assert.deepEqual(allowances.releaseIdleAndDemand(), [{ budget: "all", least: 61, wanted: 168 }]);
  allowances.setBudgets([]);
  await tooMuch;
});

test("an unused allowance is returned until a master has confirmed it", async () => {
  const { clock, allowances } = begin();
  allowances.allowed([{ budget: "all", amount: 100, untilMs: Number.MAX_SAFE_INTEGER }]);
  assert.deepEqual(allowances.releaseIdleAndDemand(), []);
  await clock.advance(allowanceLimits.idleMs + 1);
  const nothing = [{ budget: "all", least: 0, wanted: 0 }];
  assert.deepEqual(allowances.releaseIdleAndDemand(), nothing);
  // The report was lost.
  assert.equal(allowances.isDue, true);
  assert.deepEqual(allowances.releaseIdleAndDemand(), nothing);
  allowances.allowed([{ budget: "all", amount: 0, untilMs: Number.MAX_SAFE_INTEGER }]);
  assert.equal(allowances.isDue, false);
  assert.deepEqual(allowances.releaseIdleAndDemand(), []);
});
