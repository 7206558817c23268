/** Measures the bytes of a rollout that its targets have, and the time since the last one arrived. */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Jobs } from "../jobs/jobs.ts";
import { sizeOf } from "../models/subsets.ts";
import { nameOf } from "../rollout/demand-names.ts";
import type { MeasuredLoad, Progress } from "../rollout/facts.ts";
import type { Terms } from "../state/term.ts";
import { type BlockMap, coverageBytes } from "../workers/block-map.ts";

/** Each sample visits every file on every worker that has a part of it. */
const sampleMs = 500;
/** A rollout that was not sampled for this long has ended, and a new one of its version starts afresh. */
const forgottenMs = 120_000;
const sampledMax = 100_000;

type Sample = Omit<Progress, "idleMs"> & {
  readonly atMs: number;
  readonly changedMs: number;
  /** In complete blocks. */
  readonly cachedBytes: number;
  /** The highest `bytesDone` since `cachedBytes` changed. A block that keeps failing is no progress. */
  readonly peakBytes: number;
};

export type LoadProgressDependencies = {
  readonly terms: Terms;
  readonly blockMap: Pick<BlockMap, "forEachHolder">;
  readonly jobs: Pick<Jobs, "arrivingBytes">;
  readonly clock: Clock;
};

export class LoadProgress {
  readonly #deps: LoadProgressDependencies;
  readonly #samples: () => BoundedMap<string, Sample>;

  constructor(dependencies: LoadProgressDependencies) {
    const expiry = { afterMs: forgottenMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#deps = dependencies;
    this.#samples = dependencies.terms.local(() => new BoundedMap({ entriesMax: sampledMax, expiry }));
  }

  of(loads: readonly MeasuredLoad[]): Progress {
    const { bytesDone, bytesTotal, changedMs } = this.#sample(loads);
    return { bytesDone, bytesTotal, idleMs: this.#deps.clock.monotonicMs() - changedMs };
  }

  #sample(loads: readonly MeasuredLoad[]): Sample {
    const atMs = this.#deps.clock.monotonicMs();
    const demands = loads.map(({ version }) => nameOf(version));
    const key = demands.join();
    const last = this.#samples().get(key);
    if (last !== undefined && atMs - last.atMs < sampleMs) return last;
    let cachedBytes = 0;
    let bytesTotal = 0;
    for (const { files, areas } of loads) {
      const cached = new Map<WorkerId, number>();
      for (const { inodeId, contentVersion, sizeBytes, blockSizeBytes } of files) {
        this.#deps.blockMap.forEachHolder(inodeId, contentVersion, (id, coverage) => {
          cached.set(id, (cached.get(id) ?? 0) + coverageBytes(coverage, sizeBytes, blockSizeBytes));
        });
      }
      for (const { workers, copies } of areas) {
        const fullest = Array.from(workers, (id) => cached.get(id) ?? 0).sort((a, b) => b - a);
        for (const bytes of fullest.slice(0, copies)) cachedBytes += bytes;
        bytesTotal += copies * sizeOf(files);
      }
    }
    const bytesDone = Math.min(bytesTotal, cachedBytes + this.#deps.jobs.arrivingBytes(demands));
    const isIdle = last?.cachedBytes === cachedBytes && bytesDone <= last.peakBytes;
    const { changedMs, peakBytes } = isIdle ? last : { changedMs: atMs, peakBytes: bytesDone };
    const sample = { bytesDone, bytesTotal, atMs, changedMs, cachedBytes, peakBytes };
    this.#samples().set(key, sample);
    return sample;
  }
}
