/** The verdict on a version, from the counts of its engines in all clusters. It knows neither Kubernetes nor time. */

import { type EngineCounts, type Judgement, triedBy } from "../../base/models/engine-counts.ts";

/** If all running engines fail, this many outweigh those that ran the version and have been stopped since. */
const conclusiveFailures = 3;

export type Evidence = {
  readonly engines: EngineCounts;
  /** Some cluster or workload has no current report, so there may be further engines. */
  readonly isPartial: boolean;
};

/** `peak`: see `peakOf`. */
export function judge({ engines, isPartial }: Evidence, peak = 0): Judgement {
  const { ready, starting, failed } = engines;
  const tried = triedBy(engines);
  const haveAllFailed = !isPartial && failed === tried && failed >= conclusiveFailures;
  if (2 * failed > Math.max(tried, peak) || haveAllFailed) return { verdict: "bad", engines };
  return { verdict: ready > failed + starting ? "good" : "unknown", engines };
}

/**
 * The most engines that have tried a version while some were ready. It is journaled, so that a preemption or an election
 * does not turn the one engine on a broken GPU into a majority.
 */
export function peakOf({ engines }: Evidence, before: number | undefined): number | undefined {
  return engines.ready === 0 ? before : Math.max(before ?? 0, triedBy(engines));
}
