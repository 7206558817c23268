/**
 * Sharing domains: the groups of workers that fetch each block once and share it peer-to-peer. A domain is a region, or
 * a zone where the cloud charges for traffic between the region's zones. The leader decides which regions are split,
 * and marks their workers as `zoned` in the worker list, so workers with the same list agree on all domains.
 */

import type { Place } from "../place.ts";
import { locationOfPlace, type PriceLocation, type Prices } from "./prices.ts";

/** The regions whose workers are in more than one zone. */
export function regionsWithZones(places: Iterable<Place>): readonly PriceLocation[] {
  const zones = new Map<PriceLocation, PriceLocation>();
  const found = new Set<PriceLocation>();
  for (const place of places) {
    const region = locationOfPlace(place);
    const zone = zoneOf(place);
    if ((zones.get(region) ?? zone) !== zone) found.add(region);
    zones.set(region, zone);
  }
  return [...found].sort();
}

const placesRememberedMax = 100_000;

export class Domains {
  static readonly regions = new Domains([]);

  /** The regions that are split into zones. */
  readonly zoned: ReadonlySet<PriceLocation>;
  /** Every plan of a load asks for the domain of every worker. */
  readonly #known = new Map<Place, PriceLocation>();

  constructor(zoned: Iterable<PriceLocation>) {
    this.zoned = new Set(zoned);
  }

  /** Splits those of `regions` that charge for traffic between zones. */
  static priced(regions: readonly PriceLocation[], prices: Pick<Prices, "betweenZones">): Domains {
    return new Domains(regions.filter((region) => prices.betweenZones(region) > 0));
  }

  /** The leader's decision, as the worker list records it. */
  static listed(workers: readonly { readonly place: Place; readonly zoned?: boolean }[]): Domains {
    return new Domains(workers.filter(({ zoned }) => zoned === true).map(({ place }) => locationOfPlace(place)));
  }

  of(place: Place): PriceLocation {
    const known = this.#known.get(place);
    if (known !== undefined) return known;
    const region = locationOfPlace(place);
    const domain = this.zoned.has(region) ? zoneOf(place) : region;
    if (this.#known.size >= placesRememberedMax) this.#known.clear();
    this.#known.set(place, domain);
    return domain;
  }

  equals(other: Domains): boolean {
    return this.zoned.size === other.zoned.size && [...this.zoned].every((region) => other.zoned.has(region));
  }
}

function zoneOf(place: Place): PriceLocation {
  return place.slice(0, place.lastIndexOf("/")) as PriceLocation;
}
