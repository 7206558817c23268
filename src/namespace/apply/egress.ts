/**
 * Adds meter reports to the egress ledger, exactly once. The number of rows per period is limited, and the excess goes
 * into rows named `other`. Each command also rolls some old hours up into days, and old days into months, preserving
 * the totals.
 *
 * All masters must apply the same limits, so changing one requires a new feature level.
 */

import {
  addAmounts,
  type EgressAmounts,
  type EgressRow,
  type EgressSubject,
  egressAmountNames,
  encodingAmountNames,
  otherSubjects,
} from "../../base/egress/egress.ts";
import { type PeriodKind, periodAt, periodStartMs } from "../../base/egress/periods.ts";
import { quote } from "../../base/quote.ts";
import { dayMs } from "../../base/units.ts";
import {
  type CommandOf,
  egressReportsMax,
  egressReservationsMax,
  egressRowsMax,
  type Failed,
  type ResultOf,
} from "../command.ts";
import { fail } from "../failure.ts";
import {
  type LedgerIndex,
  ledgerIndexKey,
  ledgerKey,
  type MeterRow,
  meterKey,
  meterPrefix,
  periodKey,
  readIndex,
  readMeter,
  reservationKey,
} from "../ledger.ts";
import type { RowTable } from "../row-table.ts";
import type { State } from "../state.ts";

/** Whole days before today whose hours are kept. */
export const daysOfHoursKept = 8;
/** Whole months before this one whose days are kept. */
export const monthsOfDaysKept = 3;
/** Maximum rows per period, not counting the `other` rows. */
export const ledgerRowsMax: { readonly [K in PeriodKind]: number } = { hour: 300, day: 500, month: 1000 };
/** Maximum `other` rows that still distinguish mounts and locations. */
export const otherRowsMax = 200;
/** Maximum rows that one command rolls up into a longer period. */
export const foldedRowsMax = 100;
/** A meter that has not reported for this long is removed as others report. */
export const meterKeptMs = 400 * dayMs;
const textBytesMax = 4096;

export function applyRecordEgress(state: State, command: CommandOf<"record-egress">): ResultOf<"record-egress"> {
  const { rows, header } = state;
  const problem = problemOf(command) ?? repetitionOf(rows, command);
  if (problem !== undefined) return problem;
  const index = readIndex(rows);
  for (const [meter, sequence] of command.reports) {
    if (readMeter(rows, meter) === undefined) forgetMeters(rows, index, header.nowMs);
    const row: MeterRow = { sequence, heardMs: header.nowMs };
    rows.set(meterKey(meter), Buffer.from(JSON.stringify(row)));
  }
  for (const row of command.rows) {
    const { kind, period } = homeOf(row.hourMs, header.nowMs);
    add(rows, index, kind, period, row);
  }
  for (const reservation of command.aside ?? []) {
    rows.set(
      reservationKey(reservation),
      reservation.amount === 0 ? undefined : Buffer.from(JSON.stringify(reservation)),
    );
  }
  fold(rows, index, header.nowMs);
  rows.set(ledgerIndexKey, Buffer.from(JSON.stringify(index)));
  return { ok: true };
}

function problemOf({ reports, rows, aside = [] }: CommandOf<"record-egress">): Failed | undefined {
  if (reports.length > egressReportsMax || rows.length > egressRowsMax || aside.length > egressReservationsMax) {
    return fail("invalid", `${reports.length} reports with ${rows.length} rows are more than one command takes`);
  }
  const isValid =
    reports.every(([meter, sequence]) => isShort(meter) && sequence > 0 && isAmount(sequence)) &&
    rows.every((row) => isAmount(row.hourMs) && egressAmountNames.every((name) => isAmount(row[name]))) &&
    rows.every((row) => encodingAmountNames.every((name) => isAmount(row[name] ?? 0))) &&
    aside.every(({ budget, meter, amount }) => isShort(budget) && isShort(meter) && isAmount(amount));
  return isValid ? undefined : fail("invalid", "an egress report contains invalid numbers");
}

function isAmount(value: unknown): boolean {
  return Number.isSafeInteger(value) && (value as number) >= 0;
}

function isShort(text: unknown): boolean {
  return typeof text === "string" && text.length > 0 && text.length <= 255;
}

function repetitionOf(rows: RowTable, { reports }: CommandOf<"record-egress">): Failed | undefined {
  for (const [meter, sequence] of reports) {
    const known = readMeter(rows, meter)?.sequence ?? 0;
    if (sequence > known) continue;
    return fail("version-mismatch", `report ${sequence} of meter ${quote(meter)} is in the ledger already`, {
      meter,
      sequence: known,
    });
  }
  return undefined;
}

