/**
 * Price per GB and bandwidth of the links between regions. The table selects block sources and prices the ledger. A GB
 * is 10^9 bytes, as clouds bill it.
 */

import type { Brand } from "../ids.ts";
import { egressDomain, type Place } from "../place.ts";
import { defaultPrices } from "./default-prices.ts";

/** A region such as `aws/us-east-1`, within which traffic is free, or `internet` for an unknown location. */
export type PriceLocation = Brand<string, "Spot">;

export const internet = "internet" as PriceLocation;
/** The operator's own disks and networks, which have no egress charge. */
export const ownNetwork = "local/local" as PriceLocation;

export function locationOfPlace(place: Place): PriceLocation {
  return egressDomain(place) as PriceLocation;
}

/**
 * `from` and `to` are location patterns: `aws/us-east-1`, `aws/us-*`, `azure/westeurope|northeurope`, `aws/*`, `*`,
 * `internet`. `*` matches any characters.
 */
export type LinkPrice = {
  readonly from: string;
  readonly to: string;
  readonly dollarsPerGb: number;
  readonly bytesPerSecond?: number;
};

/** Links set by the operator. They override the defaults; version 0 is the defaults alone. */
export type PriceTable = { readonly version: number; readonly links: readonly LinkPrice[] };

export const defaultTable: PriceTable = { version: 0, links: [] };

/** The newest price table known to this process. */
export type PriceView = { readonly current: Prices };

/** Size of the lookup cache. A cluster has far fewer pairs. */
const cachedPairsMax = 10_000;

type Pair = { readonly dollarsPerGb: number; readonly bytesPerSecond?: number };
type Link = { readonly from: Pattern; readonly to: Pattern; readonly price: LinkPrice };
type Pattern = { readonly matches: RegExp; readonly weight: number };

/** Price lookup. The most specific matching link applies, and the operator's links come before the defaults. */
export class Prices {
  readonly version: number;
  readonly #own: readonly Link[];
  readonly #defaults: readonly Link[];
  readonly #pairs = new Map<string, Pair>();

  constructor(table: PriceTable, defaults: readonly LinkPrice[] = defaultPrices) {
    this.version = table.version;
    this.#own = byWeight(table.links);
    this.#defaults = byWeight(defaults);
  }

  /** 0 within a region, and 0 if no price is known. */
  dollarsPerGb(from: PriceLocation, to: PriceLocation): number {
    return this.#pair(from, to).dollarsPerGb;
  }

  /** The link's bandwidth, if configured. */
  bytesPerSecond(from: PriceLocation, to: PriceLocation): number | undefined {
    return this.#pair(from, to).bytesPerSecond;
  }

  /** The link that determines the price of a pair, for display. */
  linkOf(from: PriceLocation, to: PriceLocation): LinkPrice | undefined {
    return [...this.#own, ...this.#defaults].find((link) => fits(link, from, to))?.price;
  }

  #pair(from: PriceLocation, to: PriceLocation): Pair {
    const key = `${from}>${to}`;
    const cached = this.#pairs.get(key);
    if (cached !== undefined) return cached;
    const links = [...this.#own, ...this.#defaults].filter((link) => fits(link, from, to));
    const bytesPerSecond = links.find(({ price }) => price.bytesPerSecond !== undefined)?.price.bytesPerSecond;
    const pair = {
      dollarsPerGb: from === to ? 0 : (links[0]?.price.dollarsPerGb ?? 0),
      ...(bytesPerSecond === undefined ? {} : { bytesPerSecond }),
    };
    if (this.#pairs.size >= cachedPairsMax) this.#pairs.clear();
    this.#pairs.set(key, pair);
    return pair;
  }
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

function fits(link: Link, from: PriceLocation, to: PriceLocation): boolean {
  return link.from.matches.test(from) && link.to.matches.test(to);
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
