/** Sums what one load moves between regions, from the workers' egress reports. */

import type { EgressCount } from "../../base/egress/egress.ts";
import type { WireTraffic } from "../../base/jobs.ts";
import { isWithin, type Path } from "../../base/path.ts";

/** Whether the count is of files at or below `path` that came from another region or cluster into one of `regions`. */
export function isTrafficOf(path: Path, regions: ReadonlySet<string>, count: EgressCount): boolean {
  const { directory, from, to, way, encodingSavedBytes = 0 } = count;
  if (way === "upload" || !regions.has(to) || (from === to && encodingSavedBytes === 0)) return false;
  // The path may be one file.
  return isWithin(directory as Path, path) || directory === path.slice(0, path.lastIndexOf("/"));
}

export function addTraffic(before: WireTraffic | undefined, count: EgressCount): WireTraffic {
  const { bytes, encodingSavedBytes = 0, encodingSavedMicroDollars = 0 } = count;
  const { plainBytes = 0, wireBytes = 0, savedDollars = 0 } = before ?? {};
  return {
    plainBytes: plainBytes + bytes + encodingSavedBytes,
    wireBytes: wireBytes + bytes,
    savedDollars: (Math.round(savedDollars * 1e6) + encodingSavedMicroDollars) / 1e6,
  };
}
