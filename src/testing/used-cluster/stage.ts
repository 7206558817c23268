/** Three masters, the workers and the stores of one history, with access control, in virtual time. */

import { randomInt } from "node:crypto";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { present } from "../../base/assert.ts";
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
import { FaultyUnderStore } from "../under-stores/faulty.ts";
import { MemoryUnderStore } from "../under-stores/memory.ts";
import { Machine } from "./machine.ts";
import { mounts, type Version } from "./models.ts";

export type Gateway = "hub" | "s3" | "files";
type Stores = ReadonlyMap<string, FaultyUnderStore>;

const { methods } = masterService;
/** Heartbeats would otherwise take most of the CPU time. */
const raft = { tickMs: 250, heartbeatMs: 1000, electionTimeoutMs: 3000, leaseMs: 2500 };
const s3Key = { accessKeyId: "teamkey", secretAccessKey: "the secret of the team" };

export class Stage implements AsyncDisposable {
  readonly clock: Clock;
  readonly masters: RaftMasters;
  readonly machines: readonly Machine[];
  readonly operator: HeadpondClient;
  readonly #stores: Stores;
  readonly #clients = new Map<Machine, HeadpondClient>();
  readonly #directory = mkdtempSync(join(tmpdir(), "headpond-used-"));

  private constructor(clock: Clock, masters: RaftMasters, machines: readonly Machine[], stores: Stores) {
    this.clock = clock;
    this.masters = masters;
    this.machines = machines;
    this.#stores = stores;
    this.operator = connect({ masters: masters.addresses, token: tokenOf("root"), clock });
  }

  static async start(workers: readonly string[], clock: Clock, logger: Logger): Promise<Stage> {
    const stores: Stores = new Map(mounts.map((mount) => [uriOf(mount), storeOf(mount, clock)]));
    const open = async (uri: string) => present(stores.get(uri), uri);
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
    const machines = workers.map(
      (id) => new Machine(id, { ...parts, masters: masters.addresses, openUnderStore: ({ uri }) => open(uri) }),
    );
    for (const machine of machines) await machine.start();
    return new Stage(clock, masters, machines, stores);
  }

  machine(id: string): Machine {
    return present(
      this.machines.find((each) => each.id === id),
      id,
    );
  }

  /** The team's SDK on a machine. */
  client(machine: Machine): HeadpondClient {
    return this.#clients.getOrInsertComputed(machine, () =>
      connect({ masters: this.masters.addresses, token: tokenOf("team"), place: machine.place, clock: this.clock }),
    );
  }

  async untilWorkersAreLive(): Promise<void> {
    do await this.clock.sleep(500);
    while (
      (await this.operator.cluster()).workers.filter(({ state }) => state === "live").length < this.machines.length
    );
  }

  /** What the stores have sent to anybody, and the workers have received from anywhere. Some bytes count twice. */
  async movedBytes(): Promise<number> {
    const fetched = await Promise.all(this.machines.map(async (machine) => (await machine.traffic()).fetchedBytes));
    return [...fetched, ...Array.from(this.#stores.values(), (store) => store.originBytes())].reduce((a, b) => a + b);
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
    const [store, key] = [present(this.#stores.get(uriOf(mount)), mount), path.slice(mount.length + 1)];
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

  async remount(mount: string): Promise<void> {
    await this.operator.unmount(mount);
    await this.operator.mount(mount, uriOf(mount));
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
  override put(key: string, bytes: Uint8Array) {
    return super.put(key, bytes, { etag: `"${digestHex("sha1", bytes)}"` });
  }
}

/** Reads take time, so that a loop of them cannot stop the clock. */
function storeOf(mount: string, clock: Clock): FaultyUnderStore {
  const store = new FaultyUnderStore({ inner: new Bucket({ clock, name: basename(mount) }), clock });
  store.inject({ operation: "read", fault: { kind: "delay", durationMs: 20 } });
  return store;
}

function uriOf(mount: string): string {
  return `memory://${basename(mount)}`;
}

function tokenOf(user: string): string {
  return `hp_${user}_${user}`;
}
