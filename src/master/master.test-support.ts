/** A whole master in one process for tests: local journal on a disk in memory, namespace, RPC on loopback, fake workers. */

import { CallerRates } from "../base/auth/caller-rates.ts";
import { blockCount } from "../base/blocks.ts";
import type { WorkerOrder } from "../base/cluster.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { ClusterId, FileVersionId, MasterId, WorkerId } from "../base/ids.ts";
import type { Place } from "../base/place.ts";
import { AuditLog } from "../io/audit-log.ts";
import type { Clock } from "../io/clock.ts";
import { SecretKeys } from "../io/crypto/seal.ts";
import type { Disk } from "../io/disk/disk.ts";
import { silentLogger } from "../io/logger.ts";
import { MemoryDisk } from "../io/memory/memory-disk.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import type { MutualTls } from "../io/tls/mutual-tls.ts";
import { LocalJournal } from "../journal/local-journal.ts";
import { formatJournal } from "../journal/raft/format.ts";
import type { CommandResult } from "../namespace/command.ts";
import { encodeCommand } from "../namespace/command-codec.ts";
import { Namespace } from "../namespace/namespace.ts";
import { MemoryStore } from "../namespace/store/memory-store.ts";
import { RpcClient } from "../rpc/client.ts";
import { masterService } from "../rpc/master-service.ts";
import { FaultyUnderStore } from "../testing/under-stores/faulty.ts";
import { MemoryUnderStore } from "../testing/under-stores/memory.ts";
import type { Outside } from "./hooks/outbound-client.ts";
import type { MasterLimits } from "./limits.ts";
import { Master } from "./master.ts";
import type { MasterOptions } from "./options.ts";
import type { OpenUnderStore } from "./state/under-stores.ts";

/** Authenticates a test's workers as cluster nodes. */
export const partToken = "known-to-all-parts-of-a-test-cluster";
export const clusterId = "test-cluster" as ClusterId;
const self = { software: "test", role: "client", name: "test" };

export class TestMaster {
  readonly clusterId: ClusterId;
  readonly disk: Disk;
  readonly clock: Clock;
  readonly memory: MemoryUnderStore;
  readonly store: FaultyUnderStore;
  master!: Master;
  namespace!: Namespace;
  journal!: LocalJournal<CommandResult>;
  client!: RpcClient;
  /** The reason, if any, why its state cannot be trusted. */
  alarm: string | undefined;
  /** Takes effect at the next start. */
  configuredAccess: MasterOptions["configuredAccess"];
  /** Takes effect at the next start. */
  sites: MasterOptions["sites"];
  readonly #openUnderStore: OpenUnderStore;
  readonly #limits: Partial<MasterLimits>;
  readonly #secrets: SecretKeys;
  readonly #tls: MutualTls | undefined;
  readonly #requestsPerSecond: number;
  readonly #issuers: MasterOptions["issuers"];
  readonly #outside: Outside | undefined;
  readonly #storeNames: MasterOptions["storeNames"];
  readonly #siteLinks: MasterOptions["siteLinks"];
  readonly #certificates: Pick<MasterOptions, "hub" | "signCertificate">;

