/** The verdict on a version, from the counts of its engines in all clusters. It knows neither Kubernetes nor time. */

import { type EngineCounts, type Judgement, sumEngines, triedBy } from "../../base/models/engine-counts.ts";
import type { TeamEngines } from "../../base/models/rollouts.ts";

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
 * Defers a bad verdict while a team has yet to try the version, unless its own engines give the same one. So it changes
 * nothing for a single team. `teams` may list a team once for each cluster.
 */
export function deferred(judgement: Judgement, teams: readonly TeamEngines[]): Judgement {
  if (judgement.verdict !== "bad") return judgement;
  const isOpen = (own: readonly TeamEngines[]): boolean =>
    own.some(({ isAwaited }) => isAwaited) &&
    judge({ engines: sumEngines(own.map(({ engines }) => engines)), isPartial: false }).verdict !== "bad";
  const isDeferred = [...Map.groupBy(teams, ({ team }) => team).values()].some(isOpen);
  return isDeferred ? { ...judgement, verdict: "unknown", isDeferred } : judgement;
}

/**
 * The most engines that have tried a version while some were ready. It is journaled, so that a preemption or an election
 * does not turn the one engine on a broken GPU into a majority. Unobserved ones may be those of a broken workload.
 */
export function peakOf({ engines }: Evidence, before: number | undefined): number | undefined {
  return engines.ready === 0 ? before : Math.max(before ?? 0, triedBy(engines) - engines.unobserved);
}
