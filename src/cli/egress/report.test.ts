import assert from "node:assert/strict";
import { test } from "node:test";
import { csvOf } from "../../base/egress/csv.ts";
import type { EgressStatement } from "../../base/egress/egress.ts";
import { parseGroups } from "./report.ts";

const sums = { bytes: 1_500_000_000, dollars: 0.135, copyBytes: 0, copyDollars: 0, savedDollars: -0.135 };

function csvRows(rows: EgressStatement["rows"], by: Parameters<typeof csvOf>[1]): string[] {
  const text = csvOf({ sinceMs: 0, untilMs: 1, rows, total: sums }, by);
  assert.ok(text.startsWith("\ufeff") && text.endsWith("\r\n"));
  return text.slice(1, -2).split("\r\n");
}

test("CSV output has full names, spreadsheet-compatible times, and no formulas", () => {
  assert.deepEqual(csvRows([{ ...sums, period: "2026-12-22T14Z", startMs: 0 }], ["hour"]), [
    "period,bytes,dollars,copyBytes,copyDollars,savedDollars,encodingSavedBytes,encodingSavedDollars,localBytes",
    "2026-12-22 14:00,1500000000,0.135,0,0,-0.135,0,0,0",
  ]);
  const [, named, formula] = csvRows(
    [
      { ...sums, model: '/m/a "b", c', version: "43e8" },
      { ...sums, model: "=SUM(A1)" },
    ],
    ["model"],
  );
  assert.match(named ?? "", /^"\/m\/a ""b"", c",43e8,/);
  assert.match(formula ?? "", /^'=SUM\(A1\),,/);
  assert.equal(csvRows([], ["place"]).length, 1);
});

test("common spellings of the grouping are accepted", () => {
  assert.deepEqual(parseGroups(" Models, day "), ["model", "day"]);
  assert.deepEqual(parseGroups(""), ["model"]);
  assert.throws(() => parseGroups("week"), { code: "invalid", message: /use mount, model/ });
  assert.throws(() => parseGroups("day,month"), { code: "invalid", message: /use only one of them/ });
});
