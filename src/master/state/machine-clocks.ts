/**
 * The wall clocks of the machines that this master hears of: masters report theirs to each other, workers with every beat. One clock proves
 * nothing; when most machines agree, theirs is the time, and whoever differs is named.
 *
 * A clock is kept as its *epoch*: what it showed when this machine's monotonic clock was 0. So a step of this machine's own wall clock
 * changes what it thinks of itself, and nothing that it has heard. Machines are told apart by host: all processes of one machine have one clock.
 */

import type { WorkerId } from "../../base/ids.ts";
import { formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";

export type ClockReading = { readonly host: string; readonly epochMs: number };

/** `own`: nobody contradicts this machine's clock. `others`: most others agree on another time. `unclear`: clocks differ, and no majority agrees. */
export type ClockVerdict =
  | { readonly kind: "own"; readonly isConfirmed: boolean }
  | { readonly kind: "others"; readonly epochMs: number }
  | { readonly kind: "unclear" };

/** Clocks that are no further apart agree: readings are up to a second old, and may have waited for a busy process. */
export const agreeMs = 10_000;

export type ClockOff = { readonly host: string; readonly offMs: number };

/** What a worker said counts for so long: it beats every second, or in a large fleet every ten. */
const heardKeptMs = 30_000;

export class MachineClocks {
  readonly #clock: Clock;
  readonly #host: () => string;
  readonly #masters: () => Iterable<ClockReading>;
  readonly #clusterMs: () => number;
  readonly #workers = new Map<WorkerId, ClockReading & { readonly atMs: number }>();
  #verdict: ClockVerdict = { kind: "own", isConfirmed: false };
  #off: readonly ClockOff[] = [];

  constructor(dependencies: {
    readonly clock: Clock;
    /** Of this machine. */
    readonly host: () => string;
    /** The other masters that can be reached. */
    readonly masters: () => Iterable<ClockReading>;
    /** The cluster's time: what clocks are held against while no majority agrees. */
    readonly clusterMs: () => number;
  }) {
    this.#clock = dependencies.clock;
    this.#host = dependencies.host;
    this.#masters = dependencies.masters;
    this.#clusterMs = dependencies.clusterMs;
  }

  /** A worker at `host` says what its wall clock shows. */
  heard(id: WorkerId, host: string, wallMs: number): void {
    const atMs = this.#clock.monotonicMs();
    this.#workers.set(id, { host, epochMs: wallMs - atMs, atMs });
  }

  /** What the wall clocks of most machines show; the cluster's time where they contradict each other. */
  nowMs(): number {
    const verdict = this.#verdict;
    switch (verdict.kind) {
      case "own":
        return this.#clock.wallMs();
      case "others":
        return verdict.epochMs + this.#clock.monotonicMs();
      case "unclear":
        return this.#clusterMs();
      default:
        return verdict satisfies never;
    }
  }

  /** As of the last `look`. */
  get verdict(): ClockVerdict {
    return this.#verdict;
  }

  /** To be called about once a second: it counts all machines. */
  look(): ClockVerdict {
    const oldestMs = this.#clock.monotonicMs() - heardKeptMs;
    for (const [id, { atMs }] of this.#workers) if (atMs < oldestMs) this.#workers.delete(id);
    const own = { host: this.#host(), epochMs: this.#ownEpochMs() };
    const others = [...this.#masters(), ...this.#workers.values()];
    this.#verdict = judgeClocks(own, others);
    const off = [own, ...others].flatMap(({ host, epochMs }) => {
      const offMs = this.#offMs(epochMs);
      return Math.abs(offMs) > agreeMs ? [[host, { host, offMs }] as const] : [];
    });
    this.#off = [...new Map(off).values()];
    return this.#verdict;
  }

  /** The machines whose clocks differ from those of most, or from the cluster's time while no majority agrees. As of the last `look`. */
  get off(): readonly ClockOff[] {
    return this.#off;
  }

  /** What is wrong with the clock of that epoch, in words; undefined: nothing that is known. */
  problemOf(epochMs: number | undefined): string | undefined {
    if (epochMs === undefined) return undefined;
    const offMs = this.#offMs(epochMs);
    if (Math.abs(offMs) <= agreeMs) return undefined;
    const off = `${formatDuration(Math.abs(offMs))} ${offMs > 0 ? "ahead of" : "behind"}`;
    return this.#verdict.kind === "unclear"
      ? `its clock is ${off} the cluster's time: one of the two is wrong, run a time service on all machines`
      : `its clock is ${off} those of most machines: set it right, and run a time service`;
  }

  workerProblem(id: WorkerId): string | undefined {
    return this.problemOf(this.#workers.get(id)?.epochMs);
  }

  /** As `problemOf`, of this machine. */
  get ownProblem(): string | undefined {
    return this.problemOf(this.#ownEpochMs());
  }

  /** How far the clock of that epoch is ahead of the one that counts. */
  #offMs(epochMs: number): number {
    return Math.round(epochMs - this.#rightEpochMs());
  }

  #rightEpochMs(): number {
    const verdict = this.#verdict;
    switch (verdict.kind) {
      case "own":
        return this.#ownEpochMs();
      case "others":
        return verdict.epochMs;
      case "unclear":
        return this.#clusterMs() - this.#clock.monotonicMs();
      default:
        return verdict satisfies never;
    }
  }

  #ownEpochMs(): number {
    return this.#clock.wallMs() - this.#clock.monotonicMs();
  }
}

/** The time of most machines. With two that differ, or several clocks on one machine, nobody is right. */
export function judgeClocks(own: ClockReading, others: readonly ClockReading[]): ClockVerdict {
  const all = [own, ...others].sort((a, b) => a.epochMs - b.epochMs);
  const hostsInAll = new Set(all.map(({ host }) => host)).size;
  let best = { from: 0, to: 0, hosts: 0 };
  const counts = new Map<string, number>();
  let from = 0;
  for (const [to, { host, epochMs }] of all.entries()) {
    counts.set(host, (counts.get(host) ?? 0) + 1);
    for (; epochMs - (all[from] as ClockReading).epochMs > agreeMs; from++) {
      const left = all[from] as ClockReading;
      const count = (counts.get(left.host) as number) - 1;
      if (count === 0) counts.delete(left.host);
      else counts.set(left.host, count);
    }
    const isBetter = counts.size > best.hosts || (counts.size === best.hosts && to - from > best.to - best.from);
    if (isBetter) best = { from, to, hosts: counts.size };
  }
  const agreed = all.slice(best.from, best.to + 1);
  if (agreed.length === all.length) return { kind: "own", isConfirmed: hostsInAll > 1 };
  if (best.hosts < 2 || best.hosts * 2 <= hostsInAll) return { kind: "unclear" };
  if (agreed.includes(own)) return { kind: "own", isConfirmed: true };
  return { kind: "others", epochMs: (agreed[Math.floor(agreed.length / 2)] as ClockReading).epochMs };
}
