/** Egress reports for spreadsheets. */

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
  const cell = (row: Row, name: (typeof names)[number]): string => {
    const value = row[name] ?? "";
    return quoted(name === "period" ? value.replace(/^(.*)T(\d\d)Z$/, "$1 $2:00") : value);
  };
  const lines = [
    [...names, ...sums].join(","),
    ...rows.map((row) => [...names.map((name) => cell(row, name)), ...sums.map((name) => row[name] ?? 0)].join(",")),
  ];
  return `\ufeff${lines.join("\r\n")}\r\n`;
}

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

/** Escapes text that a spreadsheet would evaluate as a formula. */
function quoted(text: string): string {
  const plain = /^[=+\-@\t\r]/.test(text) ? `'${text}` : text;
  return /[",\r\n]/.test(plain) ? `"${plain.replaceAll('"', '""')}"` : plain;
}
