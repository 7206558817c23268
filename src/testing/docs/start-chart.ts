/** Draws the README's chart of start times from the rows of the benchmark `start` in docs/benchmarks.md. */

import { barChart } from "../bar-chart.ts";
import { benchmarkOf, rowsOf } from "./benchmark-tables.ts";

/** The metrics to show, in order. One that the page lacks is left out. */
const labels = {
  files: "1 cold node,\nas files",
  streamed: "1 cold node,\nstreamed",
  files_sha256: "1 cold node; only\nHeadpond checks SHA-256",
  restart: "Already on disk,\nafter a restart",
};

export function startChart(page: string): string {
  const rows = rowsOf(page).filter(({ command }) => benchmarkOf(command) === "start");
  const groups = Object.entries(labels).flatMap(([metric, label]) => {
    const row = rows.find((each) => each.metric === metric);
    if (row === undefined) return [];
    return [{ label, values: [row.value, row.referenceValue ?? ""].map((cell) => secondsOf(cell, metric)) }];
  });
  if (groups.length === 0) throw new Error("docs/benchmarks.md has no row of the benchmark `start`");
  return barChart({
    title: "Seconds until a program has read the weights (lower is better)",
    unit: "seconds",
    series: ["With Headpond", "Without: s5cmd from the bucket, or cat from the disk"],
    groups,
  });
}

function secondsOf(cell: string, metric: string): number {
  const [, digits] = /^([\d,.]+) s$/.exec(cell.trim()) ?? [];
  if (digits === undefined)
    throw new Error(`docs/benchmarks.md: the row of ${metric} needs two times in seconds, but has "${cell.trim()}"`);
  return Number(digits.replaceAll(",", ""));
}
