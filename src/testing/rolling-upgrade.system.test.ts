/**
 * The upgrade and the rollback of docs/operations/upgrade.md, from the oldest release: a home with three masters and two
 * workers, and its site. A client writes throughout, and versions are rolled out to the site during the restarts.
 */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes, randomUUID } from "node:crypto";
import { mkdir, mkdtempDisposable, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { formatAddress } from "../base/address.ts";
import { toHeadpondError } from "../base/errors.ts";
import { KiB } from "../base/units.ts";
import { connect, type HeadpondClient, type ReadOptions } from "../client/connect.ts";
import { digestHex } from "../io/hash/hash.ts";
import { issue, makeAuthority } from "../io/tls/authority.ts";
import { writeModel } from "./processes/cluster.ts";
import { buildRelease, oldestSupported } from "./processes/earlier-release.ts";
import { chat, filesOfVersion, serves } from "./processes/home-and-sites.ts";
import {
  freePorts,
  headpondBin,
  type ServerProcess,
  type StartOptions,
  startConfiguredRole,
} from "./processes/role-process.ts";
import { hasZooKeeper, withZooKeeper } from "./processes/zookeeper-ensemble.ts";
import { releaseOnly } from "./release-check.ts";
import { digestsOf } from "./stored-data/report.ts";
import { polling } from "./until.ts";

const waiting = { timeoutMs: 60_000, intervalMs: 100 };
const until = polling(waiting);
const { release, commit, skip } = oldestSupported();
const timeout = 600_000;

/** A master or a worker, which starts on the earlier release. */
class Node implements AsyncDisposable {
  readonly id: string;
  readonly #start: (isUpgraded: boolean) => Promise<ServerProcess>;
  #process: ServerProcess | undefined;
  #isUpgraded = false;

  constructor(id: string, role: "master" | "worker", directory: string, config: object, asOld: StartOptions) {
    this.id = id;
    this.#start = async (isUpgraded) =>
      (await startConfiguredRole(id, role, directory, config, isUpgraded ? {} : asOld)).process;
  }

  async start(): Promise<void> {
    this.#process = await this.#start(this.#isUpgraded);
  }

  /** Restarts it on the other release. */
  async reinstall(): Promise<void> {
    await this.#process?.stop("SIGTERM");
    this.#isUpgraded = !this.#isUpgraded;
    await this.start();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#process?.stop("SIGKILL");
  }
}

/** Writes one file after another, and remembers what each was answered. */
class Writer implements AsyncDisposable {
  /** The SHA-256 of each acknowledged file, by path. */
  readonly acknowledged = new Map<string, string>();
  /** Those that were reported to have had no effect. */
  readonly refused: string[] = [];
  readonly #running: Promise<void>;
  #isStopped = false;

  constructor(client: HeadpondClient) {
    this.#running = this.#run(client);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isStopped = true;
    await this.#running;
  }

  async #run(client: HeadpondClient): Promise<void> {
    for (let number = 0; !this.#isStopped; number++, await sleep(250)) {
      const [path, bytes] = [`/runs/${number}.bin`, randomBytes(80 * KiB)];
      await client.write(path, bytes).then(
        () => this.acknowledged.set(path, digestHex("sha256", bytes)),
        (error: unknown) => toHeadpondError(error).outcome === "none" && this.refused.push(path),
      );
    }
  }
}

test(`a cluster of ${release} on Raft is upgraded and rolled back under load`, { skip, timeout }, async () => {
  await using stack = new AsyncDisposableStack();
  const { path: directory } = stack.use(await mkdtempDisposable(join(tmpdir(), "headpond-upgrade-")));
  const listens = await addresses(3);
  const members = Object.fromEntries(listens.map((listen, i) => [`m${i}`, listen]));
  await upgradeAndRollBack(directory, (i) => ({ type: "raft", raft: { listen: listens[i], members } }));
});