/** The period in which a row of this hour is stored by now. */
function homeOf(hourMs: number, nowMs: number): { readonly kind: PeriodKind; readonly period: number } {
  // A worker's clock may be ahead.
  const atMs = Math.min(hourMs, nowMs);
  const kind: PeriodKind = isHourKept(atMs, nowMs) ? "hour" : isDayKept(atMs, nowMs) ? "day" : "month";
  return { kind, period: periodAt(kind, atMs) };
}

function isHourKept(atMs: number, nowMs: number): boolean {
  return periodAt("day", atMs) >= periodAt("day", nowMs) - daysOfHoursKept;
}

function isDayKept(atMs: number, nowMs: number): boolean {
  return periodAt("month", atMs) >= periodAt("month", nowMs) - monthsOfDaysKept;
}

function add(
  rows: RowTable,
  index: LedgerIndex,
  kind: PeriodKind,
  period: number,
  row: EgressSubject & EgressAmounts,
): void {
  const counts = index.rows[kind];
  const count = counts[period] ?? 0;
  for (const subject of subjectsOf(row, count, ledgerRowsMax[kind])) {
    const key = ledgerKey(kind, period, subject);
    const old = rows.get(key);
    if (old === undefined && subject.isFull) continue;
    const before = old === undefined ? undefined : (JSON.parse(old.toString("utf8")) as EgressAmounts);
    const { isFull: _isFull, ...about } = subject;
    rows.replace(key, old, Buffer.from(JSON.stringify({ ...about, ...addAmounts(before, row) })));
    if (old === undefined) counts[period] = count + 1;
    return;
  }
}

/** Candidate subjects for the row, the exact one first. With `isFull`, a subject counts only if its row exists. */
function* subjectsOf(
  { mount, store, model, version, from, to, way }: EgressSubject,
  count: number,
  rowsMax: number,
): Generator<EgressSubject & { readonly isFull: boolean }> {
  const exact = { mount, store, model: short(model), version, from, to, way };
  yield { ...exact, isFull: count >= rowsMax };
  yield { ...exact, model: otherSubjects, version: "", isFull: count >= rowsMax + otherRowsMax };
  const all = { mount: otherSubjects, store: otherSubjects, from: otherSubjects, to: otherSubjects };
  yield { ...exact, ...all, model: otherSubjects, version: "", isFull: false };
}

function short(text: string): string {
  return text.length > textBytesMax ? otherSubjects : text;
}

function fold(rows: RowTable, index: LedgerIndex, nowMs: number): void {
  const hour = oldest(index, "hour");
  if (hour !== undefined && !isHourKept(periodStartMs("hour", hour), nowMs)) {
    return foldPeriod(rows, index, "hour", hour, "day");
  }
  const day = oldest(index, "day");
  if (day !== undefined && !isDayKept(periodStartMs("day", day), nowMs)) foldPeriod(rows, index, "day", day, "month");
}

function oldest({ rows }: LedgerIndex, kind: PeriodKind): number | undefined {
  // Integer keys are enumerated in ascending order.
  for (const period in rows[kind]) return Number(period);
  return undefined;
}

function foldPeriod(rows: RowTable, index: LedgerIndex, kind: PeriodKind, period: number, into: PeriodKind): void {
  const counts = index.rows[kind];
  const found = rows.list(periodKey(kind, period), foldedRowsMax);
  for (const { key, value } of found) {
    rows.replace(key, value, undefined);
    const row = JSON.parse(value.toString("utf8")) as EgressRow;
    add(rows, index, into, periodAt(into, periodStartMs(kind, period)), row);
  }
  const left = (counts[period] ?? 0) - found.length;
  if (left > 0 && found.length === foldedRowsMax) counts[period] = left;
  else delete counts[period];
}

/** Removes two for each one added, so that old meters shrink in number. */
function forgetMeters(rows: RowTable, index: LedgerIndex, nowMs: number): void {
  const from = Buffer.concat([meterPrefix, Buffer.from(index.sweptTo)]);
  const found = rows.list(meterPrefix, 3, from);
  for (const { key, value } of found.slice(0, 2)) {
    const { heardMs } = JSON.parse(value.toString("utf8")) as MeterRow;
    if (nowMs - heardMs > meterKeptMs) rows.replace(key, value, undefined);
  }
  index.sweptTo = found[2]?.key.toString("utf8", meterPrefix.length) ?? "";
}
