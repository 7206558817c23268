/**
 * Identifies the resource that limits a worker's throughput. Samples once a second and names the resource that was
 * saturated in most recent samples. An idle worker has no bottleneck.
 */

import type { WorkerLimit } from "../base/cluster.ts";
import type { Clock } from "../io/clock.ts";
import type { MachineLoad } from "../io/system/machine-load.ts";

export type BottleneckOptions = {
  readonly clock: Clock;
  readonly machine: { read(): MachineLoad };
  /** Total bytes received and sent. */
  readonly movedBytes: () => number;
  /** Blocks are queued for writing. */
  readonly waitsForDisk: () => boolean;
  /** Blocks are being read from under stores. */
  readonly readsOrigin: () => boolean;
};

const sampleMs = 900;
const samplesMax = 5;
const busyBytesPerSecond = 1e6;
/** A resource counts as saturated from this utilization on; the rest is lost to scheduling. */
const fullShare = 0.85;

export class Bottleneck {
  readonly #options: BottleneckOptions;
  readonly #samples: (WorkerLimit | undefined)[] = [];
  #atMs: number;
  #movedBytes = 0;

  constructor(options: BottleneckOptions) {
    this.#options = options;
    this.#atMs = options.clock.monotonicMs();
  }

  /** Undefined if the worker is mostly idle or nothing is saturated. */
  limit(): WorkerLimit | undefined {
    const nowMs = this.#options.clock.monotonicMs();
    if (nowMs - this.#atMs >= sampleMs) this.#samples.push(this.#sample(nowMs));
    if (this.#samples.length > samplesMax) this.#samples.shift();
    const last = this.#samples.at(-1);
    const count = this.#samples.filter((sample) => sample === last).length;
    return count > this.#samples.length / 2 ? last : undefined;
  }

  #sample(nowMs: number): WorkerLimit | undefined {
    const { machine, movedBytes, waitsForDisk, readsOrigin } = this.#options;
    const { thread, cpu, network } = machine.read();
    const bytes = movedBytes();
    const rate = ((bytes - this.#movedBytes) / (nowMs - this.#atMs)) * 1000;
    this.#movedBytes = bytes;
    this.#atMs = nowMs;
    // A disk or an origin may be slow enough to make the worker look idle.
    if (rate < busyBytesPerSecond) return waitsForDisk() ? "disk" : readsOrigin() ? "origin" : undefined;
    if (network !== undefined && network >= fullShare) return "card";
    if (Math.max(thread, cpu) >= fullShare) return "cores";
    if (waitsForDisk()) return "disk";
    return readsOrigin() ? "origin" : undefined;
  }
}