test(`a cluster of ${release} on ZooKeeper and shared storage is upgraded and rolled back under load`, {
  skip: releaseOnly || skip || (!(await hasZooKeeper()) && "ZooKeeper is not installed"),
  timeout,
}, async () => {
  await using stack = new AsyncDisposableStack();
  const { path: directory } = stack.use(await mkdtempDisposable(join(tmpdir(), "headpond-upgrade-")));
  const store = join(directory, "journal");
  await mkdir(store);
  await withZooKeeper(directory, ({ servers }) => {
    const zookeeper = { servers: servers.map(formatAddress), store: `file://${store}` };
    return upgradeAndRollBack(directory, () => ({ type: "zookeeper", zookeeper }));
  });
});

async function upgradeAndRollBack(directory: string, journalOf: (index: number) => object): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const asOld = await buildRelease(commit);
  const { home, masters, workers, address } = await startHome(directory, stack, asOld, journalOf);
  for (const name of ["models", "runs"]) {
    await mkdir(join(directory, name));
    await home.mount(`/${name}`, `file://${join(directory, name)}`);
  }
  const { invitation } = await home.sites.invite("s0", ["/models"], { address });
  const { site, siteNodes } = await startSite(directory, stack, asOld, invitation);
  await home.policies.set("chat", { match: [chat], to: "all", keep: 2, alias: "prod" });
  const writer = stack.use(new Writer(home));
  await until("a write commits", () => writer.acknowledged.size > 0);
  let version = 0;

  /** Each step waits until the cluster has recovered from the one before. */
  const underLoad = async (steps: readonly (() => Promise<unknown>)[]): Promise<void> => {
    await writeModel(join(directory, `models/acme/chat/v${++version}`), filesOfVersion(version));
    await Array.fromAsync(home.sync("/models", { recursive: true }));
    for (const step of steps) {
      const load = await home.load([...writer.acknowledged.keys()].at(-1) ?? assert.fail(), { to: "all" });
      await step();
      const written = writer.acknowledged.size;
      await until("a further write commits", () => writer.acknowledged.size > written);
      await untilWhole(home, workers.length);
      assert.equal((await load.done()).state, "succeeded");
    }
    for (const each of [home, site]) await serves(each, version);
    const weights = `${chat}/v${version}/model.safetensors`;
    const digest = digestHex("sha256", filesOfVersion(version)["model.safetensors"] ?? "");
    assert.deepEqual(await digestsOf(site, [weights]), { [weights]: digest });
  };
  const reinstalling = (nodes: readonly Node[]) => nodes.map((node) => () => node.reinstall());
  const reinstallMasters = async (): Promise<void> => {
    const leader = (await home.cluster()).masters.find(({ role }) => role === "leader")?.id;
    await underLoad(reinstalling(masters.filter(({ id }) => id !== leader)));
    // A master of each release leads one of the other.
    await underLoad([
      () => home.membership.transfer(undefined),
      ...reinstalling(masters.filter(({ id }) => id === leader)),
    ]);
  };

  // The site goes first both times, so that it is once ahead of home and once behind it.
  await underLoad(reinstalling([...siteNodes, ...workers]));
  await reinstallMasters();
  await underLoad(reinstalling(siteNodes.toReversed()));
  await reinstallMasters();
  await underLoad(reinstalling(workers));

  await writer[Symbol.asyncDispose]();
  assert.deepEqual(await digestsOf(home, [...writer.acknowledged.keys()]), Object.fromEntries(writer.acknowledged));
  for (const path of writer.refused) await assert.rejects(home.stat(path), { code: "not-found" });
  const [alias] = await home.aliases.list();
  assert.deepEqual(
    alias?.history.map(({ to }) => to.path),
    Array.from({ length: version }, (_, i) => `${chat}/v${i + 1}`),
  );
  await until("the masters have applied the same entries", async () => {
    const states = await Promise.all(masters.map(({ id }) => stateOf(home, id)));
    if (new Set(states.map(({ digestIndex }) => digestIndex)).size > 1) return false;
    assert.deepEqual(states, Array(masters.length).fill(states[0]));
    return true;
  });
}

/** As the master itself reports it. The others know only the digest of an earlier entry. */
async function stateOf(home: HeadpondClient, id: string) {
  const options: ReadOptions = { from: { master: id } };
  const { digestIndex, digest } = (await home.cluster(options)).masters.find((each) => each.id === id) ?? assert.fail();
  return { digestIndex: digestIndex ?? assert.fail(`${id} reports no digest`), digest };
}

