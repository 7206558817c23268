/** Aggregates the egress ledger by the requested groupings over the requested time range. */

import {
  type EgressAmounts,
  type EgressGrouping,
  type EgressStatement,
  type EgressSubject,
  type EgressSums,
  egressAmountNames,
  encodingAmountNames,
  otherSubjects,
  type UnpricedLink,
} from "../../base/egress/egress.ts";
import { type PeriodKind, periodAt, periodName, periodStartMs } from "../../base/egress/periods.ts";
import type { PriceLocation, Prices } from "../../base/egress/prices.ts";
import { isWithin, type Path, rootPath } from "../../base/path.ts";
import type { LedgerRow } from "../../namespace/ledger.ts";
import type { Namespace } from "../../namespace/namespace.ts";

export type EgressQuery = {
  readonly by: readonly EgressGrouping[];
  readonly sinceMs: number;
  /** Exclusive. */
  readonly untilMs: number;
  readonly path: Path;
};

export const statementRowsMax = 10_000;
/** Periods without traffic are listed too, unless the range has more periods than this. */
const emptyPeriodsMax = 100;

type Sums = { -readonly [K in keyof EgressAmounts]-?: number } & { uploadMicroDollars: number; localBytes: number };
type Group = { readonly names: Omit<EgressStatement["rows"][number], keyof EgressSums>; readonly sums: Sums };

export function egressStatement(
  { ledger }: Pick<Namespace, "ledger">,
  { by, sinceMs, untilMs, path }: EgressQuery,
  prices?: Pick<Prices, "price">,
): EgressStatement {
  const groups = new Map<string, Group>();
  const total = noSums();
  const unpriced = new Map<string, UnpricedLink>();
  const [first] = by;
  const unit = isPeriod(first) ? first : undefined;
  /** The range actually covered. Whole periods may extend beyond the requested range. */
  let fromMs = sinceMs;
  let toMs = untilMs;
  const commits = onlyCommits(by.includes("model") ? ledger.between(sinceMs, untilMs) : []);
  for (const row of ledger.between(sinceMs, untilMs)) {
    if (!isAbout(row, path)) continue;
    fromMs = Math.min(fromMs, row.startMs);
    // The present hour is not over yet.
    if (row.kind !== "hour") toMs = Math.max(toMs, endOf(row));
    const names = namesOf(row, by, row.version || commits.get(row.model));
    const key = JSON.stringify(names);
    const group = groups.get(key) ?? { names, sums: noSums() };
    groups.set(key, group);
    for (const sums of [group.sums, total]) addTo(sums, row);
    const { from, to, bytes } = row;
    if (bytes > 0 && prices !== undefined && isUnpriced(row, prices)) {
      unpriced.getOrInsertComputed(`${from}>${to}`, () => ({ from, to, bytes: 0 })).bytes += bytes;
    }
  }
  if (unit !== undefined && by.length === 1) addEmpty(groups, unit, fromMs, untilMs);
  const rows = [...groups.values()].sort((a, b) => compare(a, b, unit));
  return {
    sinceMs: fromMs,
    untilMs: toMs,
    rows: rows.slice(0, statementRowsMax).map(({ names, sums }) => ({ ...names, ...shown(sums) })),
    ...(rows.length > statementRowsMax ? { cutRows: rows.length - statementRowsMax } : {}),
    total: shown(total),
    ...(unpriced.size === 0 ? {} : { unpriced: [...unpriced.values()] }),
  };
}

/** The commit of each model, or "" if it has several. Traffic during an upload is recorded before there is one. */
function onlyCommits(rows: Iterable<LedgerRow>): ReadonlyMap<string, string> {
  const commits = new Map<string, string>();
  for (const { model, version } of rows) {
    if (version !== "") commits.set(model, (commits.get(model) ?? version) === version ? version : "");
  }
  return commits;
}

/** The ledger does not record whether a price was known, so this uses the current table. */
function isUnpriced({ from, to, way }: LedgerRow, prices: Pick<Prices, "price">): boolean {
  return from !== otherSubjects && prices.price(from as PriceLocation, to as PriceLocation, way) === undefined;
}

function isPeriod(grouping: EgressGrouping | undefined): grouping is PeriodKind {
  return grouping === "hour" || grouping === "day" || grouping === "month";
}

