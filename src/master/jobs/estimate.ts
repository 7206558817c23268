/**
 * Estimates the time and cost until a model is READY on each worker and in each region. Pure.
 *
 * Blocks stream from the source through all workers of a domain at once, so a worker needs the longer of two times: the
 * bytes that its domain lacks at the rate of their source, and its own missing bytes at the rate of its link. Bytes that
 * other loads still have to bring to the worker share that link.
 */

import { compareText } from "../../base/compare.ts";
import { locationOfPlace, type PriceLocation } from "../../base/egress/prices.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { LoadEstimate, WorkerEstimate } from "../../base/models/estimate.ts";
import { assumedBytesPerSecond, type Candidate, type LoadPlanner, type LoadRates } from "./load-planner.ts";
import type { PricedLoad } from "./load-price.ts";
import type { MeasuredRates, OutsideSource } from "./measured-rates.ts";

export type EstimateInputs = {
  /** After `finish`. */
  readonly planner: Pick<LoadPlanner, "candidates" | "priceOf">;
  readonly measured: Pick<MeasuredRates, "outside" | "link" | "linkFloor">;
  readonly rates: LoadRates;
  readonly origin: OutsideSource;
  /** Bytes that loads of other models have yet to bring to the worker. */
  readonly queuedBytes: (worker: WorkerId) => number;
  /** Cached bytes that the worker must verify before a start. */
  readonly unverifiedBytes?: (worker: WorkerId) => number;
  readonly replicas?: number | undefined;
};

type Rate = { readonly bytesPerSecond: number; readonly basis: WorkerEstimate["basis"] };
type Forecast = Pick<WorkerEstimate, "seconds" | "dollars" | "savedDollars">;
type Row = { readonly candidate: Candidate; readonly estimate: WorkerEstimate };

export function estimateLoad(inputs: EstimateInputs): Omit<LoadEstimate, "path" | "bytes"> {
  const { planner, replicas: wanted } = inputs;
  const alone = new Map<PriceLocation, PricedLoad>();
  const rows = planner.candidates().map((candidate): Row => {
    const priced = alone.getOrInsertComputed(candidate.domain, () => planner.priceOf([candidate.domain]));
    return { candidate, estimate: estimateWorker(candidate, priced, inputs) };
  });
  // Equal workers stay together by domain, because each further domain has to fetch the model again.
  rows.sort((a, b) => compareForecasts(a.estimate, b.estimate) || compareText(a.estimate.place, b.estimate.place));
  const together = (group: readonly Row[]): Forecast => {
    const possible = group.filter(({ estimate }) => estimate.problem === undefined);
    if (possible.length === 0) return {};
    const priced = planner.priceOf([...new Set(possible.map(({ candidate }) => candidate.domain))]);
    const limitedSeconds = priced.originBytes / (inputs.rates.originBudgetBytesPerSecond ?? Number.POSITIVE_INFINITY);
    const seconds = possible.reduce(
      (most, { estimate }) => Math.max(most, estimate.seconds ?? 0),
      rounded(limitedSeconds),
    );
    return { seconds, ...dollarsOf(priced) };
  };
  const regions = [...Map.groupBy(rows, ({ estimate }) => locationOfPlace(estimate.place))].map(([region, group]) => ({
    region,
    workers: group.length,
    ready: group.filter(({ estimate }) => estimate.source === "cached" && estimate.verifying !== true).length,
    ...together(group),
  }));
  const soonest = rows.filter(({ estimate }) => estimate.problem === undefined).slice(0, wanted);
  return {
    workers: rows.map(({ estimate }) => estimate),
    regions: regions.sort(compareForecasts),
    ...(wanted === undefined
      ? {}
      : { replicas: { wanted, workers: soonest.map(({ estimate }) => estimate.worker), ...together(soonest) } }),
  };
}

function estimateWorker(candidate: Candidate, priced: PricedLoad, inputs: EstimateInputs): WorkerEstimate {
  const { id, place, domain, missingBytes, domainMissingBytes, problem } = candidate;
  const { measured, rates, origin, queuedBytes } = inputs;
  const about = { worker: id, place, missingBytes };
  if (missingBytes === 0) {
    const seconds = rounded((inputs.unverifiedBytes?.(id) ?? 0) / assumedBytesPerSecond);
    const cached = { ...about, source: "cached", seconds, dollars: 0 } as const;
    return seconds === 0 ? { ...cached, basis: "measured" } : { ...cached, basis: "assumed", verifying: true };
  }
  const { entryDomain } = priced;
  const directBytes = entryDomain === undefined ? priced.originBytes : 0;
  const source = domainMissingBytes === 0 ? "peers" : directBytes > 0 ? "origin" : "remote";
  const link = firstRate(measured.link(id, domain), rates.linkBytesPerSecond, measured.linkFloor(domain));
  const store = firstRate(measured.outside(origin, entryDomain ?? domain), rates.originBytesPerSecond);
  const legs = [
    timeOf(missingBytes + queuedBytes(id), link),
    timeOf(priced.originBytes, store),
    timeOf(priced.originBytes, firstRate(undefined, rates.originBudgetBytesPerSecond ?? Number.POSITIVE_INFINITY)),
    timeOf(Math.max(0, domainMissingBytes - directBytes), firstRate(measured.outside("remote", domain), undefined)),
    { seconds: priced.slowest?.seconds ?? 0, basis: "configured" as const },
  ];
  const { seconds, basis } = legs.reduce((slowest, leg) => (leg.seconds > slowest.seconds ? leg : slowest));
  if (problem !== undefined) return { ...about, source, basis, problem };
  return { ...about, source, basis, seconds: rounded(seconds), ...dollarsOf(priced) };
}

/** Prefers a measurement, then a setting, then a measured lower bound. */
function firstRate(measured: number | undefined, configured: number | undefined, floor?: number): Rate {
  if (measured !== undefined) return { bytesPerSecond: measured, basis: "measured" };
  if (configured !== undefined && configured > 0) return { bytesPerSecond: configured, basis: "configured" };
  return floor === undefined
    ? { bytesPerSecond: assumedBytesPerSecond, basis: "assumed" }
    : { bytesPerSecond: floor, basis: "measured" };
}

function timeOf(
  bytes: number,
  { bytesPerSecond, basis }: Rate,
): { readonly seconds: number; readonly basis: Rate["basis"] } {
  return { seconds: bytes / bytesPerSecond, basis };
}

/** Up to tenths, so that only a cached model takes 0 s. */
function rounded(seconds: number): number {
  return Math.ceil(seconds * 10) / 10;
}

function dollarsOf({ egress, unpriced, encoded }: PricedLoad): Omit<Forecast, "seconds"> {
  if (unpriced.length > 0) return {};
  const savedDollars = encoded.microDollars / 1e6;
  return { dollars: egress?.dollars ?? 0, ...(savedDollars === 0 ? {} : { savedDollars }) };
}

/** Soonest first, then cheapest. Impossible and unknown come last. */
function compareForecasts(a: Forecast, b: Forecast): number {
  const last = Number.MAX_VALUE;
  return (a.seconds ?? last) - (b.seconds ?? last) || (a.dollars ?? last) - (b.dollars ?? last);
}
