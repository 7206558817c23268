/**
 * Decides from the masters' health reports whether a primary hands over. Standbys write nothing, so their times come
 * from test writes (health.ts). Pure.
 */

import { HoldOff } from "../../base/hold-off.ts";
import { isClearlySlower } from "../../base/slowness.ts";
import { isProven, latestMs, type MasterHealth } from "../../base/status/master-health.ts";

export type Standby = { readonly id: string; readonly health?: MasterHealth | undefined };
export type Handover = { readonly to: string; readonly reason: string };

export const successionLimits = {
  /** Above what load alone adds to a primary's writes. */
  slowMarginMs: 40,
  /** Long enough for the standbys to learn of a slow write, and to measure the store again. */
  slowMs: 4000,
  /** An error may pass with the next attempt. */
  errorMs: 500,
} as const;

export class Succession {
  readonly #handovers = new HoldOff();
  #worse: { readonly isError: boolean; readonly sinceMs: number } | undefined;

  /** Called periodically on the primary. */
  judge(own: MasterHealth, standbys: readonly Standby[], nowMs: number): Handover | undefined {
    const best = bestStandby(standbys);
    const isError = own.error !== undefined;
    if (best === undefined || !(isError || isSlowerThan(own.flushMs, best.health))) return this.reset();
    if (this.#worse?.isError !== isError) this.#worse = { isError, sinceMs: nowMs };
    const { slowMs, errorMs } = successionLimits;
    if (nowMs - this.#worse.sinceMs < this.#handovers.factor(nowMs) * (isError ? errorMs : slowMs)) return undefined;
    this.#handovers.acted(nowMs);
    this.reset();
    const slow = `its writes take ${own.flushMs} ms, and those of ${best.id} ${latestMs(best.health)} ms`;
    return { to: best.id, reason: own.error ?? slow };
  }

  reset(): undefined {
    this.#worse = undefined;
  }
}

/** The fastest standby that is known to be healthy. */
export function bestStandby(
  standbys: readonly Standby[],
): { readonly id: string; readonly health: MasterHealth } | undefined {
  return standbys
    .flatMap(({ id, health }) => (isProven(health) ? { id, health } : []))
    .sort((a, b) => latestMs(a.health) - latestMs(b.health))[0];
}

/** Whether every standby is known to wait about as long for the store as a write that has taken `waitedMs`. */
export function areAllAsSlow(waitedMs: number, standbys: readonly Standby[]): boolean {
  return standbys.every(({ health }) => health !== undefined && !isSlowerThan(waitedMs, health));
}

export function isSlowerThan(durationMs: number, other: MasterHealth): boolean {
  return isClearlySlower(durationMs, latestMs(other), successionLimits.slowMarginMs);
}
