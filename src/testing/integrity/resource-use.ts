/** Measures the memory and descriptors of processes, and decides whether they level off. */

import { MiB } from "../../base/units.ts";
import { measureMemory } from "../processes/memory-probe.ts";
import { descriptorsOf } from "../processes/process-facts.ts";

export type ResourceUse = {
  readonly descriptors: number;
  readonly liveBytes: number;
  readonly residentBytes: number;
};

/** Pooled connections and buffers come and go. */
const growthMax: ResourceUse = { descriptors: 12, liveBytes: 12 * MiB, residentBytes: 48 * MiB };

export async function measureUse(pid: number): Promise<ResourceUse> {
  return { ...(await measureMemory(pid)), descriptors: await descriptorsOf(pid) };
}

/**
 * Describes the resource that keeps growing in a series of at least three samples, if there is one. A leak never
 * shrinks, so the least of the last third is compared with the most before it, which includes any warm-up.
 */
export function findGrowth(samples: readonly ResourceUse[]): string | undefined {
  const third = Math.floor(samples.length / 3);
  for (const resource of ["descriptors", "liveBytes", "residentBytes"] as const) {
    const values = samples.map((sample) => sample[resource]);
    const growth = Math.min(...values.slice(-third)) - Math.max(...values.slice(0, -third));
    if (growth > growthMax[resource]) return `${resource} keep growing: ${values.join(", ")}`;
  }
  return undefined;
}
