/**
 * Where regions that load together take a block from: the cheapest tree that reaches all of them from the origin. Each
 * worker works it out for itself; the same input gives the same tree, so nobody has to ask anybody.
 *
 * Among equally cheap trees the origin gives the block fewest times, and the region that passes it on is the one that
 * has had least to do for the blocks that came earlier: all links between regions carry their share.
 */

import { hashText } from "../rendezvous.ts";
import { microDollars, type PriceLocation, type Prices } from "./prices.ts";

export type BlockSource = PriceLocation | "origin";

export type BlockRoute = {
  readonly to: PriceLocation;
  /** Regions that load together; `to` is one of them. The order does not matter. */
  readonly domains: readonly PriceLocation[];
  /** Where the under store is. */
  readonly origin: PriceLocation;
  /** Shares go round by this number. For files of one block take something that differs from file to file. */
  readonly block: number;
  readonly prices: Prices;
};

/** After as many blocks the trees repeat: divisible by most numbers of regions. */
const treesMax = 240;
/** So many say how much each link carries, and are worked out in one go: a master that plans loads has others to answer. */
const treesSampled = 60;
/** Sets of regions whose trees are kept for one table of prices. */
const keptSetsMax = 32;

/**
 * Where the domain takes a block from, the best first; ends with `origin`. First choices are the tree. The others are
 * cheaper than the origin or as cheap, and whichever of its sources each domain takes, they never wait in a circle.
 */
export function sourcesOfBlock({ to, domains, origin, block, prices }: BlockRoute): readonly BlockSource[] {
  return treesOf(domains.includes(to) ? domains : [...domains, to], origin, prices).sources(block, to);
}

/** From where the domain takes how much of a large file, as parts of 1: the first choices of all its blocks. */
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

const kept = new WeakMap<Prices, Map<string, Trees>>();

function treesOf(domains: readonly PriceLocation[], origin: PriceLocation, prices: Prices): Trees {
  const sets = kept.get(prices) ?? new Map<string, Trees>();
  kept.set(prices, sets);
  const key = `${origin} ${domains.join(" ")}`;
  const known = sets.get(key);
  if (known !== undefined) return known;
  const oldest = sets.keys().next();
  if (sets.size >= keptSetsMax && oldest.done !== true) sets.delete(oldest.value);
  const trees = new Trees([...new Set(domains)].sort(), origin, prices);
  sets.set(key, trees);
  return trees;
}

type Tree = {
  /** By the number of the domain, from 1; 0 is the origin. */
  readonly parents: Int32Array;
  /** Each domain's place in a row where all come after those from which they take. */
  readonly turns: readonly number[];
};

/** The trees of one set of domains, each worked out when a block first asks for it. */
class Trees {
  readonly #domains: readonly PriceLocation[];
  /** Micro-dollars a GB, at `from * nodes + to`. */
  readonly #costs: Float64Array;
  /** How long a block takes over the link, relative. */
  readonly #efforts: Float64Array;
  readonly #trees: Tree[] = [];
  /** What each domain has had to do for all trees so far. */
  readonly #loads: number[];
  readonly #sources = new Map<number, readonly BlockSource[]>();

  constructor(domains: readonly PriceLocation[], origin: PriceLocation, prices: Prices) {
    this.#domains = domains;
    const spots = [origin, ...domains];
    const links = spots.flatMap((from) => spots.map((to) => ({ from, to })));
    this.#costs = Float64Array.from(links, ({ from, to }) => microDollars(1e9, prices.dollarsPerGb(from, to)));
    this.#efforts = Float64Array.from(links, ({ from, to }) => usualBytesPerSecond / rateOf(prices, from, to));
    this.#loads = spots.map(() => 0);
  }

  sources(block: number, to: PriceLocation): readonly BlockSource[] {
    const turn = Math.abs(Math.trunc(block)) % treesMax;
    const node = this.#domains.indexOf(to) + 1;
    const key = turn * (this.#domains.length + 1) + node;
    let sources = this.#sources.get(key);
    if (sources === undefined) {
      sources = this.#sourcesIn(this.#tree(turn), node);
      this.#sources.set(key, sources);
    }
    return sources;
  }

  #tree(turn: number): Tree {
    while (this.#trees.length <= turn) this.#trees.push(this.#nextTree());
    return this.#trees[turn] as Tree;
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
    return { parents, turns: turnsOf(parents, ranks) };
  }

  /** The price decides; then how often the origin is paid; then who has had least to do. */
  #weights(ranks: readonly number[]): Float64Array {
    const size = ranks.length;
    const paidOrigin = size * size;
    const aboveAllTies = size * (paidOrigin + 1);
    return this.#costs.map((cost, link) => {
      const tie = link >= size ? (ranks[Math.floor(link / size)] ?? 0) : cost > 0 ? paidOrigin : 0;
      return cost * aboveAllTies + tie;
    });
  }

  #sourcesIn({ parents, turns }: Tree, to: number): readonly BlockSource[] {
    const parent = parents[to] ?? 0;
    if (parent === 0) return ["origin"];
    const cost = (from: number): number => this.#costs[from * parents.length + to] ?? 0;
    const turn = (node: number): number => turns[node] ?? 0;
    const others = turns.flatMap((_, from) =>
      from > 0 && from !== parent && turn(from) < turn(to) && cost(from) <= cost(0) ? [from] : [],
    );
    others.sort((a, b) => cost(a) - cost(b) || turn(a) - turn(b));
    return [...[parent, ...others].map((from) => this.#domains[from - 1] as PriceLocation), "origin"];
  }
}

/** Of links whose rate nobody has set: 10 Gbit/s. */
const usualBytesPerSecond = 1.25e9;

function rateOf(prices: Prices, from: PriceLocation, to: PriceLocation): number {
  const rate = prices.bytesPerSecond(from, to) ?? usualBytesPerSecond;
  return rate > 0 ? rate : usualBytesPerSecond;
}

/** Nearest to the origin first; of those as near, who has had least to do. */
function turnsOf(parents: Int32Array, ranks: readonly number[]): readonly number[] {
  const depth = (node: number): number => (node === 0 ? 0 : 1 + depth(parents[node] ?? 0));
  const depths = ranks.map((_, node) => depth(node));
  const order = ranks.map((_, node) => node);
  order.sort((a, b) => (depths[a] ?? 0) - (depths[b] ?? 0) || (ranks[a] ?? 0) - (ranks[b] ?? 0));
  const turns = ranks.map(() => 0);
  for (const [turn, node] of order.entries()) turns[node] = turn;
  return turns;
}

/**
 * The cheapest tree from node 0 to all others over directed links (Chu and Liu 1965, Edmonds 1967): the parent of each.
 * `costs` holds the cost of the link at `from * size + to`. Each node takes its cheapest link. Nodes that then wait in a
 * circle become one, and a link into it costs what it adds.
 */
function cheapestTree(costs: Float64Array, size: number): Int32Array {
  const { parents, paid } = cheapestLinks(costs, size);
  const { groups, count } = groupCircles(parents);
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

/** The nodes of a circle share a group; all others have one of their own, and node 0 has group 0. */
function groupCircles(parents: Int32Array): { groups: Int32Array; count: number } {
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
