/**
 * Plans a load: the target workers, the bytes already cached, the origin traffic and the minimum load time. Pure; files
 * are added one by one so that a large model can be planned in time slices.
 *
 * A domain (a region, or a zone) fetches once the bytes that none of its live workers has. Prices determine the source (load-price.ts).
 */

import { present } from "../../base/assert.ts";
import { blockCount } from "../../base/blocks.ts";
import { defined } from "../../base/defined.ts";
import type { BudgetStatus } from "../../base/egress/budget.ts";
import { Domains } from "../../base/egress/domains.ts";
import { defaultTable, ownNetwork, type PriceLocation, Prices } from "../../base/egress/prices.ts";
import { type ErrorCode, HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import type { Labels } from "../../base/labels.ts";
import type { Path } from "../../base/path.ts";
import { matchesPlace, type Place, parsePlaceSelector } from "../../base/place.ts";
import { type ProblemCode, problemCodes, tooLarge } from "../../base/status/problem-codes.ts";
import { formatBytes } from "../../base/units.ts";
import { type BlockMap, coverageBytes } from "../workers/block-map.ts";
import type { Survey } from "./encoding-survey.ts";
import { exceededBudgets } from "./load-budgets.ts";
import { type EncodedLoad, type EncodingWorker, planEncoding } from "./load-encoding.ts";
import { LoadPrice, type LoadPrices, type PricedLoad } from "./load-price.ts";

export type PlannedWorker = {
  readonly id: WorkerId;
  readonly place: Place;
  readonly labels?: Labels;
  readonly capacityBytes: number;
  /** Its capacity is smaller than usual. */
  readonly hasFailedDrive?: boolean;
  readonly hasStalledDrive?: boolean;
  /** It sends and receives encoded blocks. */
  readonly encodes?: boolean;
  /** Cached bytes that cannot be evicted (pinned or being read). */
  readonly keptBytes?: number;
  /** Why the load would exceed its team's quota there, if it would. */
  readonly quotaProblem?: () => string | undefined;
  /** Names the teams that protect its space. */
  readonly owners?: () => string | undefined;
  /** The largest file that the worker can cache, if known. */
  readonly fileBytesMax?: number;
  /** Space reserved by running jobs, excluding the files in `except`. Called only for candidate workers. */
  readonly promisedBytes?: (except: ReadonlySet<FileVersionId>) => number;
};

/** A worker that the selector matches. */
export type Candidate = Pick<PlannedWorker, "id" | "place"> & {
  readonly domain: PriceLocation;
  readonly missingBytes: number;
  /** The bytes that no live worker of its domain has. */
  readonly domainMissingBytes: number;
  /** Why the load does not fit. */
  readonly problem: string | undefined;
};

export type LoadRates = {
  /** Under store bandwidth for a whole region. A default is assumed if absent. */
  readonly originBytesPerSecond?: number;
  /** The cluster-wide origin rate limit. */
  readonly originBudgetBytesPerSecond?: number;
  /** Bandwidth of one worker's NIC. */
  readonly linkBytesPerSecond?: number;
};

/** Problems that the error of a refused load spells out. There can be one for each worker. */
const problemsNamedMax = 3;
/** Ends the problem of a plan that names absent workers. */
export const notLive = "not live";

type SpaceProblem = { readonly reason: string; readonly code?: ProblemCode };

const freeOfCharge: LoadPrices = { prices: new Prices(defaultTable), storeOf: () => ownNetwork };
/** The default rate: 10 Gbit/s. */
export const assumedBytesPerSecond = 1.25e9;

export class LoadPlanner {
  readonly #path: Path;
  readonly #to: string;
  readonly #blockMap: BlockMap;
  readonly #rates: LoadRates;
  readonly #live: ReadonlyMap<WorkerId, PlannedWorker>;
  /** Bytes of the model cached on each live worker. */
  readonly #cachedBytes = new Map<WorkerId, number>();
  readonly #domainOf: (place: Place) => PriceLocation;
  /** Per domain: its live workers and the distinct bytes that they cache. */
  readonly #domains = new Map<PriceLocation, { readonly workers: Set<WorkerId>; cachedBytes: number }>();
  readonly #price: LoadPrice;
  readonly #budgets: readonly BudgetStatus[];
  readonly #versions = new Set<FileVersionId>();
  readonly #survey: Survey | undefined;
  /** Per worker, the bytes of the model for which it has the best base file. */
  readonly #baseBytes = new Map<WorkerId, number>();
  /** Computed on first use, after all files are added. */
  #encodingWorkers: readonly EncodingWorker[] | undefined;
  #files = 0;
  #bytes = 0;
  #largest: FileDescriptor | undefined;
  #blocks = 0;
  #obstacle: ErrorCode | undefined;
  readonly #problemCodes = new Set<ProblemCode>();
  /** Workers are live, but none matches the selector. Not retryable, because the location is probably mistyped. */
  #isElsewhere = false;

  /** Throws `invalid` if `to` is malformed. */
  constructor(dependencies: {
    readonly path: Path;
    readonly to: string;
    readonly live: readonly PlannedWorker[];
    readonly blockMap: BlockMap;
    readonly rates?: LoadRates;
    /** If absent, all traffic is free. */
    readonly prices?: LoadPrices | undefined;
    /** If absent, every domain is a region. */
    readonly domains?: Domains;
    /** If absent, nothing is expected to be encoded. */
    readonly survey?: Survey | undefined;
  }) {
    parsePlaceSelector(dependencies.to);
    this.#path = dependencies.path;
    this.#to = dependencies.to;
    this.#survey = dependencies.survey;
    this.#blockMap = dependencies.blockMap;
    this.#rates = dependencies.rates ?? {};
    this.#price = new LoadPrice(dependencies.prices ?? freeOfCharge);
    this.#budgets = dependencies.prices?.budgets ?? [];
    this.#live = new Map(dependencies.live.map((worker) => [worker.id, worker]));
    const { domains = Domains.regions } = dependencies;
    this.#domainOf = (place) => domains.of(place);
    for (const { id, place } of dependencies.live) {
      const domain = this.#domains.get(domains.of(place)) ?? { workers: new Set<WorkerId>(), cachedBytes: 0 };
      domain.workers.add(id);
      this.#domains.set(domains.of(place), domain);
    }
  }

  add(file: FileDescriptor): void {
    const { inodeId, contentVersion, sizeBytes, blockSizeBytes } = file;
    this.#files++;
    this.#versions.add(file.id);
    this.#bytes += sizeBytes;
    if (sizeBytes > (this.#largest?.sizeBytes ?? 0)) this.#largest = file;
    this.#blocks += blockCount(sizeBytes, blockSizeBytes);
    let cached = false;
    this.#blockMap.forEachHolder(inodeId, contentVersion, (id, coverage) => {
      if (!this.#live.has(id)) return;
      cached = true;
      const bytes = coverageBytes(coverage, sizeBytes, blockSizeBytes);
      this.#cachedBytes.set(id, (this.#cachedBytes.get(id) ?? 0) + bytes);
    });
    const missing = new Map<PriceLocation, number>();
    for (const [name, domain] of this.#domains) {
      const union = cached ? this.#blockMap.union(inodeId, contentVersion, domain.workers) : undefined;
      const bytes = union === undefined ? 0 : coverageBytes(union, sizeBytes, blockSizeBytes);
      domain.cachedBytes += bytes;
      missing.set(name, sizeBytes - bytes);
    }
    this.#price.add(file, missing);
    const [base] = this.#survey?.bases.get(file) ?? [];
    if (base === undefined) return;
    this.#blockMap.forEachHolder(base.inodeId, base.contentVersion, (id, { complete }) => {
      if (complete) this.#baseBytes.set(id, (this.#baseBytes.get(id) ?? 0) + sizeBytes);
    });
  }

  /**
   * Whether blocks may reach a target that encodes over a link worth encoding, with an entry worker if need be. Call
   * after all files are added.
   */
  mayEncode(): boolean {
    const chosen = this.#choose([]);
    if (!chosen.some(({ encodes }) => encodes === true)) return false;
    const domains = new Set(chosen.map(({ place }) => this.#domainOf(place)));
    const { encoded, missed } = this.#price.of([...domains], []);
    return encoded.plainBytes > 0 || missed !== undefined;
  }

  /** `leftOut` counts objects at or below the path that the namespace cannot represent. */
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
      const cached = this.#cachedOn(worker);
      cachedBytes += cached;
      missingMax = Math.max(missingMax, this.#bytes - cached);
      const lack = this.#spaceProblem(worker);
      if (lack === undefined) continue;
      this.#obstacle ??= "no-space";
      problems.push(lack.reason);
      if (lack.code !== undefined) this.#problemCodes.add(lack.code);
    }
    const domains = [...new Set(chosen.map(({ place }) => this.#domainOf(place)))];
    const originMax = Math.max(
      0,
      ...domains.map((domain) => this.#bytes - (this.#domains.get(domain)?.cachedBytes ?? 0)),
    );
    const plannedWorkers = chosen.map(({ id }) => id);
    const copies = chosen.map((worker) => ({
      domain: this.#domainOf(worker.place),
      missingBytes: this.#bytes - this.#cachedOn(worker),
    }));
    const { priced, encoding } = this.#priceEncoded(new Set(plannedWorkers), copies);
    const { originBytes, slowest, egress, moved, unpriced } = priced;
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
      workers: plannedWorkers,
      problems,
      ...(leftOut > 0 ? { inexpressible: leftOut } : {}),
      ...defined({ egress }),
      ...(exceeded.length === 0 ? {} : { exceeded }),
      ...(unpriced.length === 0 ? {} : { unpriced }),
      ...defined({ encoding }),
    };
  }

  /** Call after all files are added. */
  candidates(): Candidate[] {
    return this.#choose([]).map((worker) => {
      const domain = this.#domainOf(worker.place);
      return {
        id: worker.id,
        place: worker.place,
        domain,
        missingBytes: this.#bytes - this.#cachedOn(worker),
        domainMissingBytes: this.#bytes - (this.#domains.get(domain)?.cachedBytes ?? 0),
        problem: this.#spaceProblem(worker)?.reason,
      };
    });
  }

  /** The traffic if exactly these domains load the files. Call after all files are added. */
  priceOf(domains: readonly PriceLocation[]): PricedLoad {
    if (this.#survey === undefined) return this.#price.of(domains, []);
    const targets = this.#choose([]).filter(({ place }) => domains.includes(this.#domainOf(place)));
    return this.#priceEncoded(new Set(targets.map(({ id }) => id)), []).priced;
  }

  /** Call after `finish`. Throws `not-found`, `unavailable` (workers) or `no-space` if the plan has problems. */
  refuseProblems({ problems, path }: LoadPlan): void {
    if (this.#obstacle === undefined) return;
    const problem =
      this.#obstacle === "no-space" ? problemCodes.find((code) => this.#problemCodes.has(code)) : undefined;
    const options = { retryable: this.#isElsewhere ? false : undefined, details: problem && { problem } };
    const named = problems.slice(0, problemsNamedMax);
    const left = problems.length - named.length;
    if (left > 0) named.push(`and ${left} more, which \`headpond load --plan\` lists`);
    throw new HeadpondError(this.#obstacle, `cannot load ${path}: ${named.join("; ")}`, options);
  }

  #priceEncoded(targets: ReadonlySet<WorkerId>, copies: Parameters<LoadPrice["of"]>[1]): EncodedLoad {
    const workerOf = (id: WorkerId): PlannedWorker => present(this.#live.get(id), "a live worker");
    if (this.#survey === undefined) {
      const domains = new Set(Array.from(targets, (id) => this.#domainOf(workerOf(id).place)));
      return { priced: this.#price.of([...domains], copies) };
    }
    // An entry worker should have the least to read from the store, and otherwise the least to evict.
    const heldBytes = (worker: PlannedWorker): number => this.#cachedOn(worker) + (this.#baseBytes.get(worker.id) ?? 0);
    this.#encodingWorkers ??= [...this.#live.values()]
      .sort((a, b) => heldBytes(b) - heldBytes(a) || availableBytes(b) - availableBytes(a) || (a.id < b.id ? -1 : 1))
      .map(({ id, place, encodes = false }) => {
        const baseShare = (this.#baseBytes.get(id) ?? 0) / Math.max(1, this.#bytes);
        return { id, domain: this.#domainOf(place), encodes, baseShare };
      });
    return planEncoding({
      ratio: this.#survey.ratio,
      targets: this.#encodingWorkers.filter(({ id }) => targets.has(id)),
      live: this.#encodingWorkers,
      fits: (id) => this.#spaceProblem(workerOf(id)) === undefined,
      price: (domains, wireRatio) => this.#price.of(domains, copies, wireRatio),
      exceededCount: ({ moved }) => exceededBudgets(this.#path, moved, this.#budgets).filter(({ hard }) => hard).length,
    });
  }

  #choose(problems: string[]): readonly PlannedWorker[] {
    const live = [...this.#live.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
    const selector = parsePlaceSelector(this.#to);
    if (live.length === 0) {
      problems.push("no worker is live: start one, or wait until it has registered");
      return [];
    }
    if (selector.kind === "match") {
      const matching = live.filter(({ place, labels }) => matchesPlace(place, selector, labels));
      this.#isElsewhere = matching.length === 0;
      if (this.#isElsewhere) problems.push(`none of the ${live.length} live workers is in ${this.#to}`);
      return matching;
    }
    if (selector.kind === "all") return live;
    if (selector.kind === "workers") {
      const absent = selector.ids.filter((id) => !this.#live.has(id as WorkerId));
      if (absent.length > 0) problems.push(`${absent.join(", ")} ${absent.length === 1 ? "is" : "are"} ${notLive}`);
      return live.filter(({ id }) => selector.ids.includes(id));
    }
    if (selector.count > live.length) {
      problems.push(`${selector.count} workers were asked for, ${live.length} are live`);
    }
    // Minimize data movement: prefer workers where it fits, then most bytes cached, then drives that answer, then most free space.
    const lacking = new Set(live.filter((worker) => this.#spaceProblem(worker) !== undefined));
    const byMerit = live.sort(
      (a, b) =>
        Number(lacking.has(a)) - Number(lacking.has(b)) ||
        this.#cachedOn(b) - this.#cachedOn(a) ||
        Number(a.hasStalledDrive === true) - Number(b.hasStalledDrive === true) ||
        availableBytes(b) - availableBytes(a),
    );
    return byMerit.slice(0, selector.count).sort((a, b) => (a.id < b.id ? -1 : 1));
  }

  /** The reason why the load does not fit, if any. Its cached bytes may be part of `keptBytes`. */
  #spaceProblem(worker: PlannedWorker): SpaceProblem | undefined {
    const { id, capacityBytes, keptBytes = 0, fileBytesMax = Number.POSITIVE_INFINITY } = worker;
    // The capacity shrinks when other programs fill the disk, but what is cached needs no space.
    if (this.#cachedOn(worker) >= this.#bytes) return quotaProblemOf(worker);
    const untilRepair = worker.hasFailedDrive === true && {
      reason: `worker ${id} has no space for the load while one of its drives is out of service: see headpond doctor`,
    };
    if (this.#largest !== undefined && this.#largest.sizeBytes > fileBytesMax) {
      if (untilRepair) return untilRepair;
      const { path, sizeBytes } = this.#largest;
      const reason =
        `${path} has ${formatBytes(sizeBytes)} (${sizeBytes} B), and the largest cache directory of worker ${id} ` +
        `${formatBytes(fileBytesMax)} (${fileBytesMax} B): ${tooLarge.file}`;
      return { reason, code: "file-too-large" };
    }
    const promisedBytes = worker.promisedBytes?.(this.#versions) ?? 0;
    const othersBytes = Math.max(0, keptBytes - this.#cachedOn(worker));
    const quotaProblem = this.#bytes > capacityBytes ? undefined : quotaProblemOf(worker);
    if (quotaProblem !== undefined) return quotaProblem;
    if (this.#bytes + othersBytes + promisedBytes <= capacityBytes) return undefined;
    if (untilRepair) return untilRepair;
    const excess = this.#bytes > capacityBytes ? `, ${tooLarge.model}` : "";
    const owners = othersBytes + promisedBytes === 0 ? undefined : worker.owners?.();
    const taken = [
      ...(othersBytes === 0 ? [] : [`${formatBytes(othersBytes)} are pinned or in use`]),
      ...(promisedBytes === 0 ? [] : [`${formatBytes(promisedBytes)} are reserved by running jobs`]),
    ];
    const reason =
      `worker ${id} has a cache of ${formatBytes(capacityBytes)} (${capacityBytes} B), ` +
      `${taken.length === 0 ? "" : `of which ${taken.join(" and ")}, `}the load takes ` +
      `${formatBytes(this.#bytes)} (${this.#bytes} B)${excess}: enlarge the cache, or choose other workers` +
      (owners === undefined ? "" : ` (${owners})`);
    return this.#bytes > capacityBytes ? { reason, code: "model-too-large" } : { reason };
  }

  #cachedOn({ id }: PlannedWorker): number {
    return this.#cachedBytes.get(id) ?? 0;
  }

  /** Uses configured rates, not measured ones: an idle cluster has no useful measurements. */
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

function availableBytes({ capacityBytes, keptBytes = 0 }: PlannedWorker): number {
  return capacityBytes - keptBytes;
}

function pickRate(configured: number | undefined): { readonly rate: number; readonly source: string } {
  if (configured !== undefined && configured > 0) return { rate: configured, source: "configured" };
  return { rate: assumedBytesPerSecond, source: "assumed" };
}

function quotaProblemOf(worker: PlannedWorker): SpaceProblem | undefined {
  const reason = worker.quotaProblem?.();
  return reason === undefined ? undefined : { reason, code: "over-quota" };
}