/** What the manual asks for between two restarts. */
async function untilWhole(home: HeadpondClient, workerCount: number): Promise<void> {
  let status = await home.cluster();
  // During writes a standby always lags a little.
  const index = Math.max(...status.masters.map(({ appliedIndex }) => appliedIndex));
  await polling({ ...waiting, details: () => JSON.stringify(status) })("all nodes have caught up", async () => {
    status = await home.cluster();
    const masters = status.masters.filter(
      ({ reachable, appliedIndex }) => reachable !== false && appliedIndex >= index,
    );
    return masters.length === 3 && status.workers.filter(({ state }) => state === "live").length === workerCount;
  });
}

async function startHome(
  directory: string,
  stack: AsyncDisposableStack,
  asOld: StartOptions,
  journalOf: (index: number) => object,
) {
  const serverName = "home.internal";
  const authority = await makeAuthority("home", Date.now(), 2);
  const tlsOf = async (name: string, use: "master" | "worker" | "client") => {
    const issued = await issue(authority, { names: [name, serverName], use, nowMs: Date.now(), days: 1 });
    return { ca: authority.certificate, ...issued, serverName };
  };
  const token = `hp_first_${digestHex("sha256", randomUUID())}`;
  const access = { initialTokenFile: join(directory, "token") };
  await writeFile(access.initialTokenFile, token, { mode: 0o600 });
  const cluster = { id: randomUUID() };
  const [rpcs, datas] = [await addresses(3), await addresses(2)];
  const masters: Node[] = [];
  for (const [i, rpc] of rpcs.entries()) {
    const [id, [http]] = [`m${i}`, await addresses(1)];
    const master = { id, dir: join(directory, id), rpc, http };
    const config = { cluster, master, journal: journalOf(i), access, tls: await tlsOf(id, "master") };
    await format(join(directory, `${id}.yaml`), config, asOld);
    masters.push(stack.use(new Node(id, "master", directory, config, asOld)));
  }
  const workers: Node[] = [];
  for (const [i, data] of datas.entries()) {
    const config = {
      worker: await workerSettings(directory, `w${i}`, rpcs, data),
      tls: await tlsOf(`w${i}`, "worker"),
    };
    workers.push(stack.use(new Node(`w${i}`, "worker", directory, config, asOld)));
  }
  await startAll([...masters, ...workers]);
  const home = stack.use(connect({ masters: rpcs, token, tls: await tlsOf("admin", "client") }));
  await untilWhole(home, workers.length);
  return { home, masters, workers, address: `${datas[0]}` };
}

async function startSite(directory: string, stack: AsyncDisposableStack, asOld: StartOptions, invitation: string) {
  const [rpc = "", http, data = ""] = await addresses(3);
  const ofMaster = { master: { dir: join(directory, "site-master"), rpc, http }, site: { invitation } };
  const ofWorker = { worker: await workerSettings(directory, "site-worker", [rpc], data) };
  const siteNodes = [
    stack.use(new Node("site-worker", "worker", directory, ofWorker, asOld)),
    stack.use(new Node("site-master", "master", directory, ofMaster, asOld)),
  ];
  await startAll(siteNodes);
  return { site: stack.use(connect({ masters: [rpc] })), siteNodes };
}

async function workerSettings(directory: string, id: string, masters: readonly string[], data: string) {
  const [http] = await addresses(1);
  return { id, masters, dirs: [{ path: join(directory, id), capacity: "1GiB" }], advertise: "127.0.0.1", data, http };
}

async function format(file: string, config: object, { prefix = [] }: StartOptions): Promise<void> {
  await writeFile(file, JSON.stringify(config));
  const [command, ...words] = [...prefix, process.execPath, headpondBin, "format", "--config", file];
  await promisify(execFile)(command, words);
}

/** Waits for all, because one that is still starting would be leaked. */
async function startAll(nodes: readonly Node[]): Promise<void> {
  for (const outcome of await Promise.allSettled(nodes.map((node) => node.start())))
    if (outcome.status === "rejected") throw outcome.reason;
}

async function addresses(count: number): Promise<string[]> {
  return (await freePorts(count)).map((port) => `127.0.0.1:${port}`);
}
