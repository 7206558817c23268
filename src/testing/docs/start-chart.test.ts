import assert from "node:assert/strict";
import { test } from "node:test";
import { startChart } from "./start-chart.ts";

const page = [
  "| Token | 15 s | s5cmd: 20 s | 0.75 | `first-token`: `transformers_equal` |",
  "| One node | 5 s (4–9) | s5cmd: 4 s (3–5) | 1.25 | `start --only files_https`: `files_https` |",
  "| Second pod | 2 s | cat: 1 s | 2.00 | `files_https_second_pod` |",
  "| The same | 2 s | s5cmd: 4 s | 0.50 | `files_https_second_pod` |",
  "| Eight | 10 s | s5cmd: 40 s | 0.25 | `start --only eight_nodes`: `eight_nodes` |",
  "| Checkpoint | 3 s | curl: 30 s | 0.10 | `encoding`: `seconds_next_checkpoint` |",
].join("\n");

test("the chart compares each start with a download, with heights in proportion to their times", () => {
  const svg = startChart(page);
  const heights = Array.from(svg.matchAll(/<rect [^>]*height="([\d.]+)"/g), ([, height]) => Number(height)).slice(2);
  assert.deepEqual(
    heights.map((height) => Math.round((40 * height) / Math.max(...heights))),
    [15, 20, 5, 4, 10, 40, 2, 4, 3, 30],
  );
});

test("a start without both times in seconds is an error, not an empty bar", () => {
  assert.throws(() => startChart(page.replace("s5cmd: 4 s (3–5)", "s5cmd")), /files_https needs two times/);
  assert.throws(() => startChart(page.replace("| 5 s", "| 5 ms")), /"5 ms"/);
  assert.throws(() => startChart(""), /no figure/);
});