  constructor(
    options: {
      readonly limits?: Partial<MasterLimits>;
      readonly listPageMax?: number;
      readonly digestsByHead?: boolean;
      /** The store behind each mount. Default: `store` for all. */
      readonly openUnderStore?: OpenUnderStore;
      readonly clock?: Clock;
      readonly clusterId?: string;
      readonly secrets?: SecretKeys;
      /** TLS configuration of its ports and of its own client. */
      readonly tls?: MutualTls;
      readonly requestsPerSecond?: number;
      readonly issuers?: MasterOptions["issuers"];
      /** Where webhooks go. */
      readonly outside?: Outside;
      /** Start on the data of an older release, which left the cluster at this level. */
      readonly featureLevel?: number;
    } & Pick<MasterOptions, "hub" | "signCertificate" | "siteLinks" | "sites" | "storeNames"> = {},
  ) {
    this.clusterId = (options.clusterId ?? clusterId) as ClusterId;
    this.clock = options.clock ?? new NodeClock();
    this.disk = new MemoryDisk();
    const { listPageMax = 1000, digestsByHead = false } = options;
    this.memory = new MemoryUnderStore({ clock: this.clock, listPageMax, digestsByHead });
    this.store = new FaultyUnderStore({ inner: this.memory, clock: this.clock });
    this.#openUnderStore = options.openUnderStore ?? (async () => this.store);
    this.#secrets = options.secrets ?? new SecretKeys();
    this.#tls = options.tls;
    this.#requestsPerSecond = options.requestsPerSecond ?? 0;
    this.#issuers = options.issuers;
    this.#outside = options.outside;
    this.#siteLinks = options.siteLinks;
    this.sites = options.sites;
    this.#storeNames = options.storeNames;
    this.#certificates = { hub: options.hub, signCertificate: options.signCertificate };
    this.#limits = { settleMs: 10, listDelayMs: 1, ...options.limits };
  }

  static async start(options: ConstructorParameters<typeof TestMaster>[0] = {}): Promise<TestMaster> {
    const test = new TestMaster(options);
    await formatJournal({
      disk: test.disk,
      clock: test.clock,
      directory: "/journal",
      clusterId: test.clusterId,
      segmentBytes: 1 << 20,
    });
    if (options.featureLevel !== undefined) {
      const journal = test.journalOf(new Namespace({ store: new MemoryStore(), backgroundFlush: false }));
      await journal.start();
      const timeMs = test.clock.wallMs();
      await journal.propose(encodeCommand({ kind: "set-feature-level", level: options.featureLevel, timeMs }));
      await journal.close();
    }
    await test.open();
    return test;
  }

  /** The journal on this master's disk, applying to `namespace`. Not started yet. */
  journalOf(namespace: Namespace): LocalJournal<CommandResult> {
    const { disk, clock, clusterId } = this;
    return new LocalJournal<CommandResult>({
      disk,
      clock,
      logger: silentLogger,
      metrics: new Metrics(),
      directory: "/journal",
      clusterId,
      machine: namespace,
      limits: {},
      bootId: "boot",
      onFatal: (error) => {
        throw error;
      },
    });
  }

