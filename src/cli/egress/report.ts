/** `egress report`: traffic between locations and its cost, as a table, CSV or JSON. */

import type { Command } from "commander";
import { defined } from "../../base/defined.ts";
import { csvOf } from "../../base/egress/csv.ts";
import {
  type EgressGrouping,
  type EgressStatement,
  type EgressSums,
  egressGroupings,
  movedBytes,
} from "../../base/egress/egress.ts";
import { formatDollars } from "../../base/egress/price-input.ts";
import { describeUnpricedLink } from "../../base/egress/unpriced.ts";
import { HeadpondError } from "../../base/errors.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import { parseMoment } from "../../base/moments.ts";
import { parsePath } from "../../base/path.ts";
import { formatBytes } from "../../base/units.ts";
import { leaf } from "../core/command.ts";
import { queryClusters } from "../core/many-clusters.ts";
import type { Column, Output } from "../core/output.ts";
import { egressOfSites, showEgressOfSites, sitesOf } from "../core/site-views.ts";

type Row = EgressStatement["rows"][number];

export function addEgressReport(egress: Command, signal: AbortSignal): void {
  leaf(
    egress,
    "report",
    "Report traffic between locations, its cost and the savings",
    "headpond egress report --by day --since 2026-12 --csv > december.csv",
    { isDefault: true, details: "Savings are relative to every worker downloading its own copy from the under store." },
  )
    .option("--by <groups>", `Comma-separated columns to group by: ${egressGroupings.join(", ")}`, "model")
    .option(
      "--since <time>",
      "Start in UTC: 7d, 2026-12, 2026-12-01 or 2026-12-01T14:00Z (default: start of this month)",
    )
    .option("--until <time>", "End, in the same form; a day or month is included in full (default: now)")
    .option("--path <path>", "Include only models and mounts at or below this path")
    .option("--csv", "Print CSV")
    .run(signal, (context, flags) => {
      const { output, clock } = context;
      const by = parseGroups(String(flags["by"]));
      const moment = (name: "since" | "until", edge: "start" | "end"): number | undefined =>
        flags[name] === undefined ? undefined : parseMoment(String(flags[name]), clock.wallMs(), edge);
      const sinceMs = moment("since", "start");
      const untilMs = moment("until", "end");
      const path = flags["path"] === undefined ? undefined : parsePath(String(flags["path"]));
      const isCsv = flags["csv"] === true;
      if (isCsv && (output.json || context.clusters() !== undefined)) {
        throw new HeadpondError(
          "invalid",
          "--csv needs a single cluster (--cluster NAME), and cannot be combined with --json",
        );
      }
      return queryClusters(context, {
        ask: async (one) => {
          const statement = await one.client().egress.report(
            {
              by,
              ...defined({ sinceMs, untilMs, path }),
            },
            { signal },
          );
          const sites = isCsv ? [] : egressOfSites(await sitesOf(one));
          return { ...statement, ...(sites.length > 0 && { sites }) };
        },
        show: (statement) => {
          if (isCsv) return output.raw(csvOf(statement, by));
          showStatement(output, statement, by);
          showEgressOfSites(context, statement.sites ?? []);
        },
        rows: ({ rows, total }) => (rows.length === 0 ? [total] : rows),
        columns: [...groupColumns(by), ...sumColumns],
        order: (a, b) => b.dollars - a.dollars,
      });
    });
}

export function parseGroups(text: string): readonly EgressGrouping[] {
  const names = text.split(/[\s,]+/).filter((name) => name !== "");
  const groups = names.map((name) => {
    const wanted = name.toLowerCase().replace(/s$/, "");
    const group = egressGroupings.find((each) => each === wanted);
    if (group !== undefined) return group;
    throw new HeadpondError("invalid", `--by ${name}: use ${egressGroupings.join(", ")}, or several with commas`);
  });
  const times = groups.filter((group) => group === "hour" || group === "day" || group === "month");
  if (times.length > 1) throw new HeadpondError("invalid", `--by ${times.join(",")}: use only one of them`);
  return groups.length === 0 ? ["model"] : [...new Set(groups)];
}

