/**
 * Estimates a load's bytes and cost per link, from under stores to regions, and between regions and zones. It uses the same
 * routing trees as the workers (base/egress/routes.ts), so the plan predicts their choices. Pure.
 */

import { compareText } from "../../base/compare.ts";
import { defined } from "../../base/defined.ts";
import type { BudgetStatus } from "../../base/egress/budget.ts";
import type { UnpricedLink } from "../../base/egress/egress.ts";
import { isWorthEncoding, isWorthEncodingFromCluster } from "../../base/egress/encoding.ts";
import { internet, microDollars, type PriceLocation, type PriceView, regionOf } from "../../base/egress/prices.ts";
import { type BlockSource, sharesOfSources } from "../../base/egress/routes.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import type { PlannedMovement } from "./load-budgets.ts";

export type LoadPrices = {
  readonly prices: PriceView["current"];
  /** Location of a mount's under store. */
  readonly storeOf: (mountId: number) => PriceLocation;
  /** Whether a mount's under store is another cluster, whose workers can encode blocks. */
  readonly isCluster?: (mountId: number) => boolean;
  readonly budgets?: readonly BudgetStatus[];
};

/** Expected wire bytes over plain bytes into a region, from the workers of `sender` or from any that encode. */
export type WireRatio = (sender: PriceLocation | undefined, to: PriceLocation) => number;

type Saving = { savedBytes: number; microDollars: number };

/** Files that are priced alike: from one under store, and fully cached in the same regions. */
type Batch = {
  readonly store: PriceLocation;
  readonly isCluster: boolean;
  readonly holders: readonly PriceLocation[];
  readonly missing: Map<PriceLocation, number>;
};

/** Beyond this many batches, files are treated as not fully cached anywhere, which gives an upper bound on the cost. */
const batchesMax = 64;

export type PricedLoad = {
  readonly moved: readonly PlannedMovement[];
  /** Absent if all traffic is free. */
  readonly egress?: NonNullable<LoadPlan["egress"]>;
  readonly unpriced: UnpricedLink[];
  readonly originBytes: number;
  /** Set if an entry worker in this domain reads the store for the targets. */
  readonly entryDomain?: PriceLocation;
  /** The links that carry encoded blocks. */
  readonly encoded: Saving & { readonly plainBytes: number };
  /** What encoding would save on the paid links from the store in `region`. Of several stores, the most expensive. */
  readonly missed?: (Saving & { readonly region: PriceLocation }) | undefined;
  /** Among the links with a known rate, after encoding. */
  readonly slowest?: { readonly name: string; readonly seconds: number };
};

/** Traffic between two regions, or between the zones of one. */
type Link = {
  readonly from: PriceLocation;
  readonly to: PriceLocation;
  readonly store: boolean;
  readonly isCluster: boolean;
  /** Two domains that the link joins, which determine its price and rate. */
  readonly ends: readonly [from: PriceLocation, to: PriceLocation];
  bytes: number;
};

export class LoadPrice {
  readonly #given: LoadPrices;
  readonly #batches = new Map<string, Batch>();

  constructor(given: LoadPrices) {
    this.#given = given;
  }

  /** `missingBytes`: the bytes of the file that each region lacks. */
  add(
    file: { readonly mountId: number; readonly sizeBytes: number },
    missingBytes: ReadonlyMap<PriceLocation, number>,
  ): void {
    const store = this.#given.storeOf(file.mountId);
    const holders =
      this.#batches.size < batchesMax
        ? [...missingBytes].flatMap(([region, bytes]) => (bytes === 0 ? [region] : []))
        : [];
    const isCluster = this.#given.isCluster?.(file.mountId) === true;
    const key = [store, isCluster, ...holders].join(" ");
    const batch = this.#batches.getOrInsertComputed(key, () => ({ store, isCluster, holders, missing: new Map() }));
    for (const [region, bytes] of missingBytes) batch.missing.set(region, (batch.missing.get(region) ?? 0) + bytes);
  }

