/**
 * What moved between places, as workers count it and the ledger keeps it. Money is whole micro-dollars, so that sums stay exact; a GB is 10^9 bytes,
 * as clouds bill it.
 */

import type { Static } from "typebox";
import { Count, oneOf, TimeMs, Type } from "../schema.ts";

const amounts = {
  /** That moved, whether or not somebody got to see them. */
  bytes: Count,
  /** By the price of the time when they moved. */
  microDollars: Count,
  /** That came onto machines, from wherever: so many would have moved if each machine had its own copy from the store. */
  copyBytes: Count,
  copyMicroDollars: Count,
};
export type EgressAmounts = {
  readonly bytes: number;
  readonly microDollars: number;
  readonly copyBytes: number;
  readonly copyMicroDollars: number;
};
export const egressAmountNames = ["bytes", "microDollars", "copyBytes", "copyMicroDollars"] as const;

/** `store`: out of an under store; `region`: from a worker elsewhere; `upload`: into an under store. */
export const EgressWay = oneOf("store", "region", "upload");
export type EgressWay = Static<typeof EgressWay>;

const LocationText = Type.String({ maxLength: 200 });
const link = {
  /** The beginning of the hour, by the cluster's time. */
  hourMs: TimeMs,
  /** Path of the mount. */
  mount: Type.String({ maxLength: 4096 }),
  /** URI of its under store, without secrets. */
  store: Type.String({ maxLength: 4096 }),
  from: LocationText,
  to: LocationText,
  way: EgressWay,
};

/** As a worker counts it: by the directory of the files. */
export const EgressCount = Type.Object({ ...link, directory: Type.String({ maxLength: 4096 }), ...amounts });
export type EgressCount = Static<typeof EgressCount>;

/** What one meter has counted since its report before. Each is told until the state has it. */
export const EgressReport = Type.Object({
  /** Drawn at random when the meter began. */
  meter: Type.String({ minLength: 1, maxLength: 100 }),
  /** From 1. */
  sequence: Count,
  counts: Type.Array(EgressCount, { maxItems: 1000 }),
});
export type EgressReport = Static<typeof EgressReport>;

/** What one row of the ledger is about. `other`: there were too many for rows of their own. */
export type EgressSubject = {
  readonly mount: string;
  readonly store: string;
  /** Path of the model; of files that are part of none, their directory. */
  readonly model: string;
  /** The model's commit; empty: it has none. */
  readonly version: string;
  readonly from: string;
  readonly to: string;
  readonly way: EgressWay;
};
export const egressSubjectNames = ["mount", "store", "model", "version", "from", "to", "way"] as const;

export const otherSubjects = "other";

/** A row as it is journaled. */
export type EgressRow = EgressSubject & EgressAmounts & { readonly hourMs: number };

/** What the ledger can be summed up by. `place`: by pairs of places. */
export const egressGroupings = ["mount", "model", "place", "store", "way", "hour", "day", "month"] as const;
export const EgressGrouping = oneOf(...egressGroupings);
export type EgressGrouping = Static<typeof EgressGrouping>;

/** Thousands of machines with a large model each have more bytes than a `Count` counts to: then the last digits are round. */
const Sum = Type.Number({ minimum: 0 });

export const EgressSums = Type.Object({
  /** That moved between places, into stores and out of them. */
  bytes: Sum,
  dollars: Type.Number(),
  /** That came onto machines, from wherever. */
  copyBytes: Sum,
  /** What these would have cost, had each machine taken its copy from the store. */
  copyDollars: Type.Number(),
  savedDollars: Type.Number(),
});
export type EgressSums = Static<typeof EgressSums>;

export const EgressStatement = Type.Object({
  /** Whole hours; of old times whole days or months, so it may be more than was asked for. */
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
  /** Rows that are left off; the total has them. */
  cutRows: Type.Optional(Count),
  total: EgressSums,
});
export type EgressStatement = Static<typeof EgressStatement>;