const groupTitles = { mount: "MOUNT", store: "STORE", way: "WAY" } as const;

function groupColumns(by: readonly EgressGrouping[]): readonly Column<Row>[] {
  return by.flatMap((group): readonly Column<Row>[] => {
    switch (group) {
      case "hour":
      case "day":
      case "month":
        return [{ title: "TIME (UTC)", value: ({ period = "-" }) => period }];
      case "model":
        return [
          { title: "MODEL", value: ({ model = "-" }) => modelLabel(model) },
          { title: "VERSION", value: ({ version = "-" }) => version.slice(0, 12) },
        ];
      case "place":
        return [
          { title: "FROM", value: ({ from = "-" }) => from },
          { title: "TO", value: ({ to = "-" }) => to },
        ];
      case "mount":
      case "store":
      case "way":
        return [{ title: groupTitles[group], value: (row) => row[group] ?? "-" }];
      default:
        return group satisfies never;
    }
  });
}

const sumColumns: readonly Column<EgressSums>[] = [
  { title: "MOVED", value: (sums) => formatBytes(movedBytes(sums)), align: "right" },
  { title: "LOCAL READS", dropOrder: 1, value: ({ localBytes = 0 }) => formatBytes(localBytes), align: "right" },
  { title: "COST", value: ({ dollars }) => money(dollars), align: "right" },
  { title: "COPIES", dropOrder: 2, value: ({ copyBytes }) => formatBytes(copyBytes), align: "right" },
  { title: "WOULD HAVE COST", dropOrder: 3, value: ({ copyDollars }) => money(copyDollars), align: "right" },
  { title: "SAVED", value: ({ savedDollars }) => money(savedDollars), align: "right" },
];

const encodingColumns: readonly Column<EgressSums>[] = [
  { title: "BY ENCODING", value: ({ encodingSavedDollars = 0 }) => money(encodingSavedDollars), align: "right" },
];

function money(dollars: number): string {
  const text = formatDollars(Math.abs(dollars));
  return dollars < 0 && text !== formatDollars(0) ? `-${text}` : text;
}

function showStatement(output: Output, statement: EgressStatement, by: readonly EgressGrouping[]): void {
  const { rows, total, cutRows = 0, sinceMs, untilMs } = statement;
  const time = `${minute(sinceMs)} to ${minute(untilMs)} UTC`;
  if (rows.length === 0) return output.line(`nothing moved between places: ${time}`);
  output.table(rows, [
    ...groupColumns(by),
    ...sumColumns,
    ...(total.encodingSavedBytes === undefined ? [] : encodingColumns),
  ]);
  if (cutRows > 0) output.note(`${cutRows} more rows are in the total only: ask for less at once, e.g. by --path`);
  output.line();
  const saved = total.savedDollars > 0 ? `, ${money(total.savedDollars)} saved` : "";
  output.facts([
    ["time", time],
    ["moved", `${formatBytes(movedBytes(total))} for ${money(total.dollars)}`],
    ...encodingFacts(total),
    ["copies on machines", `${formatBytes(total.copyBytes)}, from the store ${money(total.copyDollars)}${saved}`],
  ]);
  for (const link of statement.unpriced ?? []) output.line(describeUnpricedLink(link));
}

function encodingFacts({ encodingSavedBytes, encodingSavedDollars = 0 }: EgressSums): (readonly [string, string])[] {
  if (encodingSavedBytes === undefined) return [];
  return [
    [
      "compression, deltas",
      `${formatBytes(encodingSavedBytes)} less on the wire, ${money(encodingSavedDollars)} saved`,
    ],
  ];
}

function minute(timeMs: number): string {
  return new Date(timeMs).toISOString().slice(0, 16).replace("T", " ");
}