function endOf({ kind, startMs }: LedgerRow): number {
  return periodStartMs(kind, periodAt(kind, startMs) + 1);
}

/** An `other` row is only known to belong somewhere below its mount. */
function isAbout({ model, mount }: EgressSubject, path: Path): boolean {
  if (path === rootPath) return true;
  return isWithin((model === otherSubjects ? mount : model) as Path, path);
}

function namesOf(row: LedgerRow, by: readonly EgressGrouping[], version = ""): Group["names"] {
  const names: { -readonly [K in keyof Group["names"]]: Group["names"][K] } = {};
  for (const grouping of by) {
    if (isPeriod(grouping)) {
      const isCoarser = periodLengths[row.kind] > periodLengths[grouping];
      const kind = isCoarser ? row.kind : grouping;
      const startMs = periodStartMs(kind, periodAt(kind, row.startMs));
      names.period = periodName(kind, startMs);
      names.startMs = startMs;
    } else if (grouping === "model") {
      names.model = row.model;
      if (version !== "") names.version = version;
    } else if (grouping === "place") {
      names.from = row.from;
      names.to = row.to;
    } else if (grouping === "way") names.way = row.way;
    else names[grouping] = row[grouping];
  }
  return names;
}

const periodLengths = { hour: 1, day: 2, month: 3 } as const;

function addEmpty(groups: Map<string, Group>, unit: PeriodKind, sinceMs: number, untilMs: number): void {
  const first = periodAt(unit, sinceMs);
  const end = periodAt(unit, untilMs - 1) + 1;
  if (end - first > emptyPeriodsMax) return;
  const taken = new Set([...groups.values()].map(({ names }) => names.period));
  for (let period = first; period < end; period++) {
    const startMs = periodStartMs(unit, period);
    // Old data is compacted into whole days or months.
    if (
      (["hour", "day", "month"] as const).some((kind) =>
        taken.has(periodName(kind, periodStartMs(kind, periodAt(kind, startMs)))),
      )
    )
      continue;
    const names = { period: periodName(unit, startMs), startMs };
    groups.set(JSON.stringify(names), { names, sums: noSums() });
  }
}

/** Chronological if the first grouping is a period; otherwise most expensive first. */
function compare(a: Group, b: Group, unit: PeriodKind | undefined): number {
  const byTime = unit === undefined ? 0 : (a.names.startMs ?? 0) - (b.names.startMs ?? 0);
  return (
    byTime ||
    b.sums.microDollars - a.sums.microDollars ||
    b.sums.bytes - a.sums.bytes ||
    b.sums.copyBytes - a.sums.copyBytes
  );
}

function noSums(): Sums {
  return {
    bytes: 0,
    microDollars: 0,
    copyBytes: 0,
    copyMicroDollars: 0,
    uploadMicroDollars: 0,
    localBytes: 0,
    encodingSavedBytes: 0,
    encodingSavedMicroDollars: 0,
  };
}

function addTo(sums: Sums, row: LedgerRow): void {
  for (const name of egressAmountNames) sums[name] += row[name];
  for (const name of encodingAmountNames) sums[name] += row[name] ?? 0;
  if (row.way === "upload") sums.uploadMicroDollars += row.microDollars;
  const isLocal = row.way === "store" && row.from === row.to && row.from !== otherSubjects;
  if (isLocal && row.microDollars === 0) sums.localBytes += row.bytes;
}

function shown(sums: Sums): EgressSums {
  const { bytes, microDollars, copyBytes, copyMicroDollars, uploadMicroDollars, encodingSavedBytes } = sums;
  const encodingSavedDollars = sums.encodingSavedMicroDollars / 1e6;
  return {
    bytes,
    dollars: microDollars / 1e6,
    copyBytes,
    copyDollars: copyMicroDollars / 1e6,
    // Uploads cost the same with or without the cache.
    savedDollars: (copyMicroDollars - (microDollars - uploadMicroDollars)) / 1e6,
    ...(encodingSavedBytes === 0 ? {} : { encodingSavedBytes, encodingSavedDollars }),
    ...(sums.localBytes === 0 ? {} : { localBytes: sums.localBytes }),
  };
}
