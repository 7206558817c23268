/**
 * The worker's life cycle: start, executing the masters' orders, and shutdown. Without a master, the worker keeps
 * serving cached data and finishes running fetches. wiring.ts builds the components.
 */

import { type Address, formatAddress } from "../base/address.ts";
import type { WorkerAddress } from "../base/cluster.ts";
import type { PriceView } from "../base/egress/prices.ts";
import type { WorkerId } from "../base/ids.ts";
import type { Labels } from "../base/labels.ts";
import type { ModelCatalogue } from "../base/models/catalogue.ts";
import { hubRootDefault } from "../base/models/model-roots.ts";
import type { Logger } from "../io/logger.ts";
import type { ReadWaits } from "../io/read-waits.ts";
import { BlockCache, type BlockCacheOptions } from "./cache/block-cache.ts";
import type { EgressMeter } from "./egress/meter.ts";
import { EgressStore } from "./egress/store.ts";
import type { Fetcher } from "./fetch/fetcher.ts";
import { ModelFiles } from "./files/model-files.ts";
import { type WorkerLimits, workerLimits } from "./limits.ts";
import type { Claims } from "./loads/claims.ts";
import type { DescribePath } from "./loads/stream-prefetcher.ts";
import type { MasterConnection } from "./masters/master-link.ts";
import type { Order } from "./masters/master-links.ts";
import type { WorkerOptions } from "./options.ts";
import type { Members } from "./peers/members.ts";
import type { ThroughputMonitor } from "./peers/throughput-monitor.ts";
import { AccessState } from "./serve/access-state.ts";
import type { HeldFiles } from "./serve/held-files.ts";
import type { ObjectRoutes } from "./serve/object-routes.ts";
import type { Reader } from "./serve/reader.ts";
import type { WorkerReport } from "./status.ts";
import { makeWorker, type WorkerParts } from "./wiring.ts";

export class Worker {
  readonly id: WorkerId;
  readonly cache: BlockCache;
  readonly access: AccessState;
  /** Exports READY models as files; undefined if that is off. */
  readonly files: ModelFiles | undefined;
  readonly members: Members;
  readonly fetcher: Fetcher;
  readonly reader: Reader;
  readonly writer: Pick<ObjectRoutes, "put">;
  readonly waits: ReadWaits;
  readonly heldFiles: HeldFiles;
  readonly throughput: ThroughputMonitor;
  readonly claims: Claims;
  readonly prices: PriceView;
  readonly egress: EgressMeter;
  readonly #options: WorkerOptions;
  readonly #limits: WorkerLimits;
  readonly #logger: Logger;
  readonly #parts: WorkerParts;
  #dataAddress: Address;
  #httpAddress: Address;

