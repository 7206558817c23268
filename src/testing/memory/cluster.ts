/**
 * A real master and real workers in one process, with journal, caches and under stores in memory and a loopback
 * network. Faults are injected in the under stores, on the workers' connections, and by stopping nodes.
 */

import type { WorkerId } from "../../base/ids.ts";
import type { HubSettings } from "../../base/models/hub-settings.ts";
import type { Place } from "../../base/place.ts";
import { Random } from "../../base/random.ts";
import { GiB } from "../../base/units.ts";
import type { SecretKeys } from "../../io/crypto/seal.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { IoThreads } from "../../io/io-threads.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import type { SiteLinks } from "../../master/follow/make-follow.ts";
import type { MasterLimits } from "../../master/limits.ts";
import type { OpenUnderStore } from "../../master/state/under-stores.ts";
import { masterService } from "../../rpc/master-service.ts";
import { openUnderStore } from "../../under-store/open.ts";
import type { ObjectInfo } from "../../under-store/under-store.ts";
import type { WorkerLimits } from "../../worker/limits.ts";
import type { MasterConnection } from "../../worker/masters/master-link.ts";
import { RpcMaster } from "../../worker/masters/rpc-master.ts";
import type { WorkerOptions } from "../../worker/options.ts";
import { Worker } from "../../worker/worker.ts";
import { eventually, nodeToken, TestMaster } from "../fixtures/master.ts";
import { FaultyUnderStore } from "../under-stores/faulty.ts";
import { MemoryUnderStore, type MemoryUnderStoreDependencies } from "../under-stores/memory.ts";
import { MemoryDisk } from "./memory-disk.ts";
import { PausingClock } from "./pausing-clock.ts";
import { Wire } from "./wire.ts";

export type MemoryWorkerOptions = {
  /** `host:port` of the gateways that it announces. */
  readonly gateways?: Readonly<Record<string, string>>;

  /** Default: `w1`, `w2` and so on. */
  readonly id?: string;
  readonly place?: string;
  /** Default: one, `/cache`. */
  readonly directories?: readonly string[];
  readonly capacityBytes?: number;
  readonly limits?: Partial<WorkerLimits>;
} & Partial<Pick<WorkerOptions, "disk" | "links" | "showsModels" | "machine" | "peerRate" | "digests" | "metrics">>;

export type MemoryClusterOptions = {
  /** Default: one. */
  readonly workers?: readonly MemoryWorkerOptions[];
  /** Directories of the root; each shows an under store of its own. Default: `/models`. */
  readonly mounts?: readonly string[];
  readonly limits?: Partial<MasterLimits>;
  readonly siteLinks?: SiteLinks;
  /** For tests with several clusters. */
  readonly clusterId?: string;
  /** The level until `master.upgrade()`. Default: a new cluster. */
  readonly featureLevel?: number;
  /** The master's `hub.*` settings. */
  readonly hub?: HubSettings;
  /** Needed for S3 access keys. */
  readonly secrets?: SecretKeys;
  /** Has the files that options of mounts name. */
  readonly disk?: Disk;
  /** Options of the stores at some mounts. A store that is not in `mounts` is left unmounted. */
  readonly stores?: Readonly<Record<string, Partial<MemoryUnderStoreDependencies>>>;
};

/** A worker, and the proxy through which all others reach it. */
export type MemoryWorker = { readonly worker: Worker; readonly wire: Wire };

type MountedStore = { readonly memory: MemoryUnderStore; readonly store: FaultyUnderStore };

const clock = new PausingClock();
const cacheBytes = 4 * GiB;

export class MemoryCluster {
  readonly master: TestMaster;
  readonly workers: MemoryWorker[] = [];
  /** By URI. */
  readonly #stores: ReadonlyMap<string, MountedStore>;
  readonly #openUnderStore: OpenUnderStore;
  #stopped: Promise<void> | undefined;

  private constructor(master: TestMaster, stores: ReadonlyMap<string, MountedStore>, openUnderStore: OpenUnderStore) {
    this.master = master;
    this.#stores = stores;
    this.#openUnderStore = openUnderStore;
  }

  static async start(options: MemoryClusterOptions = {}): Promise<MemoryCluster> {
    const { workers = [{}], mounts = ["/models"], limits = {}, clusterId = "test-cluster" } = options;
    const stores = new Map<string, MountedStore>();
    for (const path of new Set([...mounts, ...Object.keys(options.stores ?? {})])) {
      const memory = new MemoryUnderStore({ clock, name: path.slice(1), ...options.stores?.[path] });
      stores.set(memory.uri, { memory, store: new FaultyUnderStore({ inner: memory, clock }) });
    }
    const runtime = { environment: {}, disk: options.disk ?? new MemoryDisk(), clock, logger: silentLogger };
    const open: OpenUnderStore = async (uri, given) =>
      uri.startsWith("memory:")
        ? storeIn(stores, uri).store
        : openUnderStore(uri, given, { ...runtime, metrics: new Metrics() });
    const level = options.featureLevel === undefined ? {} : { featureLevel: options.featureLevel };
    const hub = options.hub === undefined ? {} : { hub: options.hub };
    const master = await TestMaster.start({
      ...level,
      ...hub,
      ...(options.secrets && { secrets: options.secrets }),
      siteLinks: options.siteLinks,
      limits,
      clusterId,
      openUnderStore: open,
    });
    const cluster = new MemoryCluster(master, stores, open);
    for (const path of mounts) {
      // Objects that a test puts into a store are visible to the next request.
      const request = { path, uri: `memory:/${path}`, options: { sync: "always" } };
      await cluster.master.client.call(masterService.methods.mount, request);
    }
    for (const worker of workers) await cluster.addWorker(worker);
    return cluster;
  }

