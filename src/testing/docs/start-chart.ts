/** Draws the README's chart of start times from the rows of docs/benchmarks.md. */

import { barChart } from "../bar-chart.ts";
import { measuredRow, medianOf } from "./benchmark-tables.ts";

/** The label, benchmark, metric and reference of each pair of bars. */
const starts = [
  ["First token, cold node\ntransformers, 269 MB, slow link", "first-token", "transformers_equal", "s5cmd"],
  ["One cold node\n2 GiB by HTTPS", "start", "files_https", "s5cmd"],
  ["Eight cold nodes\n96 MiB, bucket of 20 MB/s", "start", "eight_nodes", "s5cmd"],
  ["A second start on a node\n2 GiB", "start", "files_https_second_pod", "s5cmd"],
  ["Next checkpoint at a site\n2 % of 269 MB new, 10 MB/s", "encoding", "seconds_next_checkpoint", "curl"],
] as const;

export function startChart(page: string): string {
  const groups = starts.map(([label, benchmark, metric, reference]) => {
    const { value, referenceValue = "" } = measuredRow(page, benchmark, metric, reference);
    return { label, values: [value, referenceValue].map((cell) => secondsOf(medianOf(cell), metric)) };
  });
  return barChart({
    title: "How soon does my engine have its weights?",
    unit: "seconds; lower is better",
    series: ["With Headpond", "Without: each pod downloads them (s5cmd; curl between sites)"],
    groups,
  });
}

function secondsOf(cell: string, metric: string): number {
  const [, digits] = /^([\d,.]+) s$/.exec(cell.trim()) ?? [];
  if (digits === undefined)
    throw new Error(`docs/benchmarks.md: the row of ${metric} needs two times in seconds, but has "${cell.trim()}"`);
  return Number(digits.replaceAll(",", ""));
}
