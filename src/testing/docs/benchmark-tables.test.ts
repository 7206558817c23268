import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import {
  benchmarksPage,
  commandsOf,
  fillRows,
  measuredRow,
  ratioOf,
  rowsOf,
  type ShownResult,
} from "./benchmark-tables.ts";

const page = [
  "| One stream | 1 B/s | nginx: 2 B/s | 0.50 | `read --quick`: `bytes_per_s` |",
  "| With TLS | | s3:// relay | | `cpu` of `tls` |",
  "| Creates | 5/s | | | `meta`: `creates_per_s` |",
].join("\n");

const stream = { metric: "bytes_per_s", unit: "B/s", runs: 3 };
const results: ShownResult[] = [
  { ...stream, system: "headpond", value: 1_004_900_000, range: [9e8, 1.2e9] },
  { ...stream, system: "nginx", value: 250_000_000, range: [2e8, 3e8] },
  { system: "tls", metric: "cpu", unit: "s/GB", value: 3, range: [3, 3], runs: 5 },
  { system: "s3:// relay", metric: "cpu", unit: "s/GB", value: 2.4, range: [-1, 3], runs: 4 },
  { system: "headpond", metric: "creates_per_s", unit: "1/s", value: 36_712, range: [30_000, 40_000], runs: 3 },
];

test("rows get their results and ranges, and the ratio of the printed values", () => {
  assert.deepEqual(commandsOf(page), ["read --quick", "meta"]);
  const { text } = fillRows(page, () => results);
  assert.deepEqual(text.split("\n"), [
    "| One stream | 1 GB/s (0.9–1.2) | nginx: 250 MB/s (200–300) | 4.00 | `read --quick`: `bytes_per_s` |",
    "| With TLS | 3 s/GB | s3:// relay: 2.4 s/GB (-1 to 3) | 1.25 | `cpu` of `tls` |",
    "| Creates | 36,700/s (30,000–40,000) | | | `meta`: `creates_per_s` |",
  ]);
  assert.deepEqual(
    fillRows(text, () => results),
    { text, problems: [] },
  );
});

test("a row becomes empty unless both systems have three runs and a range, and the other rows are filled", () => {
  for (const system of ["headpond", "nginx"]) {
    const others = results.filter((each) => each.system !== system || each.metric !== stream.metric);
    for (const own of [
      [],
      [{ ...stream, system, value: 1, runs: 2, range: [1, 1] as const }],
      [{ ...stream, system, value: 1 }],
    ]) {
      const { text, problems } = fillRows(page, () => [...others, ...own]);
      assert.match(problems.join("\n"), new RegExp(`^.*(no result for|no range for|needs 3 runs of) ${system}.*$`));
      assert.ok(text.startsWith("| One stream | | nginx | | `read"), text);
      assert.throws(() => measuredRow(text, "read", "bytes_per_s"), /no figure/);
      assert.equal(measuredRow(text, "read", "cpu").value, "3 s/GB");
    }
  }
});

test("every published ratio follows from its row", () => {
  const published = readFileSync(benchmarksPage, "utf8");
  const rows = rowsOf(published);
  assert.equal(rows.length, published.match(/^\| (?!Figure )/gm)?.length, "a row is malformed");
  for (const { source, value, referenceValue, ratio } of rows.filter((row) => row.value !== "")) {
    assert.equal(ratio, referenceValue === undefined ? "" : ratioOf(value, referenceValue), source);
  }
});
