import assert from "node:assert/strict";
import { test } from "node:test";
import { startChart } from "./start-chart.ts";

const oneNode = "| One node | 5 s | s5cmd: 4 s | 1.25 | 3 | `start --only files`: `files` |";
const streamed = "| Streamed | 10 s | s5cmd: 40 s | 0.25 | 3 | `start --only streamed`: `streamed` |";

test("the chart has the starts that the page has, with heights in proportion to their times", () => {
  assert.doesNotMatch(startChart(oneNode), /streamed/);
  const svg = startChart(`${oneNode}\n${streamed}`);
  assert.match(svg, /streamed/);
  const heights = Array.from(svg.matchAll(/<rect [^>]*height="([\d.]+)"/g), ([, height]) => Number(height)).slice(2);
  assert.deepEqual(
    heights.map((height) => Math.round((40 * height) / Math.max(...heights))),
    [5, 4, 10, 40],
  );
});

test("a start without both times in seconds is an error, not an empty bar", () => {
  assert.throws(() => startChart(oneNode.replace("s5cmd: 4 s", "s5cmd")), /files needs two times/);
  assert.throws(() => startChart(oneNode.replace("5 s", "5 ms")), /"5 ms"/);
  assert.throws(() => startChart(""), /no row/);
});
