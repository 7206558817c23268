/** Charts the distribution benchmark: each system's load time relative to the minimum that the links allow. */

import { type BarChart, barChart } from "../../src/testing/bar-chart.ts";
import type { Result } from "./benchmark.ts";

const systems = [
  { system: "headpond", label: "Headpond" },
  { system: "bittorrent", label: "BitTorrent (libtorrent)" },
  { system: "direct", label: "a curl for each machine" },
] as const;

/** From results with metrics `efficiency_*`; others are passed over. */
export function distributionChart(results: readonly Result[]): string {
  const cases: readonly (readonly [metric: string, label: string])[] = [
    ["efficiency_8", "8 machines"],
    ["efficiency_16", "16 machines"],
    ["efficiency_32", "32 machines"],
  ];
  const groups = cases.flatMap(([metric, label]) => {
    const of = (system: string): number | undefined => {
      const value = results.find((result) => result.metric === metric && result.system === system)?.value;
      return value === undefined ? undefined : 1 / value;
    };
    const values = systems.map(({ system }) => of(system));
    return values.every((value) => value === undefined) ? [] : [{ label, values }];
  });
  const chart: BarChart = {
    title: "A cold file on all machines: time of the slowest one",
    unit: "1 = as long as the links need",
    series: systems.map(({ label }) => label),
    groups,
  };
  return barChart(chart);
}
