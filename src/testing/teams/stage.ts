/** The cluster of one run, with its stores and its operator. Every wait is for a condition. */

import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import { contentKeyOf } from "../../base/file.ts";
import { type FileVersionId, fileVersionId, type JobId } from "../../base/ids.ts";
import { manifestName } from "../../base/models/model-files.ts";
import type { Path } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import type { HeadpondClient } from "../../client/client.ts";
import { connect } from "../../client/connect.ts";
import { modelCatalogue } from "../../client/models/catalogue.ts";
import { NodeLinks } from "../../io/disk/links.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { workerService } from "../../rpc/worker-service.ts";
import { workerLimits } from "../../worker/limits.ts";
import type { Worker } from "../../worker/worker.ts";
import { nodeToken } from "../fixtures/master.ts";
import { MemoryCluster } from "../memory/cluster.ts";
import { PausingClock } from "../memory/pausing-clock.ts";
import {
  type Damage,
  followedModel,
  type History,
  type Layout,
  lateWorker,
  publicModel,
  type StepOfOperator,
  type Version,
  workerIds,
} from "./history.ts";
import { Pool, shardNames } from "./pool.ts";
import { StoreLink } from "./store-link.ts";
import { changeToken } from "./tokens.ts";

type User = "a" | "b" | "root";

const { methods } = masterService;
/** Only pauses are shortened, and no timeout. */
const quickMaster = {
  jobs: { tickMs: 5 },
  jobRuns: { originSettleMs: 0, trafficSettleMs: 0 },
  publishing: { quietMs: 10, retryMs: 50 },
  replication: { intervalMs: 50 },
};
const quickWorker = {
  masterLink: { ...workerLimits.masterLink, reportDelayMs: 1, backoffMinMs: 5 },
  origin: { ...workerLimits.origin, backoffMs: 1 },
};

export class Stage implements AsyncDisposable {
  readonly clock = new PausingClock();
  readonly cluster: MemoryCluster;
  readonly layout: Layout;
  readonly pool: Pool;
  readonly link: StoreLink;
  /** The jobs that wait at the link. */
  readonly prefetches: JobId[] = [];
  readonly #directory = mkdtempSync(join(tmpdir(), "headpond-teams-"));
  readonly #clients = new Map<string, HeadpondClient>();
  readonly #connections = new Map<string, RpcClient>();
  readonly #closing = new AbortController();
  readonly #archived = new Set<string>();
  #markers = 0;

  private constructor(cluster: MemoryCluster, { layout, tensorBytes }: History) {
    this.cluster = cluster;
    this.layout = layout;
    this.link = new StoreLink(cluster);
    this.pool = new Pool(tensorBytes);
  }

  static async start(history: History, isSharing: boolean): Promise<Stage> {
    const { a, b, isTrusted } = history.layout;
    const ofTeams = isTrusted ? "trusted" : "team";
    const mounts = { [dirname(a)]: ofTeams, [dirname(b)]: ofTeams, "/public": "trusted", "/markers": "off" };
    const cluster = await MemoryCluster.start({
      mounts: [],
      stores: Object.fromEntries(Object.keys(mounts).map((path) => [path, {}])),
      workers: workerIds.map((id) => ({ id, limits: quickWorker })),
      limits: quickMaster,
    });
    const stage = new Stage(cluster, history);
    const { client } = cluster.master;
    for (const [path, sharing] of Object.entries(mounts)) {
      const options = { sync: "always", sharing: isSharing ? sharing : "off" };
      await client.call(methods.mount, { path, uri: `memory:/${path}`, options });
    }
    for (const path of [a, b]) await client.call(methods.mkdir, { path });
    for (const [name, bytes] of stage.pool.filesOf(publicModel.path, publicModel.shards))
      cluster.put(`${publicModel.path}/${name}`, bytes, { sha256: true });
    await client.call(methods.changeAccess, {
      isOn: true,
      addCredentials: ["root", "a", "b", "auditor"].map((id) => ({ id, name: id, hash: digestHex("sha256", id) })),
      grant: [
        ...Object.entries({ root: "/", a, b }).map(([to, path]) => ({ to, right: "admin" as const, path })),
        ...["a", "b"].map((to) => ({ to, right: "load" as const, path: "/public" })),
      ],
    });
    await stage.until(() => cluster.workers.every(({ worker }) => worker.access.isOn));
    return stage;
  }

  worker(id: string): Worker {
    return present(
      this.cluster.workers.find(({ worker }) => worker.id === id),
      id,
    ).worker;
  }

