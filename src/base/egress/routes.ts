/**
 * Routes each block from the origin to all regions that load it, along the cheapest spanning tree. The computation is
 * deterministic, so every worker finds the same tree without coordination. Where a cloud charges for traffic between
 * zones, each zone counts as a region here (domains.ts). The tree never costs more than direct reads, which are a tree too.
 *
 * Ties go to the tree with the fewest origin reads, then to the relay region that carried the least for earlier blocks.
 * This spreads the load over all cross-region links.
 */

import { BoundedMap } from "../bounded-map.ts";
import { hashText } from "../rendezvous.ts";
import type { PriceLocation, Prices } from "./prices.ts";

export type BlockSource = PriceLocation | "origin";

export type BlockRoute = {
  readonly to: PriceLocation;
  /** Regions that load together; `to` is one of them. The order does not matter. */
  readonly domains: readonly PriceLocation[];
  /** Location of the under store. */
  readonly origin: PriceLocation;
  /** Selects the tree. For single-block files, pass a number that differs from file to file. */
  readonly block: number;
  readonly prices: Prices;
};

/** The trees repeat after this many blocks. Divisible by most region counts. */
const treesMax = 240;
/** Trees sampled to estimate each link's share. Small, because the master computes them synchronously. */
const treesSampled = 60;
/** Sets of regions whose trees are cached per price table. */
const cachedSetsMax = 32;

/**
 * A region's sources for a block, best first and ending with `origin`. The first choices form the tree. Fallbacks cost
 * no more than the origin, and no combination of choices makes regions wait in a cycle.
 */
export function sourcesOfBlock({ to, domains, origin, block, prices }: BlockRoute): readonly BlockSource[] {
  return treesOf(domains.includes(to) ? domains : [...domains, to], origin, prices).sources(block, to);
}

/** The fraction of a large file that a region gets from each source, counting first choices only. */
export function sharesOfSources({
  to,
  domains,
  origin,
  prices,
}: Omit<BlockRoute, "block">): ReadonlyMap<BlockSource, number> {
  const shares = new Map<BlockSource, number>();
  for (let block = 0; block < treesSampled; block++) {
    const [first = "origin"] = sourcesOfBlock({ to, domains, origin, block, prices });
    shares.set(first, (shares.get(first) ?? 0) + 1 / treesSampled);
  }
  return shares;
}

const treeCache = new WeakMap<Prices, BoundedMap<string, Trees>>();

function treesOf(domains: readonly PriceLocation[], origin: PriceLocation, prices: Prices): Trees {
  const sets = treeCache.get(prices) ?? new BoundedMap<string, Trees>({ entriesMax: cachedSetsMax });
  treeCache.set(prices, sets);
  const key = `${origin} ${domains.join(" ")}`;
  const known = sets.get(key);
  if (known !== undefined) return known;
  const trees = new Trees([...new Set(domains)].sort(), origin, prices);
  sets.set(key, trees);
  return trees;
}

type Tree = {
  /** Indexed by region number, from 1. Node 0 is the origin. */
  readonly parents: Int32Array;
  /** Each region's position in a topological order: after all of its sources. */
  readonly positions: readonly number[];
};

/** The trees of one set of regions, computed on first use. */
class Trees {
  readonly #domains: readonly PriceLocation[];
  /** Micro-dollars per GB, at `from * nodes + to`. Infinite for links that must not relay. */
  readonly #costs: Float64Array;
  /** Relative transfer time of a block on each link. */
  readonly #efforts: Float64Array;
  readonly #trees: Tree[] = [];
  /** Each region's accumulated transfer time over all trees so far. */
  readonly #loads: number[];
  readonly #sources = new Map<number, readonly BlockSource[]>();