  async open(rpcPort = 0): Promise<void> {
    const { disk, clock, clusterId } = this;
    this.namespace = new Namespace({ store: new MemoryStore() });
    this.journal = this.journalOf(this.namespace);
    this.master = new Master({
      id: "m1" as MasterId,
      clusterId,
      clusterName: "test",
      version: "0",
      nodeVersion: "v0",
      directory: "/",
      disk,
      network: new TcpNetwork({ tls: this.#tls }),
      clock,
      logger: silentLogger,
      metrics: new Metrics(),
      rpcAddress: { host: "127.0.0.1", port: rpcPort },
      httpAddress: { host: "127.0.0.1", port: 0 },
      journal: this.journal,
      namespace: this.namespace,
      verifyJournal: () => Promise.resolve({ ok: true, entries: 0, bytes: 0, findings: [] }),
      alarm: () => this.alarm,
      partToken,
      openUnderStore: this.#openUnderStore,
      ...(this.#outside === undefined ? {} : { outside: this.#outside }),
      secrets: this.#secrets,
      audit: new AuditLog({ disk, clock, logger: silentLogger, directory: "/audit" }),
      callerRates: new CallerRates(this.#requestsPerSecond, () => clock.monotonicMs()),
      issuers: this.#issuers,
      siteLinks: this.#siteLinks,
      sites: this.sites,
      configuredAccess: this.configuredAccess ?? { grants: [] },
      ...this.#certificates,
      storeNames: this.#storeNames ?? {
        normalise: (uri) => uri,
        redact: (_uri, { secret, ...options }) => (secret === undefined ? options : { ...options, secret: "***" }),
      },
      workerTimeoutMs: 300,
      limits: this.#limits,
    });
    await this.master.start();
    this.client = this.connect();
  }

  connect(token?: string, tls = this.#tls): RpcClient {
    const { clock } = this;
    const address = this.master.rpcAddress;
    return new RpcClient({
      network: new TcpNetwork({ tls }),
      address,
      service: masterService,
      self: token === undefined ? self : { ...self, token },
      clock,
      logger: silentLogger,
    });
  }

  get http(): string {
    return `http://127.0.0.1:${this.master.httpAddress.port}`;
  }

  async mount(options: Record<string, string> = {}): Promise<void> {
    await this.client.call(masterService.methods.mount, { path: "/m", uri: "memory://test", options });
  }

  /** Ends as a stopped process does. */
  async close(): Promise<void> {
    await this.client.close();
    await this.master.close();
    await this.journal.close();
    await this.namespace.close();
  }

  /** Ends and starts again on the same disk. With `samePort`, real workers and clients find it again. */
  async restart({ samePort = false } = {}): Promise<void> {
    const { port } = this.master.rpcAddress;
    await this.close();
    await this.open(samePort ? port : 0);
  }
}

export type FakeWorkerOptions = {
  readonly labels?: Readonly<Record<string, string>>;
  readonly id: string;
  readonly place?: string;
  readonly capacityBytes?: number;
  /** Its advertised data port. */
  readonly data?: string;
  readonly takesChanges?: boolean;
  /** The release that it reports. */
  readonly version?: string;
  /** It can store `workers://` files. */
  readonly keeps?: boolean;
  /** It claims to send and receive encoded blocks. */
  readonly encodes?: boolean;
  /** What the worker does with a file that it is ordered to load; by default it has it at once. */
  readonly onLoad?: (file: FileDescriptor) => Verdict | Promise<Verdict>;
};
export type Verdict = {
  readonly ok: boolean;
  readonly code?: string;
  readonly message?: string;
  readonly originBytes?: number;
};

/** A fake worker: it attaches, reports and follows orders, but stores no bytes. */
export class FakeWorker {
  readonly id: WorkerId;
  readonly orders: WorkerOrder[] = [];
  readonly held = new Map<FileVersionId, { readonly file: FileDescriptor; readonly originBytes: number }>();
  readonly pinned = new Set<FileVersionId>();
  readonly #test: Pick<TestMaster, "connect">;
  readonly #options: FakeWorkerOptions;
  incarnation: string;
  /** Sent when it attaches. */
  labels: Readonly<Record<string, string>>;
  #sequence = 0;
  #stream = new AbortController();
  #client: RpcClient;
  #done: Promise<void> = Promise.resolve();

  constructor(test: Pick<TestMaster, "connect">, options: FakeWorkerOptions) {
    this.#test = test;
    this.#options = options;
    this.id = options.id as WorkerId;
    this.labels = options.labels ?? {};
    this.incarnation = `incarnation-${options.id}-1`;
    this.#client = test.connect(partToken);
  }

  static async attach(test: Pick<TestMaster, "connect">, options: FakeWorkerOptions): Promise<FakeWorker> {
    const worker = new FakeWorker(test, options);
    await worker.attach();
    return worker;
  }

  async attach(): Promise<void> {
    this.#stream = new AbortController();
    const items = this.#client
      .openStream(
        masterService.methods.attachWorker,
        {
          address: {
            id: this.id,
            place: (this.#options.place ?? "local/local/local/host") as Place,
            data: this.#options.data ?? `127.0.0.1:${this.id}`,
            http: "127.0.0.1:1",
            gateways: {},
          },
          incarnation: this.incarnation,
          capacityBytes: this.#options.capacityBytes ?? 2 ** 40,
          version: this.#options.version ?? "test",
          takesChanges: this.#options.takesChanges === true,
          keeps: this.#options.keeps === true,
          encodes: this.#options.encodes === true,
          labels: this.labels,
        },
        { signal: this.#stream.signal },
      )
      [Symbol.asyncIterator]();
    const first = await items.next();
    if (first.done !== true) this.orders.push(first.value);
    await this.#reportAll();
    this.#done = (async () => {
      try {
        for (let next = await items.next(); next.done !== true; next = await items.next()) {
          this.orders.push(next.value);
          // A load may never finish, or be reported to a master that is gone.
          if (next.value.kind === "load") this.#load(next.value).catch(() => {});
          if (next.value.kind === "report-all") await this.#reportAll();
          if (next.value.kind === "free") await this.drop(next.value.versions.filter((id) => !this.pinned.has(id)));
          if (next.value.kind === "pin") await this.pin(next.value.versions, next.value.pinned);
        }
      } catch {
        // The stream was cut, by the test or by the master.
      }
    })();
  }

  /** The process is gone. */
  async detach(): Promise<void> {
    this.#stream.abort();
    await this.#done;
  }

  /** Reattaches the same incarnation to the current master. */
  async reattach(): Promise<void> {
    await this.detach();
    await this.#client.close();
    this.#client = this.#test.connect(partToken);
    await this.attach();
  }

  /** Attaches a new incarnation with the same disk to the current master. */
  async restart(): Promise<void> {
    await this.detach();
    await this.#client.close();
    this.#client = this.#test.connect(partToken);
    this.incarnation = `${this.incarnation}x`;
    await this.attach();
  }

  async close(): Promise<void> {
    await this.detach();
    await this.#client.close();
  }

  async drop(versions: readonly FileVersionId[]): Promise<void> {
    const held = versions.filter((version) => this.held.delete(version));
    if (held.length > 0) await this.#report(held, { full: false, last: false });
  }

  async have(file: FileDescriptor, originBytes = 0): Promise<void> {
    this.held.set(file.id, { file, originBytes });
    await this.#report([file.id], { full: false, last: false });
  }

  async pin(versions: readonly FileVersionId[], pinned: boolean): Promise<void> {
    for (const id of versions) {
      if (pinned) this.pinned.add(id);
      else this.pinned.delete(id);
    }
    const held = versions.filter((id) => this.held.has(id));
    if (held.length > 0 && this.#options.keeps === true) await this.#report(held, { full: false, last: false });
  }

  async #load(order: Extract<WorkerOrder, { kind: "load" }>): Promise<void> {
    for (const file of order.files) {
      const verdict = (await this.#options.onLoad?.(file)) ?? { ok: true, originBytes: file.sizeBytes };
      if (verdict.ok) await this.have(file, verdict.originBytes ?? 0);
      const { ok, code, message } = verdict;
      await this.#client.call(masterService.methods.reportLoad, {
        workerId: this.id,
        incarnation: this.incarnation,
        jobId: order.jobId,
        files: [
          { id: file.id, ok, ...(code === undefined ? {} : { code }), ...(message === undefined ? {} : { message }) },
        ],
      });
    }
  }

  async #reportAll(): Promise<void> {
    this.#sequence = 0;
    await this.#report([...this.held.keys()], { full: true, last: true });
  }

  async #report(versions: readonly FileVersionId[], kind: { full: boolean; last: boolean }): Promise<void> {
    await this.#client.call(masterService.methods.reportHoldings, {
      workerId: this.id,
      incarnation: this.incarnation,
      sequence: this.#sequence++,
      ...kind,
      holdings: versions.map((id) => {
        const held = this.held.get(id);
        if (held === undefined) return { id, blockCount: 0, complete: false, gone: true, originBytes: 0 };
        const { file, originBytes } = held;
        const pinned = this.pinned.has(id) ? { pinned: true } : {};
        const count = blockCount(file.sizeBytes, file.blockSizeBytes);
        return { id, blockCount: count, complete: true, ...pinned, originBytes };
      }),
    });
  }
}

/** Waits for a condition, with a timeout. */
export async function eventually<T>(what: string, look: () => T | undefined | Promise<T | undefined>): Promise<T> {
  const clock = new NodeClock();
  for (let waitedMs = 0; waitedMs < 10_000; waitedMs += 10) {
    const seen = await look();
    if (seen !== undefined && seen !== (false as unknown)) return seen;
    await clock.sleep(10);
  }
  throw new Error(`it never came: ${what}`);
}
