/** The live workers, from the masters' versioned list, and their ownership order within each domain: a region, or a zone. */

import { Domains } from "../../base/egress/domains.ts";
import type { PriceLocation } from "../../base/egress/prices.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { ownerOrder } from "../../base/rendezvous.ts";
import type { ListedWorker } from "../../base/worker-messages.ts";
import type { Clock } from "../../io/clock.ts";

/** The live workers under a version: `ListedWorkers`, or a list as masters know it. */
export type MemberList = { readonly version: number; readonly workers: readonly ListedWorker[] };

/** How long an unresponsive worker is skipped. */
const suspicionMs = 2000;
/** How long an unresponsive network interface of a worker is skipped. */
const failedInterfaceMs = 30_000;
/** Files whose coordinator order is cached. */
const ordersMax = 2000;

export class Members {
  readonly self: WorkerId;
  readonly #place: Place;
  #domains = Domains.regions;
  #domain: PriceLocation;
  readonly #clock: Clock;
  #list: MemberList = { version: 0, workers: [] };
  #changedMs = 0;
  #domainIds: readonly WorkerId[] = [];
  /** The region's workers that are not draining; all of them if all are. */
  #ownerIds: readonly WorkerId[] = [];
  /** The same for other regions, computed on demand. */
  readonly #ownersElsewhere = new Map<PriceLocation, readonly WorkerId[]>();
  readonly #byId = new Map<WorkerId, ListedWorker>();
  readonly #suspectedUntilMs = new Map<WorkerId, number>();
  readonly #brokenUntilMs = new Map<string, number>();
  readonly #orders = new Map<FileVersionId, readonly WorkerId[]>();
  #waiters = new Set<() => void>();
  #first: Promise<boolean> | undefined;

  constructor(options: { readonly self: WorkerId; readonly place: Place; readonly clock: Clock }) {
    this.self = options.self;
    this.#place = options.place;
    this.#domain = this.#domains.of(options.place);
    this.#clock = options.clock;
  }

  /** This worker's domain. It can change with the list. */
  get domain(): PriceLocation {
    return this.#domain;
  }

  get version(): number {
    return this.#list.version;
  }

  get list(): MemberList {
    return this.#list;
  }

