/** Builds egress accounting: prices, budgets and the recorder of worker reports. */

import { type Path } from "../../base/path.ts";
import type { Metrics } from "../../io/metrics.ts";
import { type BaseParts } from "../state/make-state.ts";
import { type WorkerParts } from "../workers/make-workers.ts";
import { EgressBudgets } from "./budgets.ts";
import { MasterReads } from "./master-reads.ts";
import { PriceStore } from "./price-store.ts";
import { EgressRecorder } from "./recorder.ts";
import { EgressTotals } from "./totals.ts";

export type EgressParts = ReturnType<typeof makeEgress>;

type Parts = BaseParts &
  WorkerParts & { readonly modelOf: (directory: Path) => Promise<{ model: Path; version: string }> };

export function makeEgress(parts: Parts) {
  const { namespace, metrics, lifecycle, clock, logger, proposer, notices, stores, registry, modelOf } = parts;
  const budgets = new EgressBudgets({
    terms: parts.terms,
    namespace,
    nowMs: () => proposer.nowMs(),
    save: (key, value) => proposer.propose({ kind: "set-setting", key, value, timeMs: proposer.nowMs() }),
    clock,
    notices,
    logger,
  });
  addBudgetMetrics(metrics, () => (lifecycle.isLeading() ? budgets.checkAndNotify() : []));
  const totals = new EgressTotals();
  const recorder = new EgressRecorder({
    namespace,
    proposer,
    modelOf,
    budgets,
    onRecorded: (rows) => totals.add(rows),
    workerCount: () => registry.size,
    clock,
  });
  const prices = new PriceStore({ namespace, clock });
  registry.followPrices(prices);
  const masterReads = new MasterReads({
    namespace,
    recorder,
    registry,
    prices,
    logger,
    nowMs: () => proposer.nowMs(),
    leads: () => lifecycle.isLeading() && !lifecycle.closing.aborted,
  });
  stores.onRangeRead((mount, file, bytes) => masterReads.count(mount, file, bytes));
  return { prices, budgets, totals, recorder };
}

export function addBudgetMetrics(metrics: Metrics, statuses: EgressBudgets["checkAndNotify"]): void {
  metrics.gaugeVector(
    "headpond_master_egress_budget_state",
    "State of a budget: 0 ok, 1 near, 2 over (leader only)",
    ["budget"],
    () =>
      statuses().map(({ name, state }) => ({
        labels: { budget: name },
        value: ["ok", "near", "over"].indexOf(state),
      })),
  );
}
