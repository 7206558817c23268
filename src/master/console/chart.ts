/** Draws the cluster's history in SVG: throughput as stacked areas, hit rate and pod wait time as lines. */

import type { ThroughputSample } from "../../base/status/summaries.ts";
import { formatBytes } from "../../base/units.ts";
import { duration, empty } from "./components.ts";
import { type Html, html } from "./html.ts";

const width = 1000;
const height = 100;
/** A longer history is thinned to about this many points, keeping each interval's peak. */
const pointsMax = 300;
/** A young history still gets this much of the time axis. */
const spanMsMin = 60_000;
/** The time axis takes the first interval that gives at most `ticksMax` labels. */
const tickSeconds = [20, 60, 120, 300, 600, 900];
const ticksMax = 5;
/** Columns that show their values under the pointer. */
const readoutsMax = 60;

export function throughputChart(samples: readonly ThroughputSample[], nowMs: number): Html {
  const [first] = samples;
  if (first === undefined) return empty("This master has no samples yet.");
  const totalOf = ({ originRate, peerRate }: ThroughputSample): number => originRate + peerRate;
  const peakOf = (group: readonly ThroughputSample[]): ThroughputSample =>
    group.reduce((peak, sample) => (totalOf(sample) >= totalOf(peak) ? sample : peak));
  const step = Math.ceil(samples.length / pointsMax);
  const points = [...Map.groupBy(samples, (_, i) => Math.floor(i / step)).values()].map(peakOf);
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
  const readouts = [
    ...Map.groupBy(points, (_, i) => Math.floor(i / Math.ceil(points.length / readoutsMax))).values(),
  ].map((group, i, all) => {
    const { timeMs, originRate, peerRate } = peakOf(group);
    const left = xOf(group[0]?.timeMs ?? nowMs);
    const right = xOf(all[i + 1]?.[0]?.timeMs ?? nowMs);
    const text = `${clockTime(timeMs, true)} UTC: ${rate(peerRate)} from peers, ${rate(originRate)} from origins`;
    return html`<rect class="readout" x="${left}" width="${Math.max(0, Number(right) - Number(left)).toFixed(1)}" height="${height}"><title>${text}</title></rect>`;
  });
  const last = samples.at(-1) ?? first;
  const span = duration(spanMs / 1000);
  return html`<figure class="chart">
<div class="axis" aria-hidden="true"><span>${rate(top)}</span><span>${rate(top / 2)}</span><span>0</span></div>
<svg viewBox="0 0 ${width} ${height}" preserveAspectRatio="none" role="img" aria-label="Throughput in the last ${span}, with a peak of ${rate(peak)}">
<path class="grid" d="M0 0H${width}M0 ${height / 2}H${width}M0 ${height}H${width}"/>${series("peers", totalOf)}${series("origin", ({ originRate }) => originRate)}${readouts}</svg>${timeAxis(nowMs, spanMs)}
<figcaption><span class="legend"><span class="key peers">From peers ${rate(last.peerRate)}</span><span class="key origin">From origins ${rate(last.originRate)}</span></span><span>Times in UTC</span></figcaption></figure>`;
}

export function hitRateChart(samples: readonly ThroughputSample[], nowMs: number): Html {
  return lineChart(samples, nowMs, {
    name: "Bytes served from the cache",
    none: "No worker has served a read in this period. Engines read exported files and volumes directly from disk.",
    measure: ({ hitRatio }) => hitRatio,
    worst: Math.min,
    topFor: () => 1,
    format: (ratio) => `${Math.floor(100 * ratio)}%`,
  });
}

export function podWaitChart(samples: readonly ThroughputSample[], nowMs: number): Html {
  return lineChart(samples, nowMs, {
    name: "Longest wait for a volume",
    none: "This master has no history of pods. The controller reports them to the leader.",
    measure: ({ podWaitMs }) => podWaitMs,
    worst: Math.max,
    // An even number of minutes gives round labels.
    topFor: (peakMs) => 120_000 * Math.max(1, Math.ceil(peakMs / 120_000)),
    format: (ms) => (ms === 0 ? "0" : duration(ms / 1000)),
  });
}

