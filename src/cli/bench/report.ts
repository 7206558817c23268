/** Prints the plan and the results of a benchmark as text. */

import { formatDollars } from "../../base/egress/price-input.ts";
import { describeUnpricedLink } from "../../base/egress/unpriced.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import type { Output } from "../core/output.ts";
import type { Measurements } from "./measure.ts";
import { type BenchOptions, type BenchPlan, rangeBytes, sum } from "./plan.ts";
import type { Verdict } from "./verdict.ts";

export function describePrice({ price }: BenchPlan): string {
  if (!price.isKnown) return price.total === 0 ? "unknown" : `unknown, of which ${formatDollars(price.total)} is known`;
  return price.total === 0 ? formatDollars(0) : `up to ${formatDollars(price.total)}`;
}

export function showPlan(output: Output, plan: BenchPlan, options: BenchOptions): void {
  const { workers, parts, links, origin, load, price } = plan;
  const facts: [string, string][] = [];
  const add = (label: string, text: string, dollars = 0): void =>
    void facts.push([label, dollars === 0 ? text : `${text}: ${formatDollars(dollars)}`]);
  const tls = workers.some(({ hasTls }) => hasTls) ? ", with TLS" : "";
  add("workers", `${workers.length}${tls}`);
  if (parts.includes("disk"))
    add("disk", `write and read up to ${formatBytes(options.bytesMax)} in each cache directory`);
  if (parts.includes("link")) {
    add("link", links.length === 0 ? "no two workers share a region" : formatCount(links.length, "link"), price.link);
  }
  if (origin.length > 0) {
    const bytes = sum(origin.map(({ ranges }) => rangeBytes(ranges)));
    add("origin", `read up to ${formatBytes(bytes)} on ${formatCount(origin.length, "worker")}`, price.origin);
  }
  if (load !== undefined) {
    const afterwards = options.keepsModel ? "keep it" : "free it";
    add("load", `${load.path}, ${formatBytes(load.bytes)}, then ${afterwards}`, price.load);
  }
  add("egress", describePrice(plan));
  output.facts(facts);
  for (const link of load?.unpriced ?? []) output.line(describeUnpricedLink(link));
}

export function showResults(output: Output, { disks, links, origin, load }: Measurements, verdict: Verdict): void {
  const section = <Row>(rows: readonly Row[], columns: Readonly<Record<string, (row: Row) => string>>): void => {
    if (rows.length === 0) return;
    output.line();
    output.table(
      rows,
      Object.entries(columns).map(([title, value]) => ({ title, value })),
    );
  };
  section(disks, {
    WORKER: ({ worker }) => worker,
    DISK: ({ path = "" }) => path,
    READ: ({ readBytesPerSecond }) => rate(readBytesPerSecond),
    WRITE: ({ writeBytesPerSecond, error }) => error ?? rate(writeBytesPerSecond),
  });
  section(links, {
    FROM: ({ from }) => from,
    TO: ({ to }) => to,
    LINK: ({ bytesPerSecond = 0, error }) => error ?? `${rate(bytesPerSecond)} (${gigabits(bytesPerSecond)})`,
  });
  section(origin, {
    WORKER: ({ worker }) => worker,
    "FIRST BYTE": ({ firstByteMs }) => (firstByteMs === undefined ? "-" : formatDuration(firstByteMs)),
    ORIGIN: ({ bytesPerSecond, isCpuBound, isRateLimited, error }) =>
      error ?? `${rate(bytesPerSecond)}${isRateLimited ? " (rate-limited)" : isCpuBound ? " (limited by CPU)" : ""}`,
  });
  if (load !== undefined) {
    const { bytes, seconds, bytesPerSecond, state, error } = load;
    const speed = `${formatBytes(bytes)} in ${formatDuration(seconds * 1000)}, ${rate(bytesPerSecond)} per worker`;
    output.line();
    output.line(error === undefined ? `load ${state}: ${speed}` : `load ${state}: ${error}`);
  }
  section(verdict.resources, {
    RESOURCE: ({ name }) => name,
    WORKER: ({ worker = "-" }) => worker,
    ALLOWS: ({ bytesPerSecond }) => rate(bytesPerSecond),
    "USED BY LOAD": ({ utilization }) => (utilization === undefined ? "-" : `${Math.round(utilization * 100)} %`),
  });
  output.line();
  output.line(output.bold(verdict.advice));
}

function rate(bytesPerSecond: number | undefined): string {
  return bytesPerSecond === undefined ? "-" : `${formatBytes(bytesPerSecond)}/s`;
}

function gigabits(bytesPerSecond: number): string {
  return `${Number(((bytesPerSecond * 8) / 1e9).toPrecision(3))} Gbit/s`;
}
