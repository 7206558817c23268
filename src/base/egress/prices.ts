/**
 * Price per GB (10^9 bytes) and bandwidth of the links between locations. The table selects block sources and prices
 * the ledger. A price that the table lacks is unknown, not zero.
 */

import type { Brand } from "../ids.ts";
import { egressDomain, type Place } from "../place.ts";
import { defaultPrices, natSource, zonesSource } from "./default-prices.ts";
import type { EgressWay } from "./egress.ts";

/** A region (`aws/us-east-1`), one of its zones (`aws/us-east-1/a`), or `internet` for an unknown location. */
export type PriceLocation = Brand<string, "Spot">;

export const internet = "internet" as PriceLocation;
/** The operator's own disks and networks, which have no egress charge. */
export const ownNetwork = "local/local" as PriceLocation;

/** The region of a worker. */
export function locationOfPlace(place: Place): PriceLocation {
  return egressDomain(place) as PriceLocation;
}

/** The region that a zone lies in. Prices, budgets, plans and the ledger name regions only. */
export function regionOf(location: PriceLocation): PriceLocation {
  const end = location.indexOf("/", location.indexOf("/") + 1);
  return end === -1 ? location : (location.slice(0, end) as PriceLocation);
}

/**
 * `from` and `to` are location patterns: `aws/us-east-1`, `aws/us-*`, `azure/westeurope|northeurope`, `aws/*`, `*`,
 * `internet`. `*` matches any characters. `from` can also be `zones`, for traffic between the zones of the regions in
 * `to`, or `nat`, for the surcharge on their traffic with stores outside the region.
 */
export type LinkPrice = {
  readonly from: string;
  readonly to: string;
  readonly dollarsPerGb: number;
  readonly bytesPerSecond?: number;
};

/** Links set by the operator. They override the defaults; version 0 is the defaults alone. */
export type PriceTable = {
  readonly version: number;
  readonly links: readonly LinkPrice[];
  /** `speed`: the zones of a region share one origin read, even if separate reads cost less. Default `cost`. */
  readonly routing?: "cost" | "speed";
};

export const defaultTable: PriceTable = { version: 0, links: [] };

/** The newest price table known to this process. */
export type PriceView = { readonly current: Prices };

/** Size of the lookup cache. A cluster has far fewer pairs. */
const cachedPairsMax = 10_000;

type Pair = { readonly link: LinkPrice | undefined; readonly bytesPerSecond: number | undefined };
type Link = { readonly from: Pattern; readonly to: Pattern; readonly price: LinkPrice };
type Pattern = { readonly matches: RegExp; readonly weight: number };

/** Price lookup. The most specific matching link applies, and the operator's links come before the defaults. */
export class Prices {
  readonly version: number;
  readonly #prefersSpeed: boolean;
  readonly #ownLinks: readonly LinkPrice[];
  readonly #links: readonly Link[];
  readonly #pairs = new Map<string, Pair>();

  constructor(table: PriceTable, defaults: readonly LinkPrice[] = defaultPrices) {
    this.version = table.version;
    this.#prefersSpeed = table.routing === "speed";
    this.#ownLinks = table.links;
    this.#links = [...byWeight(table.links), ...byWeight(defaults)];
  }

  /** Dollars per GB, or undefined if the table has no price for the link. */
  price(from: PriceLocation, to: PriceLocation, way: EgressWay): number | undefined {
    const source = regionOf(from);
    const target = regionOf(to);
    if (source === target) return way === "region" && from !== to ? this.betweenZones(target) : 0;
    const { link } = this.#pair(source, target);
    // A cloud's price for "anywhere else" does not apply to the operator's own store, such as a file server.
    const isToOwnStore = way === "upload" && target === ownNetwork;
    if (isToOwnStore) return link !== undefined && this.#ownLinks.includes(link) ? link.dollarsPerGb : 0;
    const egress = link?.dollarsPerGb ?? (source === ownNetwork ? 0 : undefined);
    if (egress === undefined || way === "region") return egress;
    // Workers reach each other by private addresses, so only their traffic with stores passes a NAT gateway.
    const [store, workers] = way === "store" ? [source, target] : [target, source];
    return store === ownNetwork ? egress : egress + this.nat(workers);
  }

  /** What the ledger and budgets charge: the known part of the price. */
  dollarsPerGb(from: PriceLocation, to: PriceLocation, way: EgressWay = "region"): number {
    return this.price(from, to, way) ?? (way === "region" ? 0 : this.nat(regionOf(way === "store" ? to : from)));
  }

