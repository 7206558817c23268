/** Three masters, the workers and the stores of one history, with access control, in virtual time. */

import { randomInt } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { present } from "../../base/assert.ts";
import { wholeHubUri } from "../../base/models/hub-settings.ts";
import { manifestName } from "../../base/models/model-files.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import { newSecretKey, SecretKeys } from "../../io/crypto/seal.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { RaftMasters } from "../fixtures/raft-masters.ts";
import { sendRaw, sendSigned } from "../signed-s3-requests.ts";
import { shardNames } from "../teams/pool.ts";
import { type FaultRule, FaultyUnderStore, type UnderStoreOperation } from "../under-stores/faulty.ts";
import { MemoryUnderStore } from "../under-stores/memory.ts";
import { Machine } from "./machine.ts";
import { largeMount, mounts, type Version } from "./models.ts";

export type Gateway = "hub" | "s3" | "files";
/** Faults of `forWorkers` spare the masters. */
type Store = { readonly bucket: Bucket; readonly faulty: FaultyUnderStore; readonly forWorkers: FaultyUnderStore };
type Stores = ReadonlyMap<string, Store>;

export const hubMount = "/hub";
const { methods } = masterService;
/** Heartbeats would otherwise take most of the CPU time. */
const raft = { tickMs: 250, heartbeatMs: 1000, electionTimeoutMs: 3000, leaseMs: 2500 };
const s3Key = { accessKeyId: "teamkey", secretAccessKey: "the secret of the team" };

export class Stage implements AsyncDisposable {
  readonly clock: Clock;
  readonly masters: RaftMasters;
  readonly machines: Machine[] = [];
  readonly operator: HeadpondClient;
  readonly #stores: Stores;
  readonly #newMachine: (name: string) => Machine;
  readonly #clients = new Map<Machine, HeadpondClient>();
  readonly #directory = mkdtempSync(join(tmpdir(), "headpond-used-"));

  private constructor(clock: Clock, masters: RaftMasters, newMachine: (name: string) => Machine, stores: Stores) {
    this.clock = clock;
    this.masters = masters;
    this.#newMachine = newMachine;
    this.#stores = stores;
    this.operator = connect({ masters: masters.addresses, token: tokenOf("root"), clock });
  }

  static async start(workers: readonly string[], clock: Clock, logger: Logger): Promise<Stage> {
    const stores: Stores = new Map(
      [...mounts, largeMount, hubMount].map((mount) => [uriOf(mount), storeOf(mount, clock)]),
    );
    const open = async (uri: string) => present(stores.get(uri), uri).faulty;
    // On a loopback address of its own, no other test takes the port of a node that restarts.
    const parts = { clock, logger, host: `127.${randomInt(1, 255)}.${randomInt(256)}.${randomInt(1, 255)}` };
    const secrets = new SecretKeys([newSecretKey()]);
    const masters = await RaftMasters.start({ ...parts, clusterId: "used", raft, secrets, openUnderStore: open });
    await using setup = connect({ masters: masters.addresses, clock });
    await setup.mkdir("/models");
    for (const mount of mounts) await setup.mount(mount, uriOf(mount));
    await setup.permissions.change({
      isOn: true,
      addCredentials: [
        ...["root", "team"].map((id) => ({ id, name: id, hash: digestHex("sha256", id) })),
        { id: s3Key.accessKeyId, name: "team", secret: s3Key.secretAccessKey },
      ],
      grant: Object.entries({ root: "/", team: "/models" }).map(([to, path]) => ({ to, right: "admin", path })),
    });
    const newMachine = (name: string): Machine =>
      new Machine(name, {
        ...parts,
        masters: masters.addresses,
        openUnderStore: async ({ uri }) => present(stores.get(uri), uri).forWorkers,
      });
    const stage = new Stage(clock, masters, newMachine, stores);
    for (const name of workers) await stage.addMachine(name);
    return stage;
  }

  async addMachine(name: string): Promise<void> {
    const machine = this.#newMachine(name);
    this.machines.push(machine);
    await machine.start();
  }

  machine(name: string): Machine {
    return present(
      this.machines.find((each) => each.name === name),
      name,
    );
  }

