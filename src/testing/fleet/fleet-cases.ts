/** Random fault cases for a simulated fleet, generated from a seed, each with its limit on duplicate origin traffic. */

import { Prices } from "../../base/egress/prices.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import type { FleetCase, Spell } from "./fleet-simulator.ts";

const MB = 1e6;

export type FleetTrouble = "none" | "starved" | "killed" | "outage" | "anything";

/** Eight workers as in the shaped test bed: 20 ms of queue a hop. */
export const eightWorkers: FleetCase = {
  seed: 1,
  workers: 8,
  fileBytes: 200 * MiB,
  blockBytes: 4 * MiB,
  linkBytesPerSecond: 20 * MB,
  originBytesPerSecond: 20 * MB,
  stepMs: 20,
  roundTripMs: 40,
};

export function randomFleet(seed: number, trouble: FleetTrouble): FleetCase {
  const random = new Random(seed);
  const workers = random.between(3, 12);
  const base: FleetCase = {
    ...eightWorkers,
    seed,
    workers,
    fileBytes: random.between(16, 80) * MiB + random.between(0, MiB),
    originBytesPerSecond: random.between(5, 60) * MB,
    startWithinMs: random.chance(0.3) ? random.between(0, 1500) : 50,
    timeoutMs: 300_000,
  };
  const someone = (): number => random.between(0, workers - 1);
  const moment = (): number => random.between(100, 6000);
  switch (trouble) {
    case "none":
      return base;
    case "starved":
      return { ...base, pause: starvation(random, workers) };
    case "killed": {
      const back = random.chance(0.5);
      const atMs = moment();
      const kill = [{ worker: someone(), atMs, ...(back ? { backMs: atMs + random.between(500, 4000) } : {}) }];
      return { ...base, kill };
    }
    case "outage":
      // It ends at about the time when the first reads give up.
      return { ...base, outage: { atMs: random.between(0, 500), forMs: random.between(3000, 9000) } };
    case "anything":
      return {
        ...base,
        ...(random.chance(0.5) ? { pause: starvation(random, workers) } : {}),
        ...(random.chance(0.4) ? { slow: new Map([[someone(), random.between(1, 15) * MB]]) } : {}),
        ...(random.chance(0.4)
          ? { stall: [{ worker: someone(), atMs: moment(), forMs: random.between(100, 8000) }] }
          : {}),
        kill: Array.from({ length: random.between(0, 2) }, (_, i) => {
          const atMs = moment();
          return {
            // Never all of them.
            worker: i,
            atMs,
            silently: random.chance(0.3),
            ...(random.chance(0.6) ? { backMs: atMs + random.between(300, 15_000) } : {}),
          };
        }),
      };
  }
}

/** Twelve workers, whose regions are joined by links half as fast as their own, and an origin that costs as much as a region does. */
export const threeRegions: FleetCase = {
  ...eightWorkers,
  workers: 12,
  regions: 3,
  regionLinkBytesPerSecond: 10 * MB,
  dollarsPerGb: 0.02,
};

export type RegionTrouble = "none" | "killed" | "cut" | "slow" | "other prices" | "anything";

/** Two to five regions that take blocks from each other, because the origin costs as much as a region does. */
export function randomRegions(seed: number, trouble: RegionTrouble): FleetCase {
  const random = new Random(seed);
  const regions = random.between(2, 5);
  const workers = regions * random.between(2, 4);
  const base: FleetCase = {
    ...eightWorkers,
    seed,
    workers,
    regions,
    regionLinkBytesPerSecond: random.between(5, 20) * MB,
    dollarsPerGb: 0.02,
    fileBytes: random.between(16, 80) * MiB + random.between(0, MiB),
    originBytesPerSecond: random.between(5, 60) * MB,
    roundTripMs: random.pick([40, 100, 200]),
    startWithinMs: random.chance(0.3) ? random.between(0, 1500) : 50,
    timeoutMs: 300_000,
  };
  const isAll = trouble === "anything";
  const has = (kind: RegionTrouble): boolean => trouble === kind || (isAll && random.chance(0.5));
  const moment = (): number => random.between(100, 6000);
  const kill = (): NonNullable<FleetCase["kill"]>[number] => {
    const atMs = moment();
    const back = random.chance(0.5) ? { backMs: atMs + random.between(500, 4000) } : {};
    return { worker: random.between(0, workers - 1), atMs, silently: random.chance(0.2), ...back };
  };
  return {
    ...base,
    ...(has("killed") ? { kill: [kill()] } : {}),
    ...(has("cut")
      ? { cut: [{ region: random.between(0, regions - 1), atMs: moment(), forMs: random.between(100, 15_000) }] }
      : {}),
    ...(has("slow") ? { slowRegions: new Map([[random.between(0, regions - 1), MB]]) } : {}),
    ...(has("other prices") ? { otherPrices: otherPrices(random, workers, regions) } : {}),
  };
}

/** Half of the workers have another price table, by which other regions read the origin. */
function otherPrices(random: Random, workers: number, regions: number): NonNullable<FleetCase["otherPrices"]> {
  const locations = ["store/outside", ...Array.from({ length: regions }, (_, region) => `sim/r${region}`)];
  const links = locations.flatMap((from) =>
    locations.map((to) => ({ from, to, dollarsPerGb: random.pick([0.01, 0.02, 0.05, 0.09]) })),
  );
  return {
    workers: Array.from({ length: workers }, (_, worker) => worker).filter(() => random.chance(0.5)),
    untilMs: random.between(500, 3000),
    prices: new Prices({ version: 2, links }, []),
  };
}

/** An overloaded machine: every process is occasionally starved of CPU for up to seconds. */
function starvation(random: Random, workers: number): Spell[] {
  const spells: Spell[] = [];
  const longestMs = random.pick([300, 1500, 4000]);
  for (let worker = 0; worker < workers; worker++) {
    for (let atMs = random.between(0, 3000); atMs < 30_000; atMs += random.between(200, 4000)) {
      const forMs = random.between(20, random.chance(0.2) ? longestMs : 300);
      spells.push({ worker, atMs, forMs });
      atMs += forMs;
    }
  }
  return spells;
}

/** max(S/origin, S/link, N S/(origin + all links)), and what the link of a region allows, in milliseconds. */
export function boundMs(fleet: FleetCase): number {
  const { workers, linkBytesPerSecond, originBytesPerSecond, regionLinkBytesPerSecond } = fleet;
  const fileBytes = fleet.fileBytes * (fleet.files ?? 1);
  const all = originBytesPerSecond + workers * linkBytesPerSecond;
  return (
    1000 *
    Math.max(
      fileBytes / originBytesPerSecond,
      fileBytes / linkBytesPerSecond,
      (workers * fileBytes) / all,
      regionLinkBytesPerSecond === undefined ? 0 : fileBytes / regionLinkBytesPerSecond,
    )
  );
}
