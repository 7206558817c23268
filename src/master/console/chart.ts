/** Draws the cluster's throughput over time as a stacked area chart in SVG. */

import type { ThroughputSample } from "../../base/status/summaries.ts";
import { formatBytes } from "../../base/units.ts";
import { duration, empty } from "./components.ts";
import { type Html, html } from "./html.ts";

const [width, height] = [1000, 100];
/** A longer history is thinned to about this many points, keeping each interval's peak. */
const pointsMax = 300;
/** A young history still gets this much of the time axis. */
const spanMsMin = 60_000;

export function throughputChart(samples: readonly ThroughputSample[], nowMs: number): Html {
  const [first] = samples;
  if (first === undefined) return empty("This master has no samples yet.");
  const totalOf = ({ originRate, peerRate }: ThroughputSample): number => originRate + peerRate;
  const step = Math.ceil(samples.length / pointsMax);
  const points = [...Map.groupBy(samples, (_, i) => Math.floor(i / step)).values()].map((group) =>
    group.reduce((peak, sample) => (totalOf(sample) >= totalOf(peak) ? sample : peak)),
  );
  const peak = Math.max(...points.map(totalOf));
  // A power of two gives round labels in binary units.
  const top = 2 ** Math.ceil(Math.log2(Math.max(peak * 1.05, 2 ** 20)));
  const spanMs = Math.max(spanMsMin, nowMs - first.timeMs);
  const xOf = (timeMs: number): string => (width * (1 - (nowMs - timeMs) / spanMs)).toFixed(1);
  const series = (name: string, valueOf: (sample: ThroughputSample) => number): Html => {
    const heights = points.map((sample) => (height * (1 - valueOf(sample) / top)).toFixed(1));
    const line = `${points.map(({ timeMs }, i) => `${xOf(timeMs)},${heights[i]}`).join(" ")} ${width},${heights.at(-1)}`;
    return html`<polygon class="area ${name}" points="${xOf(points[0]?.timeMs ?? nowMs)},${height} ${line} ${width},${height}"/><polyline class="line ${name}" points="${line}"/>`;
  };
  const last = samples.at(-1) ?? first;
  const span = duration(spanMs / 1000);
  return html`<figure class="chart">
<div class="axis" aria-hidden="true"><span>${rate(top)}</span><span>${rate(top / 2)}</span><span>0</span></div>
<svg viewBox="0 0 ${width} ${height}" preserveAspectRatio="none" role="img" aria-label="Throughput in the last ${span}, with a peak of ${rate(peak)}">
<path class="grid" d="M0 0H${width}M0 ${height / 2}H${width}M0 ${height}H${width}"/>${series("peers", totalOf)}${series("origin", ({ originRate }) => originRate)}</svg>
<figcaption><span>${span} ago</span><span class="legend"><span class="key peers">From peers ${rate(last.peerRate)}</span><span class="key origin">From origins ${rate(last.originRate)}</span></span><span>now</span></figcaption></figure>`;
}

export function rate(bytesPerSecond: number): string {
  return `${formatBytes(Math.round(bytesPerSecond))}/s`;
}
