/**
 * What a gigabyte costs from one place to another, and how fast it goes: the table that chooses where blocks come from,
 * and by which the ledger counts. A GB is 10^9 bytes, as clouds bill it.
 */

import type { Brand } from "../ids.ts";
import { egressDomain, type Place } from "../place.ts";
import { defaultPrices } from "./default-prices.ts";

/** An egress domain, `aws/us-east-1`: bytes inside are free. Or `internet`, where nobody knows more. */
export type PriceLocation = Brand<string, "Spot">;

export const internet = "internet" as PriceLocation;
/** Disks and networks of one's own: nobody asks for what leaves them. */
export const ownNetwork = "local/local" as PriceLocation;

export function locationOfPlace(place: Place): PriceLocation {
  return egressDomain(place) as PriceLocation;
}

/**
 * `from` and `to` are patterns over spots: `aws/us-east-1`, `aws/us-*`, `azure/westeurope|northeurope`, `aws/*`, `*`,
 * `internet`. `*` stands for any letters.
 */
export type LinkPrice = {
  readonly from: string;
  readonly to: string;
  readonly dollarsPerGb: number;
  readonly bytesPerSecond?: number;
};

/** The links that the operator has set. They come before the defaults; version 0 is the defaults alone. */
export type PriceTable = { readonly version: number; readonly links: readonly LinkPrice[] };

export const defaultTable: PriceTable = { version: 0, links: [] };

/** What those hold who hear of prices: the newest table that they know. */
export type PriceView = { readonly current: Prices };

/** Answers are kept for as many pairs; a cluster has far fewer. */
const keptPairsMax = 10_000;

type Pair = { readonly dollarsPerGb: number; readonly bytesPerSecond?: number };
type Link = { readonly from: Pattern; readonly to: Pattern; readonly price: LinkPrice };
type Pattern = { readonly matches: RegExp; readonly weight: number };

/** The prices of a table. Of the links that fit a pair the most specific counts, own links before defaults. */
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

  /** 0 inside a domain, and 0 where nothing is known. */
  dollarsPerGb(from: PriceLocation, to: PriceLocation): number {
    return this.#pair(from, to).dollarsPerGb;
  }

  /** What the link carries, if somebody has said so. */
  bytesPerSecond(from: PriceLocation, to: PriceLocation): number | undefined {
    return this.#pair(from, to).bytesPerSecond;
  }

  /** The link that sets the price of a pair, for people who ask why. */
  linkOf(from: PriceLocation, to: PriceLocation): LinkPrice | undefined {
    return [...this.#own, ...this.#defaults].find((link) => fits(link, from, to))?.price;
  }

  #pair(from: PriceLocation, to: PriceLocation): Pair {
    const key = `${from}>${to}`;
    const kept = this.#pairs.get(key);
    if (kept !== undefined) return kept;
    const links = [...this.#own, ...this.#defaults].filter((link) => fits(link, from, to));
    const bytesPerSecond = links.find(({ price }) => price.bytesPerSecond !== undefined)?.price.bytesPerSecond;
    const pair = {
      dollarsPerGb: from === to ? 0 : (links[0]?.price.dollarsPerGb ?? 0),
      ...(bytesPerSecond === undefined ? {} : { bytesPerSecond }),
    };
    if (this.#pairs.size >= keptPairsMax) this.#pairs.clear();
    this.#pairs.set(key, pair);
    return pair;
  }
}

/** Whether a place is among those that a pattern names. */
export function matchesLocation(pattern: string, spot: PriceLocation): boolean {
  return patternOf(pattern).matches.test(spot);
}

/** Whole micro-dollars, so that sums stay exact. */
export function microDollars(bytes: number, dollarsPerGb: number): number {
  // Dollars a GB are micro-dollars a kB.
  return Math.round((bytes / 1000) * dollarsPerGb);
}

/** The most specific first; of two alike the later one. */
function byWeight(prices: readonly LinkPrice[]): readonly Link[] {
  return prices
    .map((price) => ({ price, from: patternOf(price.from), to: patternOf(price.to) }))
    .reverse()
    .sort((a, b) => b.from.weight + b.to.weight - a.from.weight - a.to.weight);
}

function fits(link: Link, from: PriceLocation, to: PriceLocation): boolean {
  return link.from.matches.test(from) && link.to.matches.test(to);
}

/** A whole name weighs more than a part of one, a cloud more than anything. */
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
