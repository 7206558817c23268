import assert from "node:assert/strict";
import { test } from "node:test";
import { commandsOf, fillRows } from "./benchmark-tables.ts";

const page = [
  "| Figure | Headpond | Reference | Ratio | Runs | Benchmark |",
  "|---|---|---|---|---|---|",
  "| One stream | 1 B/s | nginx: 2 B/s | 0.50 | 9 | `read --quick`: `bytes_per_s` |",
  "| With TLS | | s3:// relay | | | `read --quick`: `cpu` of `tls` |",
  "| Creates | 5/s | | | 1 | `meta`: `creates_per_s` |",
].join("\n");

const stream = { metric: "bytes_per_s", unit: "B/s", runs: 3 };
const cpu = { system: "tls", metric: "cpu", unit: "s/GB", value: 3, runs: 5 };
const results = [
  { ...stream, system: "headpond", value: 3_312_000_000 },
  { ...stream, system: "nginx", value: 2_760_000_000 },
  { ...cpu, against: "curl", ratio: 9 },
  { ...cpu, against: "s3:// relay", ratio: 1.25, ratioBetween: [1.2, 1.3] as const },
];

test("a command's rows get its results, with the named reference, and other rows stay", () => {
  assert.deepEqual(commandsOf(page), ["read --quick", "meta"]);
  const filled = fillRows(page, "read --quick", results);
  assert.deepEqual(filled.split("\n").slice(2), [
    "| One stream | 3.31 GB/s | nginx: 2.76 GB/s | 1.20 | 3 | `read --quick`: `bytes_per_s` |",
    "| With TLS | 3 s/GB | s3:// relay: 2.4 s/GB | 1.25 (1.20–1.30) | 5 | `read --quick`: `cpu` of `tls` |",
    "| Creates | 5/s | | | 1 | `meta`: `creates_per_s` |",
  ]);
  assert.equal(fillRows(filled, "read --quick", results), filled);
});

test("a row without a result, or without its reference, is an error", () => {
  assert.throws(() => fillRows(page, "meta", results), /"Creates": .* gave no result for headpond/);
  const alone = results.filter(({ system }) => system !== "nginx");
  assert.throws(() => fillRows(page, "read --quick", alone), /"One stream": .* gave no result for nginx/);
});
