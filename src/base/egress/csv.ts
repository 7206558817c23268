/** Egress reports for spreadsheets. */

import { stringify } from "csv-stringify/sync";
import type { EgressGrouping, EgressStatement } from "./egress.ts";

type Row = EgressStatement["rows"][number];

/** Formats RFC 4180 CSV, with the byte order mark and time format that spreadsheets need. */
export function csvOf({ rows }: EgressStatement, by: readonly EgressGrouping[]): string {
  const names = by.flatMap((group) => csvFields[group]);
  const sums = [
    "bytes",
    "dollars",
    "copyBytes",
    "copyDollars",
    "savedDollars",
    "encodingSavedBytes",
    "encodingSavedDollars",
    "localBytes",
  ] as const;
  const cell = (row: Row, name: (typeof names)[number]): string | undefined =>
    name === "period" ? row.period?.replace(/^(.*)T(\d\d)Z$/, "$1 $2:00") : row[name];
  const records = rows.map((row) => [...names.map((name) => cell(row, name)), ...sums.map((name) => row[name] ?? 0)]);
  return stringify([[...names, ...sums], ...records], spreadsheet);
}

const spreadsheet = { bom: true, record_delimiter: "windows", quote_record_delimiter: true, escape_formulas: true };

const csvFields = {
  mount: ["mount"],
  model: ["model", "version"],
  place: ["from", "to"],
  store: ["store"],
  way: ["way"],
  hour: ["period"],
  day: ["period"],
  month: ["period"],
} as const satisfies Record<EgressGrouping, readonly (keyof Row)[]>;
