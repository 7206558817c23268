/** Wire schemas of transfer prices between locations (base/egress/prices.ts). */

import { Count, oneOf, type Static, Type } from "../base/schema.ts";

/** Far more links than an operator's price list needs. */
export const priceLinksMax = 1000;

const LocationPattern = Type.String({ minLength: 1, maxLength: 400 });

export const LinkPriceSchema = Type.Object({
  from: LocationPattern,
  to: LocationPattern,
  dollarsPerGb: Type.Number(),
  bytesPerSecond: Type.Optional(Type.Number()),
});

const links = Type.Array(LinkPriceSchema, { maxItems: priceLinksMax });
/** `speed`: the zones of a region share one origin read, even if separate reads cost less. Default `cost`. */
const routing = Type.Optional(oneOf("cost", "speed"));

export const PriceTableSchema = Type.Object({ version: Count, links, routing });

const Link = Type.Object({ from: LocationPattern, to: LocationPattern });

export const PriceChange = Type.Object({
  set: Type.Optional(Type.Array(LinkPriceSchema, { maxItems: priceLinksMax })),
  remove: Type.Optional(Type.Array(Link, { maxItems: priceLinksMax })),
  /** Removes all custom links before the rest of the change applies. */
  reset: Type.Optional(Type.Boolean()),
  /** Fail with `version-mismatch` unless the table has this version. */
  ifVersion: Type.Optional(Count),
  routing,
});
export type PriceChange = Static<typeof PriceChange>;

/** The operator's price table, and the locations of the cluster's workers and under stores. */
export const PriceState = Type.Object({
  version: Count,
  links,
  places: Type.Array(Type.String()),
  routing,
  /** The regions whose zones are separate domains. */
  zoned: Type.Optional(Type.Array(Type.String())),
  /** Under stores that are read at an unknown price. */
  unpriced: Type.Optional(Type.Array(Type.Object({ mount: Type.String(), from: Type.String() }))),
});
export type PriceState = Static<typeof PriceState>;
