/** Ledger periods: hours, days and months, numbered from 1970 and always in UTC. */

import { dayMs, hourMs } from "../units.ts";

export type PeriodKind = "hour" | "day" | "month";

/** The period that contains `timeMs`. */
export function periodAt(kind: PeriodKind, timeMs: number): number {
  if (kind === "hour") return Math.floor(timeMs / hourMs);
  if (kind === "day") return Math.floor(timeMs / dayMs);
  const date = new Date(timeMs);
  return (date.getUTCFullYear() - 1970) * 12 + date.getUTCMonth();
}

export function periodStartMs(kind: PeriodKind, period: number): number {
  if (kind === "hour") return period * hourMs;
  if (kind === "day") return period * dayMs;
  return Date.UTC(1970, period, 1);
}

/** `2026-12-22T14Z`, `2026-12-22`, `2026-12`. */
export function periodName(kind: PeriodKind, startMs: number): string {
  const text = new Date(startMs).toISOString();
  return kind === "hour" ? `${text.slice(0, 13)}Z` : text.slice(0, kind === "day" ? 10 : 7);
}
