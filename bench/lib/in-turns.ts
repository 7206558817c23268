/**
 * Paired measurement for systems that differ by less than the machine's noise: they alternate in short rounds, and the
 * result is the ratio within each round. The interval covers one run, not the variation between server starts.
 */

import { type BenchmarkContext, type Result, summary } from "./benchmark.ts";

/** The 95 % quantile of the normal distribution. Few turns get a wider one (`widthOf`). */
const normalWidth = 1.96;

/** Runs each system once. The order varies with `turn`, so that no system always follows the same one. */
export function inTurn<T>(systems: Iterable<T>, turn: number): T[] {
  const all = [...systems];
  const first = turn % all.length;
  const rotated = [...all.slice(first), ...all.slice(0, first)];
  return Math.floor(turn / all.length) % 2 === 0 ? rotated : rotated.reverse();
}

/** The geometric mean of `own[i] / peer[i]`, and its 95 % confidence interval if there are three turns or more. */
function ratioOfTurns(own: readonly number[], peer: readonly number[]): Pick<Result, "ratio" | "ratioBetween"> {
  const logs = own.map((value, i) => Math.log(value / (peer[i] as number)));
  const count = logs.length;
  const mean = logs.reduce((sum, log) => sum + log, 0) / count;
  // A turn can be shorter than the resolution of the CPU-time clock.
  if (!Number.isFinite(mean)) return {};
  const ratio = ratioOf(mean);
  if (count < 3) return { ratio };
  const variance = logs.reduce((sum, log) => sum + (log - mean) ** 2, 0) / (count - 1);
  const width = widthOf(count - 1) * Math.sqrt(variance / count);
  return { ratio, ratioBetween: [ratioOf(mean - width), ratioOf(mean + width)] };
}

/**
 * Reports each system's median, with one line for each baseline in `peers`. Baselines are not compared with each other.
 */
export function emitTurns(
  emit: BenchmarkContext["emit"],
  common: Pick<Result, "metric" | "unit" | "conditions">,
  turns: ReadonlyMap<string, readonly number[]>,
  peers: readonly string[],
): void {
  for (const [system, own] of turns) {
    if (own.length === 0) continue;
    const result = { system, ...common, ...summary(own) };
    const others = peers.includes(system) ? [] : peers.filter((peer) => turns.get(peer)?.length === own.length);
    if (others.length === 0) emit(result);
    for (const against of others) emit({ ...result, ...ratioOfTurns(own, turns.get(against) ?? []), against });
  }
}

/** To a tenth of a percent. */
function ratioOf(log: number): number {
  return Number(Math.exp(log).toPrecision(4));
}

/** Student's t for 95 %, by the first terms of its series (Abramowitz and Stegun, 26.7.5): 3 % short with two degrees, within 1 % from three on. */
function widthOf(degrees: number): number {
  return normalWidth + 2.372 / degrees + 2.823 / degrees ** 2 + 2.556 / degrees ** 3;
}
