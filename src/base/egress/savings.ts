/** Describes the savings from compression and deltas, for commands and the console. */

import { formatBytes } from "../units.ts";
import { formatDollars } from "./price-input.ts";

type Traffic = { readonly plainBytes: number; readonly wireBytes: number; readonly savedDollars: number };
type Missed = { readonly region: string; readonly dollars: number; readonly reason: keyof typeof remedies };

const remedies = {
  "no-worker": (region: string) => `run a worker in ${region}, with worker.encoding on`,
  "no-space": (region: string) => `no worker in ${region} has space for a copy`,
  budget: (region: string) => `a hard budget also counts reads inside ${region}; limit it with --to`,
};

export function describeWireTraffic({ plainBytes, wireBytes, savedDollars }: Traffic): string {
  const saved = savedDollars > 0 ? `, ${formatDollars(savedDollars)} saved` : "";
  return `${formatBytes(wireBytes)} on the wire for ${formatBytes(plainBytes)}${saved}`;
}

export function describeMissedSaving({ region, dollars, reason }: Missed): string {
  return `about ${formatDollars(dollars)}, because a store cannot compress: ${remedies[reason](region)}`;
}
