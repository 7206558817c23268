/**
 * What a load would do: which workers take part, how much they already hold, how much must leave the under store, and the
 * time below which no schedule can come. Pure: files are added one by one, so that a large model is planned in slices.
 *
 * Bytes come into an egress domain (a region) once: what none of its live workers holds. Where they come from is a matter of prices (load-price.ts).
 */

import { blockCount } from "../../base/blocks.ts";
import type { LoadPlan } from "../../base/cluster.ts";
import type { BudgetStatus } from "../../base/egress/budget.ts";
import { defaultTable, ownNetwork, type PriceLocation, Prices } from "../../base/egress/prices.ts";
import { type ErrorCode, HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { egressDomain, matchesPlace, type Place, parsePlaceSelector } from "../../base/place.ts";
import { formatBytes } from "../../base/units.ts";
import { type BlockMap, coverageBytes } from "../workers/block-map.ts";
import { exceededBudgets } from "./load-budgets.ts";
import { LoadPrice, type LoadPrices } from "./load-price.ts";

export type PlannedWorker = {
  readonly id: WorkerId;
  readonly place: Place;
  readonly capacityBytes: number;
  /** Of its cache: what no eviction may take (pinned, being read). */
  readonly keptBytes?: number;
  /** The largest file that it could take; undefined: not known. */
  readonly fileBytesMax?: number;
  /** What running jobs still have to bring in there, the files of `except` left out. Asked only for workers that have to take a load. */
  readonly promisedBytes?: (except: ReadonlySet<FileVersionId>) => number;
};

export type LoadRates = {
  /** Of the under store, for all workers of a domain together; undefined: assumed. Bytes per second. */
  readonly originBytesPerSecond?: number;
  /** That all workers of the cluster together may take from the under store. */
  readonly originBudgetBytesPerSecond?: number;
  /** Of one worker's network card. */
  readonly linkBytesPerSecond?: number;
};

const freeOfCharge: LoadPrices = { prices: new Prices(defaultTable), storeOf: () => ownNetwork };
/** Taken when nothing is configured: a 10 Gbit/s network. */
const assumedBytesPerSecond = 1.25e9;

export class LoadPlanner {
  readonly #path: Path;
  readonly #to: string;
  readonly #blockMap: BlockMap;
  readonly #rates: LoadRates;
  readonly #live: ReadonlyMap<WorkerId, PlannedWorker>;
  /** Bytes of the model that each live worker holds. */
  readonly #held = new Map<WorkerId, number>();
  /** Live workers and the bytes that they hold together, per domain. */
  readonly #domains = new Map<string, { readonly workers: Set<WorkerId>; heldBytes: number }>();
  readonly #price: LoadPrice;
  readonly #budgets: readonly BudgetStatus[];
  readonly #versions = new Set<FileVersionId>();
  #files = 0;
  #bytes = 0;
  #largest: FileDescriptor | undefined;
  #blocks = 0;
  #obstacle: ErrorCode | undefined;
  /** Workers are there, and none where they are wanted: to wait would help nobody who has mistyped a place. */
  #isElsewhere = false;

  /** Throws `invalid` when `to` selects nothing that could exist. */
  constructor(dependencies: {
    readonly path: Path;
    readonly to: string;
    readonly live: readonly PlannedWorker[];
    readonly blockMap: BlockMap;
    readonly rates?: LoadRates;
    /** Absent: no byte costs anything. */
    readonly prices?: LoadPrices;
  }) {
    parsePlaceSelector(dependencies.to);
    this.#path = dependencies.path;
    this.#to = dependencies.to;
    this.#blockMap = dependencies.blockMap;
    this.#rates = dependencies.rates ?? {};
    this.#price = new LoadPrice(dependencies.prices ?? freeOfCharge);
    this.#budgets = dependencies.prices?.budgets ?? [];
    this.#live = new Map(dependencies.live.map((worker) => [worker.id, worker]));
    for (const { id, place } of dependencies.live) {
      const domain = this.#domains.get(egressDomain(place)) ?? { workers: new Set<WorkerId>(), heldBytes: 0 };
      domain.workers.add(id);
      this.#domains.set(egressDomain(place), domain);
    }
  }

  add(file: FileDescriptor): void {
    const { inodeId, contentVersion, sizeBytes, blockSizeBytes } = file;
    this.#files++;
    this.#versions.add(file.id);
    this.#bytes += sizeBytes;
    if (sizeBytes > (this.#largest?.sizeBytes ?? 0)) this.#largest = file;
    this.#blocks += blockCount(sizeBytes, blockSizeBytes);
    let held = false;
    this.#blockMap.forEachHolder(inodeId, contentVersion, (id, coverage) => {
      if (!this.#live.has(id)) return;
      held = true;
      const bytes = coverageBytes(coverage, sizeBytes, blockSizeBytes);
      this.#held.set(id, (this.#held.get(id) ?? 0) + bytes);
    });
    const missing = new Map<PriceLocation, number>();
    for (const [spot, domain] of this.#domains) {
      const union = held ? this.#blockMap.union(inodeId, contentVersion, domain.workers) : undefined;
      const bytes = union === undefined ? 0 : coverageBytes(union, sizeBytes, blockSizeBytes);
      domain.heldBytes += bytes;
      missing.set(spot as PriceLocation, sizeBytes - bytes);
    }
    this.#price.add(file, missing);
  }

  /** `leftOut`: objects at or below the path that the namespace does not have. */
  finish(leftOut = 0): LoadPlan {
    const problems: string[] = [];
    const chosen = this.#choose(problems);
    if (problems.length > 0) this.#obstacle = "unavailable";
    if (this.#files === 0) {
      const why = leftOut === 0 ? "" : `, ${leftOut} objects there are left out: the leader's log says why`;
      problems.push(`there is no file at or below ${this.#path}${why}`);
      this.#obstacle = "not-found";
    }
    let cachedBytes = 0;
    let missingMax = 0;
    for (const worker of chosen) {
      const held = this.#heldBy(worker);
      cachedBytes += held;
      missingMax = Math.max(missingMax, this.#bytes - held);
      const lack = this.#lackOf(worker);
      if (lack === undefined) continue;
      this.#obstacle ??= "no-space";
      problems.push(lack);
    }
    const domains = [...new Set(chosen.map(({ place }) => egressDomain(place)))] as PriceLocation[];
    const originMax = Math.max(
      0,
      ...domains.map((domain) => this.#bytes - (this.#domains.get(domain)?.heldBytes ?? 0)),
    );
    const copies = chosen.map((worker) => ({
      domain: egressDomain(worker.place) as PriceLocation,
      missingBytes: this.#bytes - this.#heldBy(worker),
    }));
    const { originBytes, slowest, egress, moved } = this.#price.of(domains, copies);
    const exceeded = exceededBudgets(this.#path, moved, this.#budgets);
    const rates = this.#ratesOf();
    const { originBudgetBytesPerSecond = Number.POSITIVE_INFINITY } = this.#rates;
    const boundSeconds = Math.max(
      originMax / rates.originBytesPerSecond,
      originBytes / originBudgetBytesPerSecond,
      missingMax / rates.linkBytesPerSecond,
    );
    const isLink = slowest !== undefined && slowest.seconds > boundSeconds;
    return {
      path: this.#path,
      files: this.#files,
      bytes: this.#bytes,
      blocks: this.#blocks,
      cachedBytes,
      originBytes,
      boundSeconds: isLink ? slowest.seconds : boundSeconds,
      rates: isLink ? { ...rates, source: slowest.name } : rates,
      workers: chosen.map(({ id }) => id),
      problems,
      ...(leftOut > 0 ? { inexpressible: leftOut } : {}),
      ...(egress === undefined ? {} : { egress }),
      ...(exceeded.length === 0 ? {} : { exceeded }),
    };
  }

  /** After `finish`. Throws when the plan has problems: `not-found`, `unavailable` (workers) or `no-space`. */
  refuseProblems({ problems, path }: LoadPlan): void {
    if (this.#obstacle === undefined) return;
    const options = this.#isElsewhere ? { retryable: false } : {};
    throw new HeadpondError(this.#obstacle, `cannot load ${path}: ${problems.join("; ")}`, options);
  }

  #choose(problems: string[]): readonly PlannedWorker[] {
    const live = [...this.#live.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
    const selector = parsePlaceSelector(this.#to);
    if (live.length === 0) {
      problems.push("no worker is live: start one, or wait until it has registered");
      return [];
    }
    if (selector.kind === "match") {
      const matching = live.filter(({ place }) => matchesPlace(place, selector));
      this.#isElsewhere = matching.length === 0;
      if (this.#isElsewhere) problems.push(`none of the ${live.length} live workers is in ${this.#to}`);
      return matching;
    }
    if (selector.kind === "all") return live;
    if (selector.kind === "workers") {
      const absent = selector.ids.filter((id) => !this.#live.has(id as WorkerId));
      if (absent.length > 0) problems.push(`${absent.join(", ")} ${absent.length === 1 ? "is" : "are"} not live`);
      return live.filter(({ id }) => selector.ids.includes(id));
    }
    if (selector.count > live.length) {
      problems.push(`${selector.count} workers were asked for, ${live.length} are live`);
    }
    // Those with room for it; of them those that already hold most, then those with most room, so that as little as possible has to move.
    const lacking = new Set(live.filter((worker) => this.#lackOf(worker) !== undefined));
    const byMerit = live.sort(
      (a, b) =>
        Number(lacking.has(a)) - Number(lacking.has(b)) || this.#heldBy(b) - this.#heldBy(a) || roomOf(b) - roomOf(a),
    );
    return byMerit.slice(0, selector.count).sort((a, b) => (a.id < b.id ? -1 : 1));
  }

  /** Why the load cannot fit; undefined: it can. What is held of it may be part of what is kept. */
  #lackOf(worker: PlannedWorker): string | undefined {
    const { id, capacityBytes, keptBytes = 0, fileBytesMax = Number.POSITIVE_INFINITY } = worker;
    if (this.#largest !== undefined && this.#largest.sizeBytes > fileBytesMax) {
      const { path, sizeBytes } = this.#largest;
      return (
        `${path} has ${formatBytes(sizeBytes)} (${sizeBytes} B), and the largest cache directory of worker ${id} ` +
        `${formatBytes(fileBytesMax)} (${fileBytesMax} B): a file lies whole in one`
      );
    }
    const promisedBytes = worker.promisedBytes?.(this.#versions) ?? 0;
    const othersBytes = Math.max(0, keptBytes - this.#heldBy(worker));
    if (this.#bytes + othersBytes + promisedBytes <= capacityBytes) return undefined;
    const taken = [
      ...(othersBytes === 0 ? [] : [`${formatBytes(othersBytes)} are pinned or in use`]),
      ...(promisedBytes === 0 ? [] : [`${formatBytes(promisedBytes)} are promised to running jobs`]),
    ];
    return (
      `worker ${id} has a cache of ${formatBytes(capacityBytes)} (${capacityBytes} B), ` +
      `${taken.length === 0 ? "" : `of which ${taken.join(" and ")}, `}the load takes ` +
      `${formatBytes(this.#bytes)} (${this.#bytes} B): give it more, or choose other workers`
    );
  }

  #heldBy({ id }: PlannedWorker): number {
    return this.#held.get(id) ?? 0;
  }

  /** A bound is what the machines allow, not what was measured lately: an idle cluster has measured nothing of worth. */
  #ratesOf(): LoadPlan["rates"] {
    const { originBytesPerSecond, originBudgetBytesPerSecond: budget } = this.#rates;
    const known = pickRate(originBytesPerSecond);
    const origin = budget !== undefined && budget < known.rate ? { rate: budget, source: "budget" } : known;
    const link = pickRate(this.#rates.linkBytesPerSecond);
    return {
      originBytesPerSecond: origin.rate,
      linkBytesPerSecond: link.rate,
      source: origin.source === link.source ? origin.source : `origin ${origin.source}, link ${link.source}`,
    };
  }
}

function roomOf({ capacityBytes, keptBytes = 0 }: PlannedWorker): number {
  return capacityBytes - keptBytes;
}

function pickRate(configured: number | undefined): { readonly rate: number; readonly source: string } {
  if (configured !== undefined && configured > 0) return { rate: configured, source: "configured" };
  return { rate: assumedBytesPerSecond, source: "assumed" };
}
