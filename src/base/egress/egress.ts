/**
 * Schemas for traffic between regions, as workers count it and the ledger stores it. Money is in whole micro-dollars,
 * so that totals stay exact. A GB is 10^9 bytes.
 */

import type { Static } from "typebox";
import { Count, oneOf, TimeMs, Type } from "../schema.ts";

const amounts = {
  /** Bytes transferred, whether or not a client read them. */
  bytes: Count,
  /** At the price in effect during the transfer. */
  microDollars: Count,
  /** Bytes delivered to machines from any source: the traffic if each machine had read from the under store. */
  copyBytes: Count,
  copyMicroDollars: Count,
};
export type EgressAmounts = {
  readonly bytes: number;
  readonly microDollars: number;
  readonly copyBytes: number;
  readonly copyMicroDollars: number;
  readonly encodingSavedBytes?: number;
  readonly encodingSavedMicroDollars?: number;
};
export const egressAmountNames = ["bytes", "microDollars", "copyBytes", "copyMicroDollars"] as const;
/** Amounts that are absent where they would be 0. */
export const encodingAmountNames = ["encodingSavedBytes", "encodingSavedMicroDollars"] as const;

/** The sum of two sets of amounts, and no other field. The order of the fields is part of the stored state. */
export function addAmounts(a: EgressAmounts | undefined, b: EgressAmounts): EgressAmounts {
  const sumOf = (name: keyof EgressAmounts) => [name, (a?.[name] ?? 0) + (b[name] ?? 0)] as const;
  const sums = [...egressAmountNames.map(sumOf), ...encodingAmountNames.map(sumOf).filter(([, sum]) => sum > 0)];
  return Object.fromEntries(sums) as EgressAmounts;
}

/**
 * `store`: read from an under store; `region`: from a worker in another region or, if both ends are the same region,
 * in another zone; `upload`: into an under store.
 */
export const EgressWay = oneOf("store", "region", "upload");
export type EgressWay = Static<typeof EgressWay>;

const LocationText = Type.String({ maxLength: 200 });
const link = {
  /** Start of the hour, in cluster time. */
  hourMs: TimeMs,
  /** Path of the mount. */
  mount: Type.String({ maxLength: 4096 }),
  /** URI of its under store, without secrets. */
  store: Type.String({ maxLength: 4096 }),
  from: LocationText,
  to: LocationText,
  way: EgressWay,
};

/** A worker's count for one directory. */
export const EgressCount = Type.Object({
  ...link,
  directory: Type.String({ maxLength: 4096 }),
  ...amounts,
  /** How much more than `bytes` would have crossed the link without compression and deltas. Absent if nothing. */
  encodingSavedBytes: Type.Optional(Count),
  encodingSavedMicroDollars: Type.Optional(Count),
});
export type EgressCount = Static<typeof EgressCount>;

/** One meter's counts since its previous report. The worker resends a report until it is committed. */
export const EgressReport = Type.Object({
  /** Chosen at random when the meter starts. */
  meter: Type.String({ minLength: 1, maxLength: 100 }),
  /** Starts at 1. */
  sequence: Count,
  counts: Type.Array(EgressCount, { maxItems: 1000 }),
});
export type EgressReport = Static<typeof EgressReport>;

/** The key of a ledger row. `other` collects the subjects beyond the row limit. */
export type EgressSubject = {
  readonly mount: string;
  readonly store: string;
  /** Path of the model, or the directory for files outside any model. */
  readonly model: string;
  /** The model's commit, or empty. */
  readonly version: string;
  readonly from: string;
  readonly to: string;
  readonly way: EgressWay;
};
export const egressSubjectNames = ["mount", "store", "model", "version", "from", "to", "way"] as const;

export const otherSubjects = "other";

/** A row as it is journaled. */
export type EgressRow = EgressSubject & EgressAmounts & { readonly hourMs: number };

/** Dimensions for grouping the ledger. `place` groups by pairs of regions. */
export const egressGroupings = ["mount", "model", "place", "store", "way", "hour", "day", "month"] as const;
export const EgressGrouping = oneOf(...egressGroupings);
export type EgressGrouping = Static<typeof EgressGrouping>;

/** Fleet-wide totals can exceed the range of `Count`; the last digits are then rounded. */
const Sum = Type.Number({ minimum: 0 });

export const EgressSums = Type.Object({
  /** Bytes transferred between regions and to or from under stores. */
  bytes: Sum,
  dollars: Type.Number(),
  /** Bytes delivered to machines from any source. */
  copyBytes: Sum,
  /** The cost if each machine had read its copy from the under store. */
  copyDollars: Type.Number(),
  savedDollars: Type.Number(),
  /** How much more than `bytes` would have moved without compression and deltas. Absent if nothing. */
  encodingSavedBytes: Type.Optional(Sum),
  /** Its price, which is part of `savedDollars`. */
  encodingSavedDollars: Type.Optional(Type.Number()),
  /** The part of `bytes` that workers read free of charge from a store in their own region. Absent if 0. */
  localBytes: Type.Optional(Sum),
});
export type EgressSums = Static<typeof EgressSums>;

/** The bytes that have left their location. */
export function movedBytes({ bytes, localBytes = 0 }: EgressSums): number {
  return bytes - localBytes;
}

/** Traffic over a link whose price is not known. */
export const UnpricedLink = Type.Object({ from: Type.String(), to: Type.String(), bytes: Sum });
export type UnpricedLink = Static<typeof UnpricedLink>;

export const EgressStatement = Type.Object({
  /** Rounded to hours, and to days or months for old data, so the range may be wider than requested. */
  sinceMs: TimeMs,
  untilMs: TimeMs,
  rows: Type.Array(
    Type.Object({
      /** `2026-12-22T14Z`, `2026-12-22` or `2026-12`, in UTC. */
      period: Type.Optional(Type.String()),
      startMs: Type.Optional(TimeMs),
      mount: Type.Optional(Type.String()),
      store: Type.Optional(Type.String()),
      model: Type.Optional(Type.String()),
      version: Type.Optional(Type.String()),
      from: Type.Optional(Type.String()),
      to: Type.Optional(Type.String()),
      way: Type.Optional(EgressWay),
      ...EgressSums.properties,
    }),
  ),
  /** Number of omitted rows. `total` includes them. */
  cutRows: Type.Optional(Count),
  total: EgressSums,
  /** Traffic that has no known price, if any. The sums include its bytes but not its cost. */
  unpriced: Type.Optional(Type.Array(UnpricedLink)),
});
export type EgressStatement = Static<typeof EgressStatement>;