  constructor(domains: readonly PriceLocation[], origin: PriceLocation, prices: Prices) {
    this.#domains = domains;
    const locations = [origin, ...domains];
    const links = locations.flatMap((from, node) => locations.map((to) => ({ from, to, isStore: node === 0 })));
    this.#costs = Float64Array.from(links, ({ from, to, isStore }) =>
      prices.routingCost(from, to, isStore ? "store" : "region"),
    );
    this.#efforts = Float64Array.from(links, ({ from, to }) => usualBytesPerSecond / rateOf(prices, from, to));
    this.#loads = locations.map(() => 0);
  }

  sources(block: number, to: PriceLocation): readonly BlockSource[] {
    const index = Math.abs(Math.trunc(block)) % treesMax;
    const node = this.#domains.indexOf(to) + 1;
    const key = index * (this.#domains.length + 1) + node;
    return this.#sources.getOrInsertComputed(key, () => this.#sourcesIn(this.#tree(index), node));
  }

  #tree(index: number): Tree {
    while (this.#trees.length <= index) this.#trees.push(this.#nextTree());
    return this.#trees[index] as Tree;
  }

  #nextTree(): Tree {
    const order = this.#loads.map((_, node) => node).slice(1);
    const chance = this.#loads.map((_, node) => hashText(String(node), this.#trees.length));
    const load = (node: number): number => this.#loads[node] ?? 0;
    order.sort((a, b) => load(a) - load(b) || (chance[a] ?? 0) - (chance[b] ?? 0) || a - b);
    const ranks = this.#loads.map(() => 0);
    for (const [i, node] of order.entries()) ranks[node] = i + 1;
    const parents = cheapestTree(this.#weights(ranks), ranks.length);
    for (const [to, from] of parents.entries()) {
      if (to === 0) continue;
      const effort = this.#efforts[from * ranks.length + to] ?? 1;
      this.#loads[to] = (this.#loads[to] ?? 0) + effort;
      this.#loads[from] = (this.#loads[from] ?? 0) + effort;
    }
    return { parents, positions: positionsOf(parents, ranks) };
  }

  /** Orders links by price, then by paid origin reads, then by the sender's accumulated load. */
  #weights(ranks: readonly number[]): Float64Array {
    const size = ranks.length;
    const paidOrigin = size * size;
    const aboveAllTies = size * (paidOrigin + 1);
    return this.#costs.map((cost, link) => {
      const tie = link >= size ? (ranks[Math.floor(link / size)] ?? 0) : cost > 0 ? paidOrigin : 0;
      return cost * aboveAllTies + tie;
    });
  }

  #sourcesIn({ parents, positions }: Tree, to: number): readonly BlockSource[] {
    const parent = parents[to] ?? 0;
    if (parent === 0) return ["origin"];
    const cost = (from: number): number => this.#costs[from * parents.length + to] ?? 0;
    const position = (node: number): number => positions[node] ?? 0;
    const others = positions.flatMap((_, from) =>
      from > 0 && from !== parent && position(from) < position(to) && cost(from) <= cost(0) ? [from] : [],
    );
    others.sort((a, b) => cost(a) - cost(b) || position(a) - position(b));
    return [...[parent, ...others].map((from) => this.#domains[from - 1] as PriceLocation), "origin"];
  }
}

/** Default for links without a configured rate: 10 Gbit/s. */
const usualBytesPerSecond = 1.25e9;

function rateOf(prices: Prices, from: PriceLocation, to: PriceLocation): number {
  const rate = prices.bytesPerSecond(from, to) ?? usualBytesPerSecond;
  return rate > 0 ? rate : usualBytesPerSecond;
}

/** Orders by depth in the tree, then by accumulated load. */
function positionsOf(parents: Int32Array, ranks: readonly number[]): readonly number[] {
  const depth = (node: number): number => (node === 0 ? 0 : 1 + depth(parents[node] ?? 0));
  const depths = ranks.map((_, node) => depth(node));
  const order = ranks.map((_, node) => node);
  order.sort((a, b) => (depths[a] ?? 0) - (depths[b] ?? 0) || (ranks[a] ?? 0) - (ranks[b] ?? 0));
  const positions = ranks.map(() => 0);
  for (const [position, node] of order.entries()) positions[node] = position;
  return positions;
}

/**
 * Minimum spanning arborescence from node 0 (Chu and Liu 1965, Edmonds 1967); returns each node's parent. `costs` is
 * indexed by `from * size + to`. Each node takes its cheapest incoming link. A cycle is contracted into one node, and a
 * link into it costs only what it adds.
 */
function cheapestTree(costs: Float64Array, size: number): Int32Array {
  const { parents, paid } = cheapestLinks(costs, size);
  const { groups, count } = groupCycles(parents);
  if (count === size) return parents;
  const smaller = new Float64Array(count * count).fill(Number.POSITIVE_INFINITY);
  const links = new Int32Array(count * count);
  for (let from = 0, link = 0; from < size; from++) {
    const row = (groups[from] as number) * count;
    for (let to = 0; to < size; to++, link++) {
      const at = row + (groups[to] as number);
      const added = (costs[link] as number) - (paid[to] as number);
      if (added >= (smaller[at] as number)) continue;
      smaller[at] = added;
      links[at] = link;
    }
  }
  const found = cheapestTree(smaller, count);
  for (let group = 1; group < count; group++) {
    const link = links[(found[group] as number) * count + group] as number;
    parents[link % size] = Math.floor(link / size);
  }
  return parents;
}

function cheapestLinks(costs: Float64Array, size: number): { parents: Int32Array; paid: Float64Array } {
  const parents = new Int32Array(size);
  const paid = new Float64Array(size).fill(Number.POSITIVE_INFINITY);
  for (let from = 0, link = 0; from < size; from++) {
    for (let to = 0; to < size; to++, link++) {
      const cost = costs[link] as number;
      if (from === to || cost >= (paid[to] as number)) continue;
      paid[to] = cost;
      parents[to] = from;
    }
  }
  parents[0] = 0;
  paid[0] = 0;
  return { parents, paid };
}

/** The nodes of a cycle share a group. Every other node has its own, and node 0 has group 0. */
function groupCycles(parents: Int32Array): { groups: Int32Array; count: number } {
  const groups = new Int32Array(parents.length).fill(-1);
  const seenFrom = new Int32Array(parents.length).fill(-1);
  let count = 0;
  for (let start = 0; start < parents.length; start++) {
    let node = start;
    while (seenFrom[node] === -1) {
      seenFrom[node] = start;
      node = parents[node] as number;
    }
    if (seenFrom[node] === start && groups[node] === -1) {
      for (; groups[node] === -1; node = parents[node] as number) groups[node] = count;
      count++;
    }
    for (node = start; groups[node] === -1; node = parents[node] as number) groups[node] = count++;
  }
  return { groups, count };
}