  /** The team's SDK on a machine. */
  client(machine: Machine): HeadpondClient {
    return this.#clients.getOrInsertComputed(machine, () =>
      connect({ masters: this.masters.addresses, token: tokenOf("team"), place: machine.place, clock: this.clock }),
    );
  }

  async untilWorkersAreLive(): Promise<void> {
    for (;;) {
      await this.clock.sleep(500);
      const live = (await this.operator.cluster()).workers.flatMap(({ id, state }) => (state === "live" ? id : []));
      if (this.machines.every(({ id }) => live.includes(id))) return;
    }
  }

  /** Restarts the machines with a second drive of this capacity. */
  async addSpares(machines: readonly Machine[], capacityBytes: number): Promise<void> {
    for (const machine of machines) {
      await machine.stop();
      machine.spareBytes = capacityBytes;
      await machine.start();
    }
    await this.untilWorkersAreLive();
  }

  /** What the stores have sent to anybody, and the workers have received from anywhere. Some bytes count twice. */
  async movedBytes(): Promise<number> {
    const fetched = await Promise.all(this.machines.map(async (machine) => (await machine.traffic()).fetchedBytes));
    return [...fetched, ...Array.from(this.#stores.values(), ({ faulty }) => faulty.originBytes())].reduce(
      (a, b) => a + b,
    );
  }

  async publish({ name, files }: Version, machine: Machine): Promise<void> {
    const directory = join(this.#directory, name);
    if (mkdirSync(directory, { recursive: true }) !== undefined)
      for (const [file, bytes] of files) writeFileSync(join(directory, file), bytes);
    await this.client(machine).publish(directory, name);
  }

  /** False if the version is still needed. */
  async prune({ model, revision }: Version): Promise<boolean> {
    const request = { path: `/models/${model}`, versions: [revision] };
    const { versions } = await this.#atLeader((rpc) => rpc.call(methods.pruneVersions, request));
    return versions.every(({ neededBy }) => neededBy === undefined);
  }

  async deleteInStore({ mount, path, files }: Version): Promise<void> {
    const [store, key] = [this.store(mount).faulty, path.slice(mount.length + 1)];
    for (const name of [...files.keys(), manifestName]) await store.remove(`${key}/${name}`);
    await store.removeDirectory(key);
    for await (const _ of this.operator.sync(mount, { recursive: true }));
  }

  /** Copies a shard onto itself, as `publish` copies an unchanged file, but with a digest that no file has. */
  async stateWrongDigest(version: Version): Promise<void> {
    const path = `${version.path}/${shardNames[1]}`;
    const { etag = "" } = await this.operator.stat(path);
    await this.#atLeader(async (rpc) => {
      const { id } = await rpc.call(methods.beginWrite, { path });
      const staged = await rpc.call(methods.copyWrite, { path, id, from: path, etag });
      const sha256 = digestHex("sha256", path);
      await rpc.call(methods.commitWrite, { ...staged, path, id, etag: "", modifiedMs: 0, sha256 });
    });
  }

  /** Does nothing if the store is mounted. */
  async mount(mount: string, options: Record<string, string> = {}): Promise<void> {
    const isMounted = (await this.operator.mounts()).some(({ path }) => path === mount);
    if (!isMounted) await this.operator.mount(mount, uriOf(mount), { options });
  }

  store(mount: string): Store {
    return present(this.#stores.get(uriOf(mount)), mount);
  }

  /** Writes files to a store, as a program other than Headpond would. */
  put(mount: string, path: string, files: Iterable<readonly [string, Uint8Array]>): void {
    for (const [name, bytes] of files) this.store(mount).bucket.put(`${path.slice(mount.length + 1)}/${name}`, bytes);
  }

  /** Harms all requests for `path` and below it. Returns the function that ends the fault. */
  harm(mount: string, path: string, fault: FaultRule["fault"], operations: readonly UnderStoreOperation[]): () => void {
    const key = new RegExp(path === mount ? "" : `^${path.slice(mount.length + 1)}(/|$)`);
    const ends = operations.map((operation) => this.store(mount).faulty.inject({ operation, key, fault }));
    return () => {
      for (const end of ends) end();
    };
  }

  async get({ gateways }: Machine, gateway: Gateway, target: string): Promise<Buffer> {
    const { status, body } = await (gateway === "s3"
      ? sendSigned(gateways.s3, "GET", target, { ...s3Key, wallMs: this.clock.wallMs() })
      : sendRaw(gateways[gateway], "GET", target, { authorization: `Bearer ${tokenOf("team")}` }));
    if (status !== 200) throw new Error(`GET ${target} has status ${status}: ${body}`);
    return body;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    rmSync(this.#directory, { recursive: true });
    await Promise.all([this.operator, ...this.#clients.values()].map((client) => client.close()));
    await Promise.all(this.machines.map((machine) => machine.stop()));
    await this.masters.close();
  }

  /** For the calls that the SDK lacks. */
  async #atLeader<T>(call: (rpc: RpcClient) => Promise<T>): Promise<T> {
    const rpc = this.masters.connect(tokenOf("team"));
    try {
      return await call(rpc);
    } finally {
      await rpc.close();
    }
  }
}

/** As on S3, equal bytes get an equal ETag, so a second upload has the commit of the first. */
class Bucket extends MemoryUnderStore {
  override put(key: string, bytes: Uint8Array, { etag = `"${digestHex("sha1", bytes)}"` } = {}) {
    return super.put(key, bytes, { etag });
  }
}

/** Reads take time, so that a loop of them cannot stop the clock. */
function storeOf(mount: string, clock: Clock): Store {
  const bucket = new Bucket({ clock, name: basename(mount) });
  const inner = new FaultyUnderStore({ inner: bucket, clock });
  inner.inject({ operation: "read", fault: { kind: "delay", durationMs: 20 } });
  const faulty = new FaultyUnderStore({ inner, clock });
  return { bucket, faulty, forWorkers: new FaultyUnderStore({ inner: faulty, clock }) };
}

function uriOf(mount: string): string {
  return mount === hubMount ? wholeHubUri : `memory://${basename(mount)}`;
}

function tokenOf(user: string): string {
  return `hp_${user}_${user}`;
}
