/**
 * Which part of a worker is its limit while bytes move: the one to make faster if loads are to be. Looks once a second, and names what has been full in most
 * of the last looks. Nothing is a limit of a worker that has little to do.
 */

import type { WorkerLimit } from "../base/cluster.ts";
import type { Clock } from "../io/clock.ts";
import type { MachineLoad } from "../io/system/machine-load.ts";

export type BottleneckOptions = {
  readonly clock: Clock;
  readonly machine: { read(): MachineLoad };
  /** Of everything that comes in and goes out. */
  readonly movedBytes: () => number;
  /** Blocks wait for their turn to be written. */
  readonly waitsForDisk: () => boolean;
  /** Blocks are on their way from under stores. */
  readonly readsOrigin: () => boolean;
};

const lookMs = 900;
const looksKept = 5;
const busyBytesPerSecond = 1e6;
/** From so much of it on, a part is full: the rest is lost between its turns. */
const fullShare = 0.85;

export class Bottleneck {
  readonly #options: BottleneckOptions;
  readonly #looks: (WorkerLimit | undefined)[] = [];
  #atMs: number;
  #movedBytes = 0;

  constructor(options: BottleneckOptions) {
    this.#options = options;
    this.#atMs = options.clock.monotonicMs();
  }

  /** Undefined: it has little to do, or no part is full. */
  limit(): WorkerLimit | undefined {
    const nowMs = this.#options.clock.monotonicMs();
    if (nowMs - this.#atMs >= lookMs) this.#looks.push(this.#look(nowMs));
    if (this.#looks.length > looksKept) this.#looks.shift();
    const last = this.#looks.at(-1);
    const count = this.#looks.filter((look) => look === last).length;
    return count > this.#looks.length / 2 ? last : undefined;
  }

  #look(nowMs: number): WorkerLimit | undefined {
    const { machine, movedBytes, waitsForDisk, readsOrigin } = this.#options;
    const { thread, processors, card } = machine.read();
    const bytes = movedBytes();
    const rate = ((bytes - this.#movedBytes) / (nowMs - this.#atMs)) * 1000;
    this.#movedBytes = bytes;
    this.#atMs = nowMs;
    if (rate < busyBytesPerSecond) return undefined;
    if (card !== undefined && card >= fullShare) return "card";
    if (Math.max(thread, processors) >= fullShare) return "cores";
    if (waitsForDisk()) return "disk";
    return readsOrigin() ? "origin" : undefined;
  }
}
