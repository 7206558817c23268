/**
 * Names the resource that limited a benchmark. Each measured resource allows a certain load rate per worker. With a
 * load, the limit is the resource whose capacity the load used most; without one, it is the slowest resource.
 */

import type { WorkerId } from "../../base/ids.ts";
import type { Measurements } from "./measure.ts";
import type { CpuUse } from "./measure-load.ts";
import { type BenchWorker, sum } from "./plan.ts";

/** A resource that is used less than this was not the limit. */
const saturatedShare = 0.7;
/** A disk, link or origin that is used this much was the limit, however busy the CPUs were. */
const filledShare = 0.8;
/** A load that is this much faster than a measurement disproves it. */
const exceededShare = 1.15;
/** A shorter load mostly measures its own start. */
const shortLoadSeconds = 5;

export type Resource = {
  readonly name: "disk" | "link" | "origin" | "cpu" | "main-thread";
  /** The worker on which it is scarcest. Absent for the origin. */
  readonly worker?: WorkerId;
  /** The load rate per worker that it allows. Absent for CPUs. */
  readonly bytesPerSecond?: number;
  /** The share of it that the load used. Absent without a load. */
  readonly utilization?: number;
};

export type Verdict = {
  readonly resources: readonly Resource[];
  /** `none`: the load saturated nothing that was measured. */
  readonly limit: Resource["name"] | "none";
  readonly advice: string;
};

export function judge(
  measured: Measurements,
  workers: readonly Pick<BenchWorker, "id" | "keepsModelsTogether">[],
  /** How often a load reads each byte from the origin: once per region, or per zone. */
  originCopies = 1,
): Verdict {
  const { load } = measured;
  const rated = [diskOf(measured, workers), linkOf(measured), originOf(measured, originCopies)].flat();
  if (load === undefined || load.error !== undefined || load.bytes === 0) {
    const slowest = lowest(rated, ({ bytesPerSecond }) => bytesPerSecond)[0];
    const advice = slowest === undefined ? "Nothing was measured." : adviceFor(slowest, measured);
    return { resources: rated, limit: slowest?.name ?? "none", advice };
  }
  const resources = [
    ...rated.map((each) => ({ ...each, utilization: load.bytesPerSecond / Math.max(1, each.bytesPerSecond) })),
    ...busiest("cpu", load.cpu, ({ process, machine }) => Math.max(process, machine)),
    ...busiest("main-thread", load.cpu, ({ mainThread }) => mainThread),
  ];
  const candidates = resources.filter(
    ({ utilization }) => utilization >= saturatedShare && utilization <= exceededShare,
  );
  // Other processes may keep the CPUs busy while the load waits for a resource that it fills.
  const filled = candidates.filter((each) => "bytesPerSecond" in each && each.utilization >= filledShare);
  const [limit] = lowest(filled.length > 0 ? filled : candidates, ({ utilization }) => -utilization);
  const caveat = load.seconds < shortLoadSeconds ? " The load was too short to be sure: use a larger model." : "";
  const unsaturated = "No measured resource was saturated. Check for other jobs, and the workers' logs.";
  const advice = limit === undefined ? caveat.trim() || unsaturated : `${adviceFor(limit, measured)}${caveat}`;
  return { resources, limit: limit?.name ?? "none", advice };
}

type Rated = Resource & { readonly bytesPerSecond: number };

function diskOf({ disks }: Measurements, workers: Parameters<typeof judge>[1]): Rated[] {
  const each = workers.flatMap(({ id, keepsModelsTogether }): Rated[] => {
    const rates = disks.flatMap(({ worker, writeBytesPerSecond: rate }) => (worker === id ? (rate ?? []) : []));
    if (rates.length === 0) return [];
    return [{ name: "disk", worker: id, bytesPerSecond: keepsModelsTogether ? Math.min(...rates) : sum(rates) }];
  });
  return lowest(each, ({ bytesPerSecond }) => bytesPerSecond);
}

function linkOf({ links }: Measurements): Rated[] {
  const each = links.flatMap(({ to, bytesPerSecond }): Rated[] =>
    bytesPerSecond === undefined ? [] : [{ name: "link", worker: to, bytesPerSecond }],
  );
  return lowest(each, ({ bytesPerSecond }) => bytesPerSecond);
}

/** Workers that finish early leave the origin to the others, so their rates do not add up. */
function originOf({ origin }: Measurements, copies: number): Rated[] {
  const seconds = Math.max(...origin.map((each) => each.seconds ?? 0));
  if (!(seconds > 0)) return [];
  const bytesPerSecond = Math.round(sum(origin.map(({ bytes = 0 }) => bytes)) / seconds / Math.max(1, copies));
  return [{ name: "origin", bytesPerSecond }];
}

function busiest(name: Resource["name"], uses: readonly CpuUse[], share: (use: CpuUse) => number) {
  return lowest(uses, (use) => -share(use)).map((use) => ({ name, worker: use.worker, utilization: share(use) }));
}

/** The item with the lowest value, if there is any. */
function lowest<T>(items: readonly T[], value: (item: T) => number): T[] {
  return items.toSorted((a, b) => value(a) - value(b)).slice(0, 1);
}

function adviceFor({ name, worker }: Resource, { origin, links, load }: Measurements): string {
  switch (name) {
    case "disk":
      return `The cache disk of ${worker} is the limit. Use local NVMe drives, striped as RAID 0.`;
    case "link": {
      const from = links.find(({ to }) => to === worker)?.from;
      return `The link from ${from} to ${worker} is the limit. Check worker.peerRate, or add interfaces in worker.cards.`;
    }
    case "origin":
      if (origin.some(({ isRateLimited }) => isRateLimited)) {
        return "The mount's origin rate limit is the limit. Raise it, or load models before they are needed.";
      }
      if (origin.some(({ isCpuBound }) => isCpuBound)) {
        return "The origin may be the limit, but a worker's CPU capped its measurement. Measure with more workers.";
      }
      return "The origin is the limit. Raise worker.originConcurrency, use a nearer store, or load models in advance.";
    case "cpu": {
      const use = load?.cpu.find((each) => each.worker === worker);
      if (use !== undefined && use.process < saturatedShare) {
        return `The CPUs of the machine of ${worker} are the limit, and other processes use them. Reserve CPUs for the worker.`;
      }
      return `The CPUs of ${worker} are the limit. Give the worker more CPUs, and raise worker.threads.`;
    }
    case "main-thread":
      return `The main thread of ${worker} is the limit. Check that worker.threads is above 1, and that files are not tiny.`;
    default:
      return name satisfies never;
  }
}