  /** Sets the newest list. `masters/` decides which master's list counts. */
  setList(list: MemberList): void {
    if (list === this.#list) return;
    if (list.version !== this.#list.version) {
      this.#changedMs = this.#clock.monotonicMs();
      // A worker in a new list may have returned. If some still skipped it, a block would have two owners.
      this.#suspectedUntilMs.clear();
    }
    this.#list = list;
    this.#domains = Domains.listed(list.workers);
    this.#domain = this.#domains.of(this.#place);
    this.#byId.clear();
    this.#brokenUntilMs.clear();
    this.#orders.clear();
    this.#ownersElsewhere.clear();
    for (const worker of list.workers) {
      this.#byId.set(worker.id, worker);
    }
    const domain = this.#workersIn(this.domain);
    this.#domainIds = domain.map((w) => w.id);
    this.#ownerIds = ownersAmong(domain);
    const waiters = this.#waiters;
    this.#waiters = new Set();
    for (const wake of waiters) wake();
  }

  /** How long the list has been as it is. */
  get unchangedForMs(): number {
    return this.#clock.monotonicMs() - this.#changedMs;
  }

  /** The workers of this region, the block's best owner first. */
  order(id: FileVersionId, block: BlockIndex): readonly WorkerId[] {
    return ownerOrder(id, block, this.#ownerIds);
  }

  /** Like `order`, for a frequently used block; cached until the list changes. */
  coordinatorOrder(id: FileVersionId, block: BlockIndex): readonly WorkerId[] {
    if (this.#orders.size >= ordersMax) this.#orders.clear();
    let order = this.#orders.get(id);
    if (order === undefined) this.#orders.set(id, (order = this.order(id, block)));
    return order;
  }

  /** Like `order`, for another region. */
  orderIn(domain: PriceLocation, id: FileVersionId, block: BlockIndex): readonly WorkerId[] {
    let owners = this.#ownersElsewhere.get(domain);
    if (owners === undefined) this.#ownersElsewhere.set(domain, (owners = ownersAmong(this.#workersIn(domain))));
    return ownerOrder(id, block, owners);
  }

  #workersIn(domain: PriceLocation): readonly ListedWorker[] {
    return this.#list.workers.filter(({ place }) => this.#domains.of(place) === domain);
  }

  domainOf(worker: WorkerId): PriceLocation | undefined {
    const place = this.place(worker);
    return place === undefined ? undefined : this.#domains.of(place);
  }

  /** All workers are in this region. */
  get isAlone(): boolean {
    return this.#domainIds.length === this.#list.workers.length;
  }

  /** The listed workers of this region. */
  get domainSize(): number {
    return this.#domainIds.length;
  }

  /** The workers of this region that own blocks. */
  owners(): ListedWorker[] {
    return this.#ownerIds.flatMap((id) => this.#byId.get(id) ?? []);
  }

  /** The other workers of this region. */
  peers(): readonly WorkerId[] {
    return this.#domainIds.filter((worker) => worker !== this.self);
  }

  isInDomain(worker: WorkerId): boolean {
    return this.#domainIds.includes(worker);
  }

  /** `host:port` of its data port. */
  address(worker: WorkerId): string | undefined {
    return this.#byId.get(worker)?.data;
  }

  /** The address to fetch the block from: round robin over the worker's network interfaces, skipping failed ones. */
  blockAddress(worker: WorkerId, block: BlockIndex): string | undefined {
    const { data, cards = [] } = this.#byId.get(worker) ?? {};
    if (data === undefined || cards.length === 0) return data;
    const nowMs = this.#clock.monotonicMs();
    const usable = [data, ...cards].filter((address) => (this.#brokenUntilMs.get(address) ?? 0) <= nowMs);
    return usable[block % usable.length] ?? data;
  }

  /** Skips a failed address. False if it is the worker's only or primary one, so that the worker itself has failed. */
  skipInterface(worker: WorkerId, address: string): boolean {
    const { data, cards = [] } = this.#byId.get(worker) ?? {};
    if (address === data || !cards.includes(address)) return false;
    this.#brokenUntilMs.set(address, this.#clock.monotonicMs() + failedInterfaceMs);
    return true;
  }

  place(worker: WorkerId): Place | undefined {
    return this.#byId.get(worker)?.place;
  }

  suspect(worker: WorkerId): void {
    this.#suspectedUntilMs.set(worker, this.#clock.monotonicMs() + suspicionMs);
  }

  trust(worker: WorkerId): void {
    this.#suspectedUntilMs.delete(worker);
  }

  isSuspected(worker: WorkerId): boolean {
    return (this.#suspectedUntilMs.get(worker) ?? 0) > this.#clock.monotonicMs();
  }

  suspected(): readonly WorkerId[] {
    return [...this.#suspectedUntilMs.keys()].filter((worker) => this.isSuspected(worker));
  }

  /** Waits for the first list, once and briefly. Later calls resolve at once. */
  async waitForFirst(timeoutMs: number): Promise<void> {
    if (this.#list.version > 0) return;
    this.#first ??= this.waitForVersion(1, timeoutMs);
    await this.#first;
  }

  /** Resolves when the list has at least `version`, or after `timeoutMs`; says which. */
  async waitForVersion(version: number, timeoutMs: number): Promise<boolean> {
    const deadlineMs = this.#clock.monotonicMs() + timeoutMs;
    while (this.#list.version < version) {
      const remainingMs = deadlineMs - this.#clock.monotonicMs();
      if (remainingMs <= 0) return false;
      await new Promise<void>((resolve) => {
        const timer = this.#clock.timer(remainingMs, () => {
          this.#waiters.delete(wake);
          resolve();
        });
        const wake = (): void => {
          timer.clear();
          resolve();
        };
        this.#waiters.add(wake);
      });
    }
    return true;
  }
}

/** The workers that are not draining; all of them if all are. */
function ownersAmong(workers: readonly ListedWorker[]): readonly WorkerId[] {
  const staying = workers.filter(({ draining }) => draining !== true);
  return (staying.length > 0 ? staying : workers).map(({ id }) => id);
}