type Line = {
  readonly name: string;
  /** Shown instead of a chart without values. */
  readonly none: string;
  /** Undefined leaves a gap. */
  readonly measure: (sample: ThroughputSample) => number | undefined;
  /** Chooses the value that stands for an interval. */
  readonly worst: (...values: number[]) => number;
  readonly topFor: (peak: number) => number;
  readonly format: (value: number) => string;
};

function lineChart(samples: readonly ThroughputSample[], nowMs: number, line: Line): Html {
  const { name, measure, worst, format } = line;
  const step = Math.ceil(samples.length / readoutsMax);
  const spanMs = Math.max(spanMsMin, nowMs - (samples[0]?.timeMs ?? nowMs));
  const xOf = (timeMs: number): number => Math.round(width * (1 - (nowMs - timeMs) / spanMs));
  const intervals = [...Map.groupBy(samples, (_, i) => Math.floor(i / step)).values()].flatMap((group, i, all) => {
    const values = group.flatMap((sample) => measure(sample) ?? []);
    const startMs = group[0]?.timeMs ?? nowMs;
    const endMs = all[i + 1]?.[0]?.timeMs ?? nowMs;
    return values.length === 0 ? [] : { startMs, left: xOf(startMs), right: xOf(endMs), value: worst(...values) };
  });
  if (intervals.length === 0) return empty(line.none);
  const values = intervals.map(({ value }) => value);
  const top = line.topFor(Math.max(...values));
  const steps = intervals.map(({ left, right, value }, i) => {
    const move = intervals[i - 1]?.right === left ? "L" : "M";
    return `${move}${left} ${(height * (1 - value / top)).toFixed(1)}H${right}`;
  });
  const readouts = intervals.map(
    ({ startMs, left, right, value }) =>
      html`<rect class="readout" x="${left}" width="${Math.max(0, right - left)}" height="${height}"><title>${clockTime(startMs, true)} UTC: ${format(value)}</title></rect>`,
  );
  const last = samples.at(-1);
  const current = last && measure(last);
  return html`<figure class="chart">
<div class="axis" aria-hidden="true"><span>${format(top)}</span><span>${format(top / 2)}</span><span>0</span></div>
<svg viewBox="0 0 ${width} ${height}" preserveAspectRatio="none" role="img" aria-label="${name} in the last ${duration(spanMs / 1000)}: ${format(worst(...values))} at worst">
<path class="grid" d="M0 0H${width}M0 ${height / 2}H${width}M0 ${height}H${width}"/><path class="line peers" d="${steps.join("")}"/>${readouts}</svg>${timeAxis(nowMs, spanMs)}
<figcaption><span class="legend"><span class="key peers">${name}${current === undefined ? "" : `: ${format(current)}`}</span></span><span>Times in UTC</span></figcaption></figure>`;
}

/** Clock times, which an engineer can compare with logs and alerts. */
function timeAxis(nowMs: number, spanMs: number): Html {
  const stepMs = 1000 * (tickSeconds.find((seconds) => spanMs / (1000 * seconds) <= ticksMax) ?? 3600);
  const labels = Array.from({ length: ticksMax }, (_, i) => nowMs - (nowMs % stepMs) - i * stepMs)
    .filter((timeMs) => nowMs - timeMs <= spanMs)
    .map((timeMs) => {
      const percent = 100 * (1 - (nowMs - timeMs) / spanMs);
      const x = `${percent.toFixed(1)}%`;
      const anchor = percent > 94 ? "end" : "middle";
      return html`<line class="grid" x1="${x}" x2="${x}" y2="5"/><text x="${x}" y="18" text-anchor="${anchor}">${clockTime(timeMs, stepMs < 60_000)}</text>`;
    });
  return html`<svg class="times" aria-hidden="true">${labels}</svg>`;
}

function clockTime(timeMs: number, withSeconds: boolean): string {
  return new Date(timeMs).toISOString().slice(11, withSeconds ? 19 : 16);
}

export function rate(bytesPerSecond: number): string {
  return `${formatBytes(Math.round(bytesPerSecond))}/s`;
}