  /**
   * The weight of a link when workers choose sources, in micro-dollars per GB. An unknown price never attracts traffic:
   * workers do not relay over such a link, and they read a store with an unknown price directly.
   */
  routingCost(from: PriceLocation, to: PriceLocation, way: "store" | "region"): number {
    if (way === "region" && this.price(from, to, way) === undefined) return Number.POSITIVE_INFINITY;
    const cost = microDollars(1e9, this.dollarsPerGb(from, to, way));
    if (!this.#prefersSpeed || regionOf(to) === to) return cost;
    // For speed, another zone of the region beats every other source, including a free one.
    return way === "region" && regionOf(from) === regionOf(to) ? 0 : cost + 1;
  }

  /** Dollars per GB between two zones of the region, both ends together. 0 unless the table has a price. */
  betweenZones(region: PriceLocation): number {
    return this.#pair(zonesSource, region).link?.dollarsPerGb ?? 0;
  }

  /** Dollars per GB that the region's NAT gateway adds. 0 unless the operator has set a price. */
  nat(region: PriceLocation): number {
    return this.#pair(natSource, region).link?.dollarsPerGb ?? 0;
  }

  /** The link's bandwidth, if configured. */
  bytesPerSecond(from: PriceLocation, to: PriceLocation): number | undefined {
    const source = regionOf(from);
    const target = regionOf(to);
    const isBetweenZones = source === target && source !== from;
    return this.#pair(isBetweenZones ? zonesSource : source, target).bytesPerSecond;
  }

  /** The table entry that prices traffic from a region, `zones` or `nat` to a region, for display. */
  linkOf(from: string, to: PriceLocation): LinkPrice | undefined {
    return this.#pair(from, to).link;
  }

  #pair(from: string, to: PriceLocation): Pair {
    const key = `${from}>${to}`;
    const cached = this.#pairs.get(key);
    if (cached !== undefined) return cached;
    const links = this.#links.filter((link) => fits(link, from, to)).map(({ price }) => price);
    const pair = {
      link: links[0],
      bytesPerSecond: links.find(({ bytesPerSecond }) => bytesPerSecond !== undefined)?.bytesPerSecond,
    };
    if (this.#pairs.size >= cachedPairsMax) this.#pairs.clear();
    this.#pairs.set(key, pair);
    return pair;
  }
}

/** Whether a link's `from` names a kind of traffic instead of a location. */
export function isTrafficKind(from: string): boolean {
  return from === zonesSource || from === natSource;
}

export function matchesLocation(pattern: string, location: PriceLocation): boolean {
  return patternOf(pattern).matches.test(location);
}

/** Whole micro-dollars, so that totals stay exact. */
export function microDollars(bytes: number, dollarsPerGb: number): number {
  // Dollars per GB equal micro-dollars per kB.
  return Math.round((bytes / 1000) * dollarsPerGb);
}

/** Most specific first; on a tie, the later entry. */
function byWeight(prices: readonly LinkPrice[]): readonly Link[] {
  return prices
    .map((price) => ({ price, from: patternOf(price.from), to: patternOf(price.to) }))
    .reverse()
    .sort((a, b) => b.from.weight + b.to.weight - a.from.weight - a.to.weight);
}

/** No pattern, not even `*`, matches `zones` or `nat`. */
function fits(link: Link, from: string, to: PriceLocation): boolean {
  return (isTrafficKind(from) ? link.price.from === from : link.from.matches.test(from)) && link.to.matches.test(to);
}

/** Specificity, from high to low: an exact name, a partial name, a whole cloud, `*`. */
function patternOf(text: string): Pattern {
  const [cloud = "", regions] = text.split("/", 2);
  const source = [cloud, ...(regions === undefined ? [] : [regions])].map(alternatives).join("/");
  const weight = text === "*" ? 0 : !text.includes("*") ? 3 : regions === "*" ? 1 : 2;
  return { matches: new RegExp(text === "*" ? "" : `^${source}$`), weight };
}

function alternatives(text: string): string {
  const names = text.split("|").map((name) =>
    name
      .split("*")
      .map((part) => part.replace(/[^A-Za-z0-9_-]/g, "\\$&"))
      .join("[^/]*"),
  );
  return `(?:${names.join("|")})`;
}
