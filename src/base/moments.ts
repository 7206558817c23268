/** Parses points in time: `7d` (ago), `2026-12`, `2026-12-01`, `2026-12-01T14:00Z`. The default zone is UTC. */

import { periodAt, periodStartMs } from "./egress/periods.ts";
import { HeadpondError } from "./errors.ts";
import { dayMs, parseDurationMs } from "./units.ts";

/** As an `end`, a day or month is included in full. Throws `invalid`. */
export function parseMoment(text: string, nowMs: number, edge: "start" | "end"): number {
  const trimmed = text.trim();
  if (trimmed === "now") return nowMs;
  if (/^[0-9.]+\s*[A-Za-z]+$/.test(trimmed)) return Math.max(0, nowMs - parseDurationMs(trimmed));
  const [, year, month, day, time, zone] =
    /^(\d{4})-(\d\d)(?:-(\d\d)(?:[T ](\d\d(?::\d\d(?::\d\d(?:\.\d+)?)?)?)\s*(Z|[+-]\d\d:?\d\d)?)?)?$/i.exec(trimmed) ??
    [];
  const startMs = Date.UTC(Number(year), Number(month) - 1, Number(day ?? 1));
  const date = `${year}-${month}-${day ?? "01"}`;
  if (!Number.isFinite(startMs) || new Date(startMs).toISOString().slice(0, 10) !== date) throw noMoment(text);
  if (day === undefined) return edge === "start" ? startMs : periodStartMs("month", periodAt("month", startMs) + 1);
  if (time === undefined) return edge === "start" ? startMs : startMs + dayMs;
  const whole = time.length === 2 ? `${time}:00` : time;
  const atMs = Date.parse(`${date}T${whole}${(zone ?? "Z").toUpperCase()}`);
  if (!Number.isFinite(atMs)) throw noMoment(text);
  return atMs;
}

function noMoment(text: string): HeadpondError {
  const shown = JSON.stringify(text.slice(0, 40));
  return new HeadpondError(
    "invalid",
    `${shown} is not a time: write e.g. 7d, 2026-12, 2026-12-01 or 2026-12-01T14:00Z (times are UTC)`,
  );
}
