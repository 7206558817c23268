/**
 * The egress ledger: rows by hour, later rolled up by day and month (`apply/egress.ts`). For each meter it also stores
 * the last recorded report, so that retries count once, and the budget reservations.
 */

import { type EgressAmounts, type EgressSubject, egressSubjectNames } from "../base/egress/egress.ts";
import { type PeriodKind, periodAt, periodStartMs } from "../base/egress/periods.ts";
import type { BudgetReservation } from "./command.ts";
import { hashBytes, hashHigh, hashLow } from "./hash.ts";
import { egressPrefix } from "./keys.ts";
import type { RowTable } from "./row-table.ts";

export const periodKinds: readonly PeriodKind[] = ["hour", "day", "month"];

/** Row counts per period, and other summaries that spare `apply/egress.ts` a full scan. */
export type LedgerIndex = {
  readonly rows: { readonly [K in PeriodKind]: { [period: number]: number } };
  /** Where the sweep for expired meters continues. */
  sweptTo: string;
};

export type LedgerRow = EgressSubject & EgressAmounts & { readonly kind: PeriodKind; readonly startMs: number };

/** The last report of a meter that is in the ledger. */
export type MeterRow = { readonly sequence: number; readonly heardMs: number };

const letters = { hour: "h", day: "d", month: "m" } as const;
export const meterPrefix = part("r");
export const reservationPrefix = part("a");
export const ledgerIndexKey = part("i");
const periodBytes = 6;

function part(letter: string): Buffer {
  return Buffer.concat([egressPrefix, Buffer.from(letter)]);
}

export function meterKey(meter: string): Buffer {
  return Buffer.concat([meterPrefix, Buffer.from(meter)]);
}

export function reservationKey({ budget, meter }: Pick<BudgetReservation, "budget" | "meter">): Buffer {
  return Buffer.concat([reservationPrefix, Buffer.from(`${budget}\0${meter}`)]);
}

export function periodKey(kind: PeriodKind, period: number): Buffer {
  const key = Buffer.alloc(2 + periodBytes);
  part(letters[kind]).copy(key);
  key.writeUIntBE(period, 2, periodBytes);
  return key;
}

/**
 * Subjects may be longer than a key, so the key has their hash. A 64-bit collision would merge two rows, and all totals
 * would still be right.
 */
export function ledgerKey(kind: PeriodKind, period: number, subject: EgressSubject): Buffer {
  const text = Buffer.from(JSON.stringify(egressSubjectNames.map((name) => subject[name])));
  hashBytes(text, 0, text.length, 0);
  const hash = Buffer.alloc(8);
  hash.writeInt32BE(hashHigh, 0);
  hash.writeInt32BE(hashLow, 4);
  return Buffer.concat([periodKey(kind, period), hash]);
}

export function readIndex(rows: RowTable): LedgerIndex {
  const row = rows.get(ledgerIndexKey);
  return row === undefined
    ? { rows: { hour: {}, day: {}, month: {} }, sweptTo: "" }
    : (JSON.parse(row.toString("utf8")) as LedgerIndex);
}

export class Ledger {
  readonly #rows: RowTable;

  constructor(rows: RowTable) {
    this.#rows = rows;
  }

  /** Rows of all periods that overlap [`sinceMs`, `untilMs`). For old data these are whole days or months. */
  *between(sinceMs: number, untilMs: number): Generator<LedgerRow, void> {
    for (const kind of periodKinds) {
      const all = periodKey(kind, 0).subarray(0, 2);
      const first = periodKey(kind, Math.max(0, periodAt(kind, sinceMs)));
      for (const { key, value } of this.#rows.list(all, Number.POSITIVE_INFINITY, first)) {
        const startMs = periodStartMs(kind, key.readUIntBE(2, periodBytes));
        if (startMs >= untilMs) break;
        yield { kind, startMs, ...(JSON.parse(value.toString("utf8")) as EgressSubject & EgressAmounts) };
      }
    }
  }

  /** The last report of this meter that is in the ledger; 0: none. */
  reported(meter: string): number {
    return readMeter(this.#rows, meter)?.sequence ?? 0;
  }

  /** The meters' reservations of budgets. */
  reservations(): BudgetReservation[] {
    return this.#rows
      .list(reservationPrefix, Number.POSITIVE_INFINITY)
      .map(({ value }) => JSON.parse(value.toString("utf8")) as BudgetReservation);
  }
}

export function readMeter(rows: RowTable, meter: string): MeterRow | undefined {
  const row = rows.get(meterKey(meter));
  return row === undefined ? undefined : (JSON.parse(row.toString("utf8")) as MeterRow);
}
