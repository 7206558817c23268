/** Prices between places on the wire (base/egress/prices.ts). */

import { Count, type Static, Type } from "../base/schema.ts";

/** More links than this are no price list of one operator. */
export const priceLinksMax = 1000;

const LocationPattern = Type.String({ minLength: 1, maxLength: 400 });

export const LinkPriceSchema = Type.Object({
  from: LocationPattern,
  to: LocationPattern,
  dollarsPerGb: Type.Number(),
  bytesPerSecond: Type.Optional(Type.Number()),
});

export const PriceTableSchema = Type.Object({
  version: Count,
  links: Type.Array(LinkPriceSchema, { maxItems: priceLinksMax }),
});

const Link = Type.Object({ from: LocationPattern, to: LocationPattern });

export const PriceChange = Type.Object({
  set: Type.Optional(Type.Array(LinkPriceSchema, { maxItems: priceLinksMax })),
  remove: Type.Optional(Type.Array(Link, { maxItems: priceLinksMax })),
  /** Back to the defaults alone, before anything else of this change. */
  reset: Type.Optional(Type.Boolean()),
  /** Fail with `version-mismatch` if somebody has changed the table since. */
  ifVersion: Type.Optional(Count),
});
export type PriceChange = Static<typeof PriceChange>;

/** The operator's own table, and the places that this cluster has: of workers and of under stores. */
export const PriceState = Type.Object({
  ...PriceTableSchema.properties,
  places: Type.Array(Type.String()),
});
export type PriceState = Static<typeof PriceState>;