  /** The SDK on the machine of a worker. */
  client(user: User, worker: string = workerIds[0]): HeadpondClient {
    const { cluster, clock } = this;
    this.#closing.signal.throwIfAborted();
    return this.#clients.getOrInsertComputed(`${user} ${worker}`, () =>
      connect({ masters: cluster.masters, token: tokenOf(user), place: this.worker(worker).address().place, clock }),
    );
  }

  /** A connection without retries, to the master or else to a worker. */
  rpc(user: User, worker?: string): RpcClient {
    this.#closing.signal.throwIfAborted();
    return this.#connections.getOrInsertComputed(`${user} ${worker}`, () => {
      if (worker === undefined) return this.cluster.master.connect(tokenOf(user));
      const self = { software: "test", role: "client", name: "test", token: tokenOf(user) };
      const parts = { network: new TcpNetwork(), clock: this.clock, logger: silentLogger };
      return new RpcClient({ ...parts, address: this.worker(worker).dataAddress, service: workerService, self });
    });
  }

  /** Asks no service, because that could merge or separate files. */
  idOf(path: string): FileVersionId | undefined {
    const status = this.cluster.master.namespace.find(path as Path);
    const key = status && contentKeyOf(status);
    return key && fileVersionId(key.inodeId, key.contentVersion);
  }

  publish(user: User, { path, shards }: Version) {
    const directory = join(this.#directory, path.replace(dirname(dirname(path)), user));
    mkdirSync(directory, { recursive: true });
    for (const [name, bytes] of this.pool.filesOf(path, shards)) writeFileSync(join(directory, name), bytes);
    return this.client(user).publish(directory, `${dirname(path)}@${basename(path)}`);
  }

  /** A job would wait minutes for an archived manifest, so it is cancelled once the store has been asked. */
  async load(user: User, path: string, to: string) {
    const [client, store] = [this.client(user), this.cluster.store(path)];
    const job = await client.load(path, { to });
    if (this.#archived.has(path)) {
      const reads = store.requests("read");
      await this.until(async () => store.requests("read") > reads || (await client.job(job.id)).state !== "running");
      await client.cancelJob(job.id);
    }
    return job.done();
  }

  async read(user: User, worker: string, path: string, lastBytes = Number.POSITIVE_INFINITY): Promise<Buffer> {
    await using file = await this.client(user, worker).open(path);
    const length = Math.min(lastBytes, file.sizeBytes);
    return Buffer.from(await file.read({ position: file.sizeBytes - length, length }));
  }

  /** Changes a version in its store, behind the cluster's back. */
  async damage(version: string, damage: Damage): Promise<void> {
    const [store, memory] = [this.cluster.store(version), this.cluster.memory(version)];
    const keyOf = (name: string): string => [...version.split("/").slice(2), name].join("/");
    const key = keyOf(damage === "cut manifest" ? manifestName : shardNames[0]);
    const bytes = memory.peek(key);
    if (bytes === undefined) return;
    if (damage === "archived") {
      this.#archived.add(version);
      for (const each of [manifestName, ...shardNames].map(keyOf)) {
        const error = new HeadpondError("denied", `${store.uri}/${each} is archived`);
        store.inject({ operation: "read", key: each, fault: { kind: "error", error } });
      }
    } else if (damage === "lost shard") await memory.remove(key);
    else if (damage === "flipped bit") bytes.fill((bytes.at(-1) ?? 0) ^ 1, -1);
    else memory.put(key, bytes.subarray(0, bytes.length >> 1));
  }

  async operate(step: StepOfOperator): Promise<void> {
    if (step.kind === "evict") {
      for (const { cache } of step.workers.map((id) => this.worker(id)))
        await cache.free(Array.from(cache.list(), ({ id }) => id));
    } else if (step.kind === "restart") {
      await this.#disconnect();
      await this.cluster.master.restart({ samePort: true });
      await this.until(async () => {
        const { workers } = await this.rpc("root").call(methods.clusterStatus, {});
        return workers.filter(({ state }) => state === "live").length === workerIds.length;
      });
    } else if (step.kind === "add worker") {
      await this.#addWorker();
    } else if ("id" in step) {
      await changeToken(this, step);
    } else if ("path" in step) {
      await this.rpc("root").call(methods.changeAccess, {
        [step.kind]: [{ to: "auditor", right: "read", path: step.path }],
      });
    }
    await this.settle();
  }

  /** Orders and reports keep their order, so all earlier ones have arrived when a new file is loaded everywhere. */
  async settle(): Promise<void> {
    const path = `/markers/${++this.#markers}`;
    this.cluster.put(path, path);
    const job = await this.load("root", path, "all");
    if (job.state !== "succeeded") throw new Error(`the operator's load has failed: ${JSON.stringify(job)}`);
  }

  /** The requests that the link answers until the cold model has arrived. Then all loads from it may end. */
  async serveCold(): Promise<number> {
    const count = await this.link.serveCold(this.clock, this.#closing.signal);
    for (const job of this.prefetches.splice(0)) await this.client("root").cancelJob(job);
    this.link.open();
    return count;
  }

  checkByteCounts(): void {
    for (const { id, cache } of workerIds.map((each) => this.worker(each))) {
      const { usedBytes } = cache.usage();
      const sum = [...cache.list()].reduce((total, file) => total + file.heldBytes, 0);
      if (usedBytes !== sum) throw new Error(`worker ${id} counts ${usedBytes} bytes, but its files have ${sum}`);
    }
  }

  async until(isSo: () => boolean | Promise<boolean>): Promise<void> {
    while (!(await isSo())) await this.clock.sleep(10, this.#closing.signal);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    this.link.open();
    await Promise.all([this.#disconnect(), ...Array.from(this.#clients.values(), (client) => client.close())]);
    await this.cluster.close();
    rmSync(this.#directory, { recursive: true });
  }

  async #addWorker(): Promise<void> {
    const { cluster, clock } = this;
    const { worker } = await cluster.addWorker({
      ...{ id: lateWorker, limits: quickWorker, directories: [join(this.#directory, lateWorker)] },
      ...{ disk: new NodeDisk(), links: new NodeLinks(), showsModels: true, capacityBytes: 256 * MiB },
    });
    const node = connect({ masters: cluster.masters, token: nodeToken, clock });
    this.#clients.set("node", node);
    worker.showModels(modelCatalogue(node, worker.id));
    await this.rpc("root").call(methods.changeAccess, { grant: [{ to: "b", right: "admin", path: followedModel }] });
  }

  async #disconnect(): Promise<void> {
    await Promise.all(Array.from(this.#connections.values(), (connection) => connection.close()));
    this.#connections.clear();
  }
}

function tokenOf(user: User): string {
  return `hp_${user}_${user}`;
}