  private constructor(
    options: WorkerOptions,
    id: WorkerId,
    { cache, files, egressStore, access }: Opened,
    limits: WorkerLimits,
  ) {
    this.id = id;
    this.cache = cache;
    this.access = access;
    this.files = files;
    this.#options = options;
    this.#limits = limits;
    this.#logger = options.logger.child({ worker: id });
    this.#dataAddress = options.data;
    this.#httpAddress = options.http;
    const address = (): WorkerAddress => this.address();
    this.#parts = makeWorker({
      ...options,
      id,
      cache,
      files,
      egressStore,
      access,
      limits,
      logger: this.#logger,
      address,
    });
    this.members = this.#parts.peering.members;
    this.fetcher = this.#parts.fetching.fetcher;
    this.reader = this.#parts.serving.reader;
    this.writer = this.#parts.serving.objects;
    this.waits = this.#parts.waiting.waits;
    this.heldFiles = this.#parts.serving.heldFiles;
    this.throughput = this.#parts.peering.throughput;
    this.claims = this.#parts.loading.claims;
    this.prices = this.#parts.masters.prices;
    this.egress = this.#parts.origin.egress;
  }

  /** Recovers the cache, listens, and attaches to the masters, without waiting for them. */
  static async start(options: WorkerOptions): Promise<Worker> {
    const limits = { ...workerLimits, ...options.limits };
    let worker: Worker | undefined;
    const { files, cache } = await openCache(
      { ...options, hasAccessControl: () => worker?.access.isOn ?? true },
      limits,
    );
    const egressStore = await openEgressStore(options, cache);
    const access = await AccessState.open({
      ...options,
      directories: cache.directories,
      masters: options.masters.map(({ name }) => name),
      isExpected: options.expectsAccess === true || options.tls !== undefined,
      hasCredentials: options.nodeToken !== undefined || options.tls !== undefined,
    });
    try {
      const id = await resolveId(options, cache);
      worker = new Worker(options, id, { cache, files, egressStore, access }, limits);
      await worker.#open();
      return worker;
    } catch (error) {
      if (worker === undefined) await Promise.all([access.close(), cache.close(), egressStore.close()]);
      else await worker.close();
      throw error;
    }
  }

  /** The bound address of the data port. */
  get dataAddress(): Address {
    return this.#dataAddress;
  }

  get httpAddress(): Address {
    return this.#httpAddress;
  }

  /** The wall time at which a leader last sent its permissions. */
  get ledMs(): number | undefined {
    return this.#parts.masters.links.ledMs;
  }

  address(): WorkerAddress {
    const host = this.#options.advertisedHost;
    const at = (address: Address): string => formatAddress({ host: host ?? address.host, port: address.port });
    const { port } = this.#dataAddress;
    const cards = (this.#options.interfaceHosts ?? []).map((host) => formatAddress({ host, port }));
    return {
      id: this.id,
      place: this.#options.place,
      data: at(this.#dataAddress),
      http: at(this.#httpAddress),
      gateways: { ...this.#options.gateways?.() },
      ...(cards.length === 0 ? {} : { cards }),
    };
  }

  status(): WorkerReport {
    return this.#parts.status.report();
  }

  /** Starts exporting READY models as files, if that is enabled. */
  showModels(catalogue: ModelCatalogue): void {
    const { links } = this.#parts.masters;
    this.files?.start(catalogue, { reported: () => links.reported(), onShown: () => links.beat() });
  }

  /** Lets the worker prefetch the shard after the one that is being streamed. */
  findShardsWith(describe: DescribePath): void {
    this.#parts.loading.streams.describe = describe;
  }

  get isDraining(): boolean {
    return this.members.list.workers.some(({ id, draining }) => id === this.id && draining === true);
  }

  /** Reports the S3 gateway's multipart uploads to the masters, so that a drain waits until they have moved. */
  reportUploads(count: () => number): void {
    this.#parts.status.uploads = () => ({ count: count(), refusesNew: this.isDraining });
  }

  /** Replaces the labels. Masters learn them on attach. */
  setLabels(labels: Labels): void {
    const { status } = this.#parts;
    if (JSON.stringify(labels) === JSON.stringify(status.labels)) return;
    status.labels = labels;
    this.announce();
  }

  /** Reattaches after `address()` has changed: masters learn the address on attach. */
  announce(): void {
    for (const link of this.#parts.masters.links.all()) link.reattach();
  }

  /** Lets readers finish for up to `closeGraceMs`, then stops and makes the cache durable. */
  async close(): Promise<void> {
    const { masters, peering, origin, fetching, verification, loading, writing, serving, http } = this.#parts;
    const { scrub, digests } = verification;
    const { loads, claims, reports } = loading;
    const { origins, stores, egress, egressReports } = origin;
    const { written, copies } = writing;
    await this.files?.close();
    await egressReports.close();
    await masters.links.close();
    await this.access.close();
    await verification.diskWatch.close();
    await verification.repairs.close();
    await scrub.close();
    verification.hashes.close();
    await this.#parts.separated.close();
    await loads.close();
    await loading.readerLoads.close();
    loading.streams.close();
    await verification.readAhead.close();
    await claims.close();
    await copies.close();
    await fetching.blobs.close();
    await serving.server.close(this.#limits.closeGraceMs);
    await http.close(0);
    await written.close();
    await fetching.fetcher.close();
    for (const store of fetching.frameStores) store.close();
    this.#parts.origin.shaper.close();
    peering.bandwidth.shaper.close();
    await origins.close();
    await digests.close();
    await reports.settle();
    await peering.bulk.close();
    await peering.plainBlocks?.close();
    await peering.control.close();
    await stores.close();
    await egress.close();
    await this.cache.close();
  }

  async #open(): Promise<void> {
    const { masters, verification, serving, http, status } = this.#parts;
    this.#dataAddress = await serving.server.listen(this.#options.data);
    this.#httpAddress = await http.listen(this.#options.http);
    this.#logger.info("the worker is listening", {
      data: formatAddress(this.#dataAddress),
      http: formatAddress(this.#httpAddress),
    });
    masters.links.start(status, (order, from) => this.#handleOrder(order, from));
    void verification.digests.catchUp([...this.cache.list()]);
  }

  async #handleOrder(order: Order, from: MasterConnection): Promise<void> {
    const { binding, links, descriptors } = this.#parts.masters;
    const { stores, origins, allowances } = this.#parts.origin;
    const { reports, loads } = this.#parts.loading;
    switch (order.kind) {
      case "welcome":
        await binding.bind(order.clusterId, {
          describe: (id) => from.describe({ id }),
          hasOthers: links.attached().length > 1,
        });
        reports.flush();
        return;
      case "workers":
        this.members.setList(order.list);
        return;
      case "mounts":
        stores.setMounts(order.mounts);
        allowances.setBudgets(order.budgets ?? []);
        origins.setBudgeted(order.mounts.flatMap(({ id, budgeted }) => (budgeted === true ? [id] : [])));
        return;
      case "load":
        for (const file of order.files) descriptors.learn(file);
        loads.load(order);
        return;
      case "cancel-load":
        loads.cancel(order.jobId);
        return;
      case "free": {
        // Otherwise the encoded blocks of a deleted file would stay on disk until they expire.
        if (order.isRequested) for (const store of this.#parts.fetching.frameStores) store.free(order.versions);
        // Later orders do not wait for it. A load of these files takes them out of it.
        this.cache.free(order.versions, order.isRequested).then(
          (bytes) => this.#logger.info("freed files on a master's request", { versions: order.versions.length, bytes }),
          (error: unknown) => this.#logger.warn("could not free files on a master's request", { error }),
        );
        return;
      }
      case "drop-version": {
        const held = this.cache.dropVersion(order.path, order.versions);
        from
          .reportDrop?.({ workerId: this.id, incarnation: this.#options.incarnation, order: order.order, held })
          .catch((error: unknown) => this.#logger.warn("could not report a dropped version", { error }));
        return;
      }
      case "pin":
        for (const id of order.versions) this.cache.get(id)?.setPinned(order.pinned);
        return;
      case "separated":
        // A remembered descriptor may name a path that no longer has its id.
        descriptors.forgetAll();
        this.files?.noteNewIds();
        this.#parts.separated.add(order.files);
        return;
      case "revoke-lease":
        await this.files?.leases.revoke(order.id);
        links.beat();
        return;
      default:
        order satisfies never;
    }
  }
}

type Opened = {
  readonly cache: BlockCache;
  readonly files: ModelFiles | undefined;
  readonly egressStore: EgressStore;
  readonly access: AccessState;
};

/** Opens the egress store in the first working cache directory. */
function openEgressStore({ disk, directories, logger }: WorkerOptions, cache: BlockCache): Promise<EgressStore> {
  const directory = cache.directories.find(({ state }) => state !== "failed");
  const { path } = directory ?? (directories[0] as { path: string });
  return EgressStore.open(directory?.disk ?? disk, `${path}/headpond-egress`, logger, directory);
}

async function openCache(
  options: WorkerOptions & Pick<BlockCacheOptions, "hasAccessControl">,
  limits: WorkerLimits,
): Promise<Pick<Opened, "cache" | "files">> {
  const { links, showsModels, clock, logger, hubRoot = hubRootDefault, verifyReads = "recent" } = options;
  let files: ModelFiles | undefined;
  const openExports = async (cache: BlockCache): Promise<ModelFiles | undefined> => {
    if (links === undefined) return undefined;
    const parts = { cache, links, clock, logger };
    if (showsModels === true) files = await ModelFiles.open({ ...parts, hubRoot, limits: limits.files });
    else await ModelFiles.clear(parts);
    return files;
  };
  const cache = await BlockCache.open({ ...options, limits: { ...limits.cache, verifyReads }, openExports });
  return { cache, files };
}

/** Prefers the configured id, then the stored one, and stores the result in all directories. */
async function resolveId({ id, newId, incarnation }: WorkerOptions, cache: BlockCache): Promise<WorkerId> {
  const kept = cache.directories.find((directory) => directory.identity.workerId !== undefined)?.identity.workerId;
  const chosen = id ?? kept ?? newId ?? `worker-${incarnation.slice(0, 8)}`;
  for (const directory of cache.directories) {
    if (directory.identity.workerId === chosen) continue;
    await directory.starting(() => directory.setIdentity({ ...directory.identity, workerId: chosen }));
  }
  return chosen as WorkerId;
}
