import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { benchmarksPage, commandsOf, fillRows, measuredRow, ratioOf, rowsOf, runsMin } from "./benchmark-tables.ts";

const page = [
  "| One stream | 1 B/s | nginx: 2 B/s | 0.50 | 9 | `read --quick`: `bytes_per_s` |",
  "| With TLS | | s3:// relay | | | `read --quick`: `cpu` of `tls` |",
  "| Creates | 5/s | | | 3 | `meta`: `creates_per_s` |",
].join("\n");

const stream = { metric: "bytes_per_s", unit: "B/s", runs: 3 };
const results = [
  { ...stream, system: "headpond", value: 1_004_900_000 },
  { ...stream, system: "nginx", value: 250_000_000 },
  { system: "tls", metric: "cpu", unit: "s/GB", value: 3, runs: 5 },
  { system: "s3:// relay", metric: "cpu", unit: "s/GB", value: 2.4, runs: 4 },
  { system: "headpond", metric: "creates_per_s", unit: "1/s", value: 36_712, runs: 3 },
];

test("rows get their results, and the ratio of the printed values", () => {
  assert.deepEqual(commandsOf(page), ["read --quick", "meta"]);
  const { text } = fillRows(page, () => results);
  assert.deepEqual(text.split("\n"), [
    "| One stream | 1 GB/s | nginx: 250 MB/s | 4.00 | 3 | `read --quick`: `bytes_per_s` |",
    "| With TLS | 3 s/GB | s3:// relay: 2.4 s/GB | 1.25 | 4 | `read --quick`: `cpu` of `tls` |",
    "| Creates | 36,700/s | | | 3 | `meta`: `creates_per_s` |",
  ]);
  assert.deepEqual(
    fillRows(text, () => results),
    { text, problems: [] },
  );
});

test("a row becomes empty unless both systems have three runs, and the other rows are filled", () => {
  for (const system of ["headpond", "nginx"]) {
    const others = results.filter((each) => each.system !== system || each.metric !== stream.metric);
    for (const own of [[], [{ ...stream, system, value: 1, runs: 2 }]]) {
      const { text, problems } = fillRows(page, () => [...others, ...own]);
      assert.match(problems.join("\n"), new RegExp(`^.*(no result for|needs 3 runs of) ${system}.*$`));
      assert.ok(text.startsWith("| One stream | | nginx | | | `read"), text);
      assert.throws(() => measuredRow(text, "read", "bytes_per_s"), /no figure/);
      assert.equal(measuredRow(text, "read", "cpu").value, "3 s/GB");
    }
  }
});

test("every published figure has three runs, and its ratio follows from its row", () => {
  const published = readFileSync(benchmarksPage, "utf8");
  const rows = rowsOf(published);
  assert.equal(rows.length, published.match(/^\| (?!Figure )/gm)?.length, "a row is malformed");
  for (const { source, value, referenceValue, ratio, runs } of rows.filter((row) => row.value !== "")) {
    assert.ok(Number(runs) >= runsMin, source);
    assert.equal(ratio, referenceValue === undefined ? "" : ratioOf(value, referenceValue), source);
  }
});
