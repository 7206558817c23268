/** The limits of pods' compile caches. */

import type { SetLimits } from "../../artifacts/manifest.ts";
import { GiB, MiB } from "../../base/units.ts";

export const compileCacheLimits = {
  /** The size and the inodes of one volume. */
  volumeBytesMax: 8 * GiB,
  volumeFilesMax: 200_000,
  manifestBytesMax: 32 * MiB,
  /** All restored sets on a node. Their memory is charged to the driver. */
  restoredBytesMax: 32 * GiB,
  /** A restore is given up after this long without progress, and after the second time in any case. */
  restoreStallMs: 15_000,
  restoreMaxMs: 60_000,
  /** The first and the longest interval between requests for a pod's state. */
  pollMinMs: 1000,
  pollMaxMs: 30_000,
  /** Files that are unchanged for this long are saved. Those that keep changing are saved after the second time. */
  stableMs: 5000,
  unstableMaxMs: 300_000,
  /** How long after a pod has become ready its files can still be saved. */
  saveWindowMs: 3_600_000,
  /** How often a running pod renews the TTL of its set, at least. */
  renewMs: 86_400_000,
};

export type CompileCacheLimits = typeof compileCacheLimits;

/** A pod is polled less often as it ages: at this share of its age. */
const pollShare = 0.05;

export function pollMsOf({ pollMinMs, pollMaxMs }: CompileCacheLimits, ageMs: number): number {
  return Math.min(Math.max(pollMinMs, ageMs * pollShare), pollMaxMs);
}

/** Half of a volume, so that a restored set leaves its engine room to compile. */
export function setLimitsOf({ volumeBytesMax, volumeFilesMax, manifestBytesMax }: CompileCacheLimits): SetLimits {
  return { bytesMax: volumeBytesMax / 2, entriesMax: volumeFilesMax / 2, manifestBytesMax };
}
