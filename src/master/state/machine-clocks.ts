/**
 * Compares the wall clocks of the cluster's machines. Masters report theirs to each other, and workers with each
 * heartbeat. If a majority of machines agrees, its time is the reference and the others are reported as skewed.
 *
 * A clock is stored as its *epoch*: its reading when this machine's monotonic clock was 0. A step of the local wall
 * clock therefore leaves the other readings intact. Machines are identified by host, because their processes share one
 * clock.
 */

import type { WorkerId } from "../../base/ids.ts";
import { formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";

export type ClockReading = { readonly host: string; readonly epochMs: number };

/** `own`: the local clock is uncontradicted. `others`: a majority agrees on another time. `unclear`: no majority. */
export type ClockVerdict =
  | { readonly kind: "own"; readonly isConfirmed: boolean }
  | { readonly kind: "others"; readonly epochMs: number }
  | { readonly kind: "unclear" };

/** Clocks this close agree. Readings are up to a second old, and a busy process may delay them further. */
export const agreeMs = 10_000;

export type ClockOff = { readonly host: string; readonly offMs: number };

/** Lifetime of a worker's reading. Heartbeats come every second, or every ten in a large fleet. */
const readingLifeMs = 30_000;

type MachineClocksDependencies = {
  readonly clock: Clock;
  /** This machine's host. */
  readonly host: () => string;
  /** The other reachable masters. */
  readonly masters: () => Iterable<ClockReading>;
  /** Cluster time: the reference while no majority agrees. */
  readonly clusterMs: () => number;
};

export class MachineClocks {
  readonly #deps: MachineClocksDependencies;
  readonly #workers = new Map<WorkerId, ClockReading & { readonly atMs: number }>();
  #verdict: ClockVerdict = { kind: "own", isConfirmed: false };
  #off: readonly ClockOff[] = [];

  constructor(dependencies: MachineClocksDependencies) {
    this.#deps = dependencies;
  }

  /** Records the wall clock of a worker at `host`. */
  record(id: WorkerId, host: string, wallMs: number): void {
    const atMs = this.#deps.clock.monotonicMs();
    this.#workers.set(id, { host, epochMs: wallMs - atMs, atMs });
  }

  /** The majority's wall clock time, or cluster time if there is no majority. */
  nowMs(): number {
    const { clock, clusterMs } = this.#deps;
    const verdict = this.#verdict;
    switch (verdict.kind) {
      case "own":
        return clock.wallMs();
      case "others":
        return verdict.epochMs + clock.monotonicMs();
      case "unclear":
        return clusterMs();
      default:
        return verdict satisfies never;
    }
  }

  /** As of the last `compare`. */
  get verdict(): ClockVerdict {
    return this.#verdict;
  }

  /** Compares all machines. Call about once a second. */
  compare(): ClockVerdict {
    const oldestMs = this.#deps.clock.monotonicMs() - readingLifeMs;
    for (const [id, { atMs }] of this.#workers) if (atMs < oldestMs) this.#workers.delete(id);
    const own = { host: this.#deps.host(), epochMs: this.#ownEpochMs() };
    const others = [...this.#deps.masters(), ...this.#workers.values()];
    this.#verdict = judgeClocks(own, others);
    const off = [own, ...others].flatMap(({ host, epochMs }) => {
      const offMs = this.#offMs(epochMs);
      return Math.abs(offMs) > agreeMs ? [[host, { host, offMs }] as const] : [];
    });
    this.#off = [...new Map(off).values()];
    return this.#verdict;
  }

  /** The machines whose clocks differed from the reference at the last `compare`. */
  get off(): readonly ClockOff[] {
    return this.#off;
  }

  /** Describes the skew of the clock with this epoch, if any. */
  problemOf(epochMs: number | undefined): string | undefined {
    if (epochMs === undefined) return undefined;
    const offMs = this.#offMs(epochMs);
    if (Math.abs(offMs) <= agreeMs) return undefined;
    const off = `${formatDuration(Math.abs(offMs))} ${offMs > 0 ? "ahead of" : "behind"}`;
    return this.#verdict.kind === "unclear"
      ? `its clock is ${off} the cluster's time: one of the two is wrong, run a time service on all machines`
      : `its clock is ${off} those of most machines: correct it, and run a time service`;
  }

  workerProblem(id: WorkerId): string | undefined {
    return this.problemOf(this.#workers.get(id)?.epochMs);
  }

  /** `problemOf` for this machine. */
  get ownProblem(): string | undefined {
    return this.problemOf(this.#ownEpochMs());
  }

  /** How far the clock with this epoch is ahead of the reference. */
  #offMs(epochMs: number): number {
    return Math.round(epochMs - this.#referenceEpochMs());
  }

  #referenceEpochMs(): number {
    const verdict = this.#verdict;
    switch (verdict.kind) {
      case "own":
        return this.#ownEpochMs();
      case "others":
        return verdict.epochMs;
      case "unclear":
        return this.#deps.clusterMs() - this.#deps.clock.monotonicMs();
      default:
        return verdict satisfies never;
    }
  }

  #ownEpochMs(): number {
    return this.#deps.clock.wallMs() - this.#deps.clock.monotonicMs();
  }
}

/** Finds the majority's time. Two disagreeing machines, or disagreeing clocks on a single one, are `unclear`. */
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