  /** `copies`: each worker's missing bytes, which it would read from the under store without peer-to-peer sharing. */
  of(
    domains: readonly PriceLocation[],
    copies: readonly { readonly domain: PriceLocation; readonly missingBytes: number }[],
    wireRatio: WireRatio = () => 1,
  ): PricedLoad {
    const links = new Map<string, Link>();
    for (const batch of this.#batches.values()) this.#route(batch, domains, links);
    const all = [...links.values()].filter(({ bytes }) => bytes >= 1);
    all.sort((a, b) => Number(b.store) - Number(a.store) || compareText(a.from, b.from) || compareText(a.to, b.to));
    const { prices } = this.#given;
    const priced = all.map(({ from, to, store, ends, bytes }) => {
      const whole = Math.round(bytes);
      return { from, to, store, bytes: whole, micros: microDollars(whole, prices.dollarsPerGb(...ends, wayOf(store))) };
    });
    const slowest = all
      .flatMap((link) => {
        const { from, to, ends } = link;
        const bytes = link.bytes * (this.#isEncoded(link) ? ratioOf(link, wireRatio) : 1);
        const rate = prices.bytesPerSecond(...ends);
        return rate === undefined ? [] : [{ name: `${from} > ${to}`, seconds: bytes / rate }];
      })
      .sort((a, b) => b.seconds - a.seconds)[0];
    const micros = priced.reduce((sum, link) => sum + link.micros, 0);
    const copiesMicros = this.#copies(copies);
    const originBytes = all.reduce((sum, { store, bytes }) => (store ? sum + bytes : sum), 0);
    return {
      moved: priced.map(({ from, to, bytes, micros: cost }) => ({ from, to, bytes, microDollars: cost })),
      unpriced: all
        .filter(({ ends, store }) => prices.price(...ends, wayOf(store)) === undefined)
        .map(({ from, to, bytes }) => ({ from, to, bytes: Math.round(bytes) })),
      originBytes: Math.round(originBytes),
      ...this.#savings(all, wireRatio),
      ...defined({ slowest }),
      ...(micros + copiesMicros === 0
        ? {}
        : {
            egress: {
              dollars: micros / 1e6,
              copiesDollars: copiesMicros / 1e6,
              links: priced.map(({ micros: cost, ...link }) => ({ ...link, dollars: cost / 1e6 })),
            },
          }),
    };
  }

  #isEncoded({ from, to, store, isCluster }: Link): boolean {
    const { prices } = this.#given;
    return store ? isCluster && isWorthEncodingFromCluster(prices, from, to) : isWorthEncoding(prices, from, to);
  }

  #savings(links: readonly Link[], wireRatio: WireRatio): Pick<PricedLoad, "encoded" | "missed"> {
    const { prices } = this.#given;
    const encoded = { plainBytes: 0, savedBytes: 0, microDollars: 0 };
    const missed = new Map<PriceLocation, NonNullable<PricedLoad["missed"]>>();
    for (const link of links) {
      const { from, to, store, ends, bytes } = link;
      const isEncoded = this.#isEncoded(link);
      // No worker can be beside a store in an unknown location.
      if (!isEncoded && (!store || from === internet || prices.dollarsPerGb(from, to) === 0)) continue;
      const sum = isEncoded
        ? encoded
        : missed.getOrInsertComputed(from, () => ({ region: from, savedBytes: 0, microDollars: 0 }));
      const savedBytes = Math.round(bytes * (1 - ratioOf(link, wireRatio)));
      sum.savedBytes += savedBytes;
      sum.microDollars += microDollars(savedBytes, prices.dollarsPerGb(...ends, wayOf(store)));
      if (isEncoded) encoded.plainBytes += Math.round(bytes);
    }
    return { encoded, missed: [...missed.values()].sort((a, b) => b.microDollars - a.microDollars)[0] };
  }

  #route(
    { store, isCluster, holders, missing }: Batch,
    domains: readonly PriceLocation[],
    links: Map<string, Link>,
  ): void {
    const { prices } = this.#given;
    for (const to of domains) {
      const bytes = missing.get(to) ?? 0;
      if (bytes === 0) continue;
      const cost = (from: BlockSource): number =>
        from === "origin" ? prices.routingCost(store, to, "store") : prices.routingCost(from, to, "region");
      const nearest = holders.filter((from) => Number.isFinite(cost(from))).sort((a, b) => cost(a) - cost(b))[0];
      for (const [first, share] of sharesOfSources({ to, domains, origin: store, prices })) {
        // A region that already caches the file can supply it without another origin read.
        const isHeld = nearest !== undefined && cost("origin") > 0 && cost(nearest) <= cost(first);
        const from = isHeld ? nearest : first;
        const isStore = from === "origin";
        const ends = [isStore ? store : from, to] as const;
        const link = { from: regionOf(ends[0]), to: regionOf(to), store: isStore, isCluster, ends, bytes: 0 };
        links.getOrInsertComputed(`${link.from}>${link.to}>${isStore}`, () => link).bytes += bytes * share;
      }
    }
  }

  /** Assumes that all bytes come from the under store that has most of them. */
  #copies(copies: readonly { readonly domain: PriceLocation; readonly missingBytes: number }[]): number {
    const bytesOf = ({ missing }: Batch): number => [...missing.values()].reduce((sum, bytes) => sum + bytes, 0);
    const main = [...this.#batches.values()].sort((a, b) => bytesOf(b) - bytesOf(a))[0];
    if (main === undefined) return 0;
    return copies.reduce(
      (sum, { domain, missingBytes }) =>
        sum + microDollars(missingBytes, this.#given.prices.dollarsPerGb(main.store, domain, "store")),
      0,
    );
  }
}

function ratioOf({ from, to, store }: Link, wireRatio: WireRatio): number {
  return wireRatio(store ? undefined : from, to);
}

function wayOf(isStore: boolean): "store" | "region" {
  return isStore ? "store" : "region";
}
