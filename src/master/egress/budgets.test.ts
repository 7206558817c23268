import assert from "node:assert/strict";
import { test } from "node:test";
import type { EgressBudget } from "../../base/egress/budget.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { type BudgetReservation, type Command, egressReservationsMax } from "../../namespace/command.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import { Namespace } from "../../namespace/namespace.ts";
import { leadingTerms } from "../../testing/fixtures/terms.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryStore } from "../../testing/memory/memory-store.ts";
import { EgressBudgets } from "./budgets.ts";
import { EgressRecorder } from "./recorder.ts";

const eu: EgressBudget = {
  ...{ name: "eu", path: "/" as Path, from: "*", to: "*", per: "month", unit: "bytes", limit: 1e12 },
  ...{ hard: true, readers: "refuse" },
};

test("reservations of thousands of workers from a past month are removed in batches, and the new month's stay", () => {
  const namespace = new Namespace({ store: new MemoryStore(), backgroundFlush: false });
  const apply = (command: Command): void => {
    const index = namespace.applied.index + 1;
    const [result] = namespace.apply([{ index, term: 1, payload: encodeCommand(command) }]);
    assert.deepEqual(result, { ok: true });
  };
  let nowMs = Date.UTC(2026, 2, 31);
  const record = (aside: readonly BudgetReservation[]): void =>
    apply({ kind: "record-egress", reports: [], rows: [], aside, timeMs: nowMs });
  apply({ kind: "set-setting", key: "budget/eu", value: JSON.stringify(eu), timeMs: nowMs });
  const march = { budget: "eu", periodMs: Date.UTC(2026, 2), amount: 5 };
  for (const half of ["a", "b"]) {
    record(Array.from({ length: (3 * egressReservationsMax) / 4 }, (_, i) => ({ ...march, meter: `${half}${i}` })));
  }
  nowMs = Date.UTC(2026, 3, 1, 1);
  const budgets = new EgressBudgets({
    terms: leadingTerms(),
    ...{ namespace, nowMs: () => nowMs, clock: new ManualClock() },
    ...{ notices: { emit: () => {} }, logger: silentLogger },
  });
  const demands = [{ budget: "eu", least: 100, wanted: 100 }];
  const settle = (meter?: string): number => {
    const { reserved, commit } = budgets.settle(meter === undefined ? [] : [{ meter, counts: [], demands }]);
    if (reserved.length > 0) record(reserved);
    commit();
    return reserved.length;
  };
  // The last of those that still have something of the month before.
  settle(`b${(3 * egressReservationsMax) / 4 - 1}`);
  let steps = 0;
  while (settle() > 0) assert.ok(++steps < 100, "it never ends");
  assert.deepEqual(
    namespace.ledger.reservations().map(({ periodMs, amount }) => [periodMs, amount]),
    [[Date.UTC(2026, 3), 100]],
  );
  assert.equal(budgets.checkAndNotify()[0]?.aside, 100);
});

test("a report that comes while the state is being closed is refused, and nothing else happens", async () => {
  const closed = (): never => {
    throw new HeadpondError("unavailable", "the state is closed");
  };
  const recorder = new EgressRecorder({
    namespace: { ledger: undefined as never },
    proposer: { propose: closed, nowMs: () => 0 },
    modelOf: closed,
    budgets: {
      settle: closed,
      forget: () => {},
      get updatesMax() {
        return closed();
      },
    },
    workerCount: () => 1,
    clock: new NodeClock(),
  });
  const update = { meter: "a", demands: [] };
  await Promise.all([1, 2].map(() => assert.rejects(recorder.take(update), /the state is closed/)));
  await assert.rejects(recorder.take(update), /the state is closed/);
});