  /** `host:port` of the masters, as `connect` takes them. */
  get masters(): readonly string[] {
    return [this.master.master.addresses.rpc];
  }

  /** Resolves when all workers know each other. */
  async addWorker({
    gateways = {},
    place,
    limits,
    capacityBytes = cacheBytes,
    id,
    directories = ["/cache"],
    ...hardware
  }: MemoryWorkerOptions = {}): Promise<MemoryWorker> {
    const number = this.workers.length + 1;
    const wire = await Wire.listen();
    const worker = await Worker.start({
      threads: IoThreads.none,
      id: (id ?? `w${number}`) as WorkerId,
      incarnation: crypto.randomUUID(),
      place: (place ?? `test/region/zone/host${number}`) as Place,
      directories: directories.map((path) => ({ path, capacityBytes })),
      gateways: () => gateways,
      disk: new MemoryDisk(),
      metrics: new Metrics(),
      ...hardware,
      clock,
      random: new Random(number),
      logger: silentLogger,
      masters: [announcing(wire, this.master)],
      nodeToken,
      relayTo: { network: new TcpNetwork(), masters: [this.master.master.rpcAddress] },
      openUnderStore: ({ uri, options }) => this.#openUnderStore(uri, options),
      data: { host: "127.0.0.1", port: 0 },
      http: { host: "127.0.0.1", port: 0 },
      software: "test",
      limits: { closeGraceMs: 10, ...limits },
    });
    wire.connectTo(worker.dataAddress);
    const added = { worker, wire };
    this.workers.push(added);
    await this.until(`${worker.id} and the others know each other`, () =>
      this.workers.every((each) => each.worker.members.list.workers.length === this.workers.length),
    );
    return added;
  }

  /** The store that shows below the first name of `path`. */
  store(path: string): FaultyUnderStore {
    return this.#mounted(path).store;
  }

  /** The same store without faults. */
  memory(path: string): MemoryUnderStore {
    return this.#mounted(path).memory;
  }

  /** The outside world puts a new content into the store. `sha256`: the store vouches for the digest. */
  put(
    path: string,
    content: Uint8Array | string,
    { sha256, ...given }: Partial<Omit<ObjectInfo, "key" | "sizeBytes">> & { readonly sha256?: boolean } = {},
  ): ObjectInfo {
    const bytes = typeof content === "string" ? Buffer.from(content) : content;
    const digest = { algorithm: "sha256" as const, value: digestHex("sha256", bytes) };
    const key = path.split("/").slice(2).join("/");
    return this.#mounted(path).memory.put(key, bytes, sha256 === true ? { digest, ...given } : given);
  }

  /** From now on the store has another current root. */
  moveRoot(path: string, key: string): void {
    this.#mounted(path).memory.moveRoot(key);
  }

  /** How many times the master has answered a method. */
  async asked(method: string): Promise<number> {
    const text = await (await fetch(`${this.master.http}/metrics`)).text();
    const lines = text.matchAll(new RegExp(`^headpond_rpc_requests_total\\{.*method="${method}".*\\} ([0-9]+)$`, "gm"));
    return [...lines].reduce((sum, [, count]) => sum + Number(count), 0);
  }

  /** Waits for a condition, with a timeout. */
  async until(what: string, isSo: () => boolean | Promise<boolean>): Promise<void> {
    await eventually(what, async () => (await isSo()) || undefined);
  }

  /** The master is gone, as a stopped process is, and does not come back. */
  stopMaster(): Promise<void> {
    this.#stopped ??= this.master.close();
    return this.#stopped;
  }

  async close(): Promise<void> {
    await Promise.all(this.workers.map(({ worker }) => worker.close()));
    await Promise.all(this.workers.map(({ wire }) => wire.close()));
    await this.stopMaster();
  }

  #mounted(path: string): MountedStore {
    return storeIn(this.#stores, `memory://${path.split("/")[1]}`);
  }
}

function storeIn(stores: ReadonlyMap<string, MountedStore>, uri: string): MountedStore {
  const store = stores.get(uri);
  if (store === undefined) throw new Error(`${uri} is not an under store of this test`);
  return store;
}

/** Wraps the master so that the worker announces the proxy instead of its own port. */
function announcing(wire: Wire, { master }: TestMaster): MasterConnection {
  const self = { software: "test", role: "worker", name: "worker", token: nodeToken };
  const connection = new RpcMaster({
    address: master.rpcAddress,
    network: new TcpNetwork(),
    self,
    clock,
    logger: silentLogger,
  });
  const attach = connection.attach.bind(connection);
  connection.attach = (request, signal) =>
    attach({ ...request, address: { ...request.address, data: wire.address } }, signal);
  return connection;
}
